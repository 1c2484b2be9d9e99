//! Checks the rules of users for queued writes, which a node accepts during a network split and runs long
//! afterwards.
//!
//! A node that has restarted during a network split cannot confirm that its table of users is current. It
//! queues writes all the same, with a hash of the passwords that it believed the user to have. Such a write
//! runs only if those turn out to be the right ones.

use crate::session::{Session, SessionContext};
use crate::shared::network_split::Write;
use crate::shared::users::Users;
use quorate_resp::acl::User;
use quorate_resp::deferred::command_of;
use quorate_resp::{Op, batch, table};
use std::sync::atomic::Ordering;

/// A hash of the user's passwords and of whether it needs one. It is never 0.
fn credentials(user: &User) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[user.is_open(None).into(), user.takes_configured_password().into()]);
    user.passwords(None).for_each(|hash| _ = hasher.update(&hash[..]));
    u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")).max(1)
}

impl Users {
    /// Whether a linearizable read of group 1 has succeeded since the node started.
    pub fn is_confirmed(&self) -> bool {
        self.0.is_confirmed.load(Ordering::Acquire)
    }
    /// Records that such a read has succeeded.
    pub fn confirm(&self) {
        self.0.confirm();
    }

    /// The encoded command of a queued write. If its user has a memory quota, a `SCOPE` command with the
    /// user's rules follows. `None` if the newest table forbids the write.
    pub fn admit_queued(&self, write: &Write) -> Option<Vec<u8>> {
        let (users, command) = (self.0.table.latest(), command_of(&write.command)?);
        let account = users.identified(&write.user).filter(|account| account.user.is_enabled)?;
        if write.credentials != 0 && write.credentials != credentials(&account.user) {
            return None;
        }
        self.check(&account.user.name, table::find(command.op.name().as_bytes())?, command.args()).ok()?;
        let mut commands = write.command.to_vec();
        if account.user.quota.memory != 0 {
            batch::write(&mut commands, Op::Scope, 0, std::iter::once(&account.scope[..]));
        }
        Some(commands)
    }
}

impl Session {
    /// The value for [`Write::credentials`]: the hash of the user's passwords while the table is unconfirmed,
    /// and otherwise 0.
    pub(crate) fn unconfirmed_credentials(&self, context: &SessionContext) -> u64 {
        let account = self.login.account.as_ref().filter(|_| !context.access.is_confirmed);
        account.map_or(0, |account| credentials(&account.user))
    }
}
