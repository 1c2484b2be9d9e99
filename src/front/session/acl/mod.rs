//! Logins, the checks of permissions, and the `ACL` command.

pub(crate) mod commands;
pub(crate) mod guard;
pub(crate) mod login;
pub(crate) mod queued;
pub(crate) mod sync;
#[cfg(test)]
mod tests;
