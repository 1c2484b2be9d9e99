//! Commands on the records that clients do not see: users, the audit trail, blocked clients, `ONCE`, and
//! writes queued during a network split.

pub(crate) mod acl;
pub mod audit;
pub(crate) mod balance;
pub(crate) mod channels;
pub mod deferred;
pub(crate) mod named;
