//! [`Access`]: who runs the command, and under which rules. `system::acl` sets it up and enforces the rules.

use super::State;
use super::quota::MemoryQuota;
use crate::table::record::Record;
use quorate_core::base::{NodeId, SortedMap};
use quorate_resp::acl::{Budget, Listener, User, decode_list, decode_number};
use std::sync::Arc;

/// The access control context of the running entry and command. It is not part of the replicated state.
#[derive(Default)]
pub(crate) struct Access {
    /// The rules for the running command, if it has any.
    pub scope: Option<Box<Scope>>,
    /// The last scope, kept so that a user's next command need not parse it again.
    pub last: Option<Box<Scope>>,
    /// Receives notifications of changes to the users, and of refused commands.
    pub listener: Option<Arc<dyn Listener>>,
    /// Whether zero trust applies to the running entry.
    pub is_guarded: bool,
    /// What zero trust allows the entry's submitter to change. `None` if any write is allowed.
    pub author: Option<Author>,
    /// The rules that each native client had at its last entry, so that they need not be parsed again.
    pub clients: SortedMap<NodeId, Arc<Client>>,
}

/// The kind of submitter of the running entry under zero trust. A node may only read, and a native client may
/// write within the rules of its `User`.
pub(crate) enum Author {
    Node,
    /// A native client in a group that does not know its rules.
    Unknown,
    Client(Arc<Client>),
}

/// The rules of a native client.
pub(crate) struct Client {
    /// The rules as the group stores them, by which unchanged ones are recognized.
    pub encoded: Vec<u8>,
    pub user: User,
    /// A prefix under which the client may `SET` any key, and the steps of checking the prefix itself. Each further byte
    /// of a key takes one more.
    pub plain_set: Option<(Vec<u8>, u64)>,
}

/// A user's access rules, which a `SCOPE` command applies to the next command of its batch.
pub(crate) struct Scope {
    /// The argument of the `SCOPE`, by which a repeated scope is recognized.
    pub encoded: Vec<u8>,
    pub user: User,
    pub memory: Option<MemoryQuota>,
    /// A hash of the user's name.
    pub fingerprint: u64,
    /// Whether this replica replies, and so logs denials.
    pub is_answered: bool,
    /// The pattern matching budget of the command that `metered` runs.
    pub budget: Budget,
}

impl Scope {
    pub fn decode(state: &State, encoded: &[u8]) -> Option<Box<Scope>> {
        let mut list = decode_list(encoded)?;
        let user = User::of_rules(std::str::from_utf8(list.next()?).ok()?, list)?;
        let memory = MemoryQuota::of(&user, state.share.as_ref());
        let fingerprint = decode_number(blake3::hash(user.name.as_bytes()).as_bytes());
        Some(Box::new(Scope {
            encoded: encoded.to_vec(),
            user,
            memory,
            fingerprint,
            is_answered: false,
            budget: Budget::default(),
        }))
    }
}

/// Whether `SCAN`, `KEYS` and `RANDOMKEY` may return the record to the running command.
#[inline]
pub(crate) fn is_listed(state: &State, database: u8, record: &Record) -> bool {
    record.is_listed(state.now)
        && quorate_resp::database::split(record.key()).1 == database
        && state
            .entry
            .access
            .scope
            .as_ref()
            .is_none_or(|scope| scope.user.may_read(record.key(), &scope.budget))
}
