//! Users, their access rules and the quotas, as the front ends (the threads that serve clients) and the store
//! share them. The table of users is stored as the *fields* below, and three internal commands work with it.
//! All of this needs feature level 3.
//!
//! ```text
//! SETACL   ["user"] [name] [rule]...  |  ["group"] [class] [rule]...  |  ["delete"] [name]...
//!          from feature level 6 on, also ["settings"] [name] [value]..., for `CONFIG SET`
//!          from feature level 4 on, ["logins"] [bits u8] may come first
//!          with zero trust only ["replace"] [list of all fields], whose digest is the newest in the catalog
//! USERS    [version u64]?     returns +OK, or the list of all fields if a version is given and the stored one differs
//! SCOPE    [list of a user's name and rules]     restricts the next command of the batch
//! fields   "version" -> u64  |  "u" · name -> version at its creation u64 · list of rules  |  "g" · class -> list of rules
//!          "c" · name of a setting -> its value as text
//! ```
//! A list is encoded like a command of a batch, with opcode 0. No rule holds a password, only its hash. The
//! version is the log's time of the last change in milliseconds, or one more than the version before.

mod budget;
pub mod categories;
mod selector;
mod user;

pub use budget::Budget;
pub use selector::{Denial, READ, Selector, WRITE};
pub use user::{ADMIN_BYTES_PER_SECOND_MIN, DEFAULT, PasswordHash, Quota, User, hash_password, rule_error};

use super::Op;
use super::batch::{Args, Frames, write, write_frame};
use quorate_core::base::{Digest, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const LOGINS: &[u8] = b"logins";
pub const SET_USER: &[u8] = b"user";
pub const SET_GROUP: &[u8] = b"group";
pub const SET_SETTINGS: &[u8] = b"settings";
pub const DELETE_USERS: &[u8] = b"delete";

pub const REPLACE: &[u8] = b"replace";
/// The field that holds random bytes, so that the table's digest does not help to guess passwords.
pub const SALT_FIELD: &[u8] = b"salt";
pub const VERSION_FIELD: &[u8] = b"version";
pub const USER_FIELD: u8 = b'u';
pub const GROUP_FIELD: u8 = b'g';
pub const SETTING_FIELD: u8 = b'c';

/// Receives a store's notifications about users. Its methods run on the store's thread, and must not block.
pub trait Listener: Send + Sync {
    /// Called with the new table of users when group 1, which stores it, has changed it. The call precedes
    /// the reply to the command that made the change.
    fn changed(&self, table: Table);
    /// Like `changed`, with the table encoded as the list of all fields.
    fn changed_to(&self, fields: &[u8]) {
        Table::decode(fields).into_iter().for_each(|table| self.changed(table));
    }
    /// Like `changed`, with only the fields that differ from the table of `version`. `None` stands for a
    /// removed field. If it returns false, `changed_to` is called next.
    fn edited(&self, _version: u64, _fields: &[(&[u8], Option<&[u8]>)]) -> bool {
        false
    }
    /// Called when a zero-trust group has refused a write of this node or native client. `time_ms` is the
    /// log's time.
    fn refused_write(&self, _sender: NodeId, _time_ms: u64) {}
    /// Called when a rule has denied a command that a script called. `time_ms` is the log's time.
    fn denied_in_script(&self, user: &str, reason: &'static str, object: &[u8], time_ms: u64);
}

/// The ways to log in that depend on a node's settings. The node that submits a change of users reports which
/// of them it has.
#[derive(Clone, Copy, Default)]
pub struct Logins {
    /// Whether the node has the setting `client.password`.
    pub has_configured_password: bool,
    /// Whether clients can log in to the node with a TLS certificate.
    pub has_certificates: bool,
    /// The connection that makes the change could not log in as a user without a password.
    pub needs_password: bool,
}

impl Logins {
    pub fn encode(self) -> [u8; 1] {
        [u8::from(self.has_configured_password)
            | u8::from(self.has_certificates) << 1
            | u8::from(self.needs_password) << 2]
    }
    pub fn decode(bytes: &[u8]) -> Logins {
        let bits = bytes.first().unwrap_or(&0);
        Logins {
            has_configured_password: bits & 1 != 0,
            has_certificates: bits & 2 != 0,
            needs_password: bits & 4 != 0,
        }
    }
}

/// A batch for group 1 that lets an operator back in. It turns the user `default` on, with all permissions, no quotas and only this
/// password. Other users stay as they are. It needs feature level 3, and its reply is `+OK`.
pub fn recovery_batch(password: &[u8]) -> Vec<u8> {
    let (hash, mut batch) = (user::hash_rule(hash_password(password)), Vec::new());
    let args: [&[u8]; 8] = [SET_USER, DEFAULT.as_bytes(), b"reset", b"on", &hash, b"~*", b"&*", b"+@all"];
    write(&mut batch, Op::SetAcl, 0, args.into_iter());
    batch
}

/// A user of the table.
#[derive(Debug)]
pub struct Account {
    pub user: User,
    /// The version of the table at which the user was created, which distinguishes it from an earlier user of
    /// the same name. It may have the bit [`HAS_IDENTITY`].
    pub created: u64,
    /// The key under which the user's queued writes, receipts and `ONCE` records are stored: name · 0xff ·
    /// created u64, or only the name.
    pub identity: Vec<u8>,
    /// The argument of `SCOPE`.
    pub scope: Vec<u8>,
    /// Whether some command, key or channel may be refused.
    pub is_restricted: bool,
}

/// Set in [`Account::created`] from feature level 6 on. An older user is still identified by its name alone,
/// so that it keeps the records stored under that name.
pub const HAS_IDENTITY: u64 = 1 << 63;
/// Ends the name within an identity. No name has this byte, because names are UTF-8.
const NAME_END: u8 = 0xff;

impl Account {
    fn new(user: User, created: u64) -> Arc<Account> {
        let rules = [vec![user.name.clone().into_bytes()], user.permission_rules()].concat();
        let mut identity = user.name.clone().into_bytes();
        if created & HAS_IDENTITY != 0 {
            identity.extend([NAME_END].into_iter().chain(created.to_le_bytes()));
        }
        let (scope, is_restricted) = (encode_list(&rules), user.is_restricted());
        Arc::new(Account { scope, is_restricted, user, created, identity })
    }
}

/// One version of all users, the quotas of classes, and the settings of `CONFIG SET`.
#[derive(Clone, Debug)]
pub struct Table {
    /// 0 before the first change.
    pub version: u64,
    /// Invariant: has the user `default`.
    pub users: BTreeMap<String, Arc<Account>>,
    /// The quotas of classes, by class name.
    pub groups: BTreeMap<String, Quota>,
    pub settings: BTreeMap<String, Vec<u8>>,
    /// Whether a field of a user or a class was read.
    has_rule_fields: bool,
}

impl Default for Table {
    fn default() -> Table {
        let users = BTreeMap::from([(DEFAULT.to_string(), Account::new(User::initial(DEFAULT), 0))]);
        Table {
            version: 0,
            users,
            groups: BTreeMap::new(),
            settings: BTreeMap::new(),
            has_rule_fields: false,
        }
    }
}

impl Table {
    pub fn of_fields<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Table {
        let mut table = Table::default();
        fields.for_each(|(field, value)| table.put(field, Some(value)));
        table
    }

    /// A copy with the changes that `Listener::edited` reports. It shares the other accounts.
    pub fn edited(&self, fields: &[(&[u8], Option<&[u8]>)]) -> Table {
        let mut table = self.clone();
        fields.iter().for_each(|(field, value)| table.put(field, *value));
        table
    }

    /// Applies one stored field. A `value` of `None` removes the user or the class's quota.
    fn put(&mut self, field: &[u8], value: Option<&[u8]>) {
        let name = String::from_utf8_lossy(field.get(1..).unwrap_or_default()).into_owned();
        self.has_rule_fields |= matches!(field.first(), Some(&(USER_FIELD | GROUP_FIELD)));
        match (field.first(), value) {
            (Some(&SETTING_FIELD), Some(value)) => _ = self.settings.insert(name, value.to_vec()),
            (Some(&USER_FIELD), Some(value)) => {
                let (created, user) = decode_user(&name, value);
                self.users.insert(name, Account::new(user, created));
            }
            (Some(&USER_FIELD), None) => _ = self.users.remove(&name),
            (Some(&GROUP_FIELD), Some(value)) => _ = self.groups.insert(name, decode_quota(value)),
            (Some(&GROUP_FIELD), None) => _ = self.groups.remove(&name),
            (_, Some(value)) if field == VERSION_FIELD => self.version = decode_number(value),
            _ => {}
        }
    }

    /// Reads the list that `USERS` returns.
    pub fn decode(bytes: &[u8]) -> Option<Table> {
        let mut list = decode_list(bytes)?;
        Some(Table::of_fields(std::iter::from_fn(|| list.next().zip(list.next()))))
    }

    /// Whether users or quotas have been changed, and not only settings.
    pub fn has_rules(&self) -> bool {
        self.version != 0 && (self.has_rule_fields || self.settings.is_empty())
    }

    pub fn find(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.users.get(std::str::from_utf8(name).ok()?)
    }

    /// The user with this [`Account::identity`], unless it has been deleted.
    pub fn identified(&self, identity: &[u8]) -> Option<&Arc<Account>> {
        self.find(identity.split(|byte| *byte == NAME_END).next()?).filter(|it| it.identity == identity)
    }
}

pub fn encode_list(items: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    write_frame(&mut out, 0, 0, items.iter().map(AsRef::as_ref));
    out
}

pub fn decode_list(bytes: &[u8]) -> Option<Args<'_>> {
    Frames::new(bytes).next().map(|frame| frame.args())
}

pub fn decode_number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |number| u64::from_le_bytes(*number))
}

/// Returns the version at which a stored user was created, and the user. A user that cannot be decoded is
/// disabled and has no permissions.
pub fn decode_user(name: &str, value: &[u8]) -> (u64, User) {
    let user = value.get(8..).and_then(decode_list).and_then(|rules| User::of_rules(name, rules));
    (decode_number(value), user.unwrap_or_else(|| User::blank(name)))
}

pub fn decode_quota(value: &[u8]) -> Quota {
    let mut quota = Quota::default();
    decode_list(value).into_iter().flatten().for_each(|rule| _ = quota.apply(rule));
    quota
}

/// The digest of the sorted list of all fields. It is zero for the initial table.
pub fn digest(fields: &[u8]) -> Digest {
    match decode_list(fields).map(|mut list| list.next()) {
        Some(None) => Digest::default(),
        _ => Digest::of(fields),
    }
}

/// The reply to a write that a node has submitted to a Byzantine-tolerant class of a zero-trust cluster.
pub const UNSIGNED: &str = "NOPERM this class takes only writes that a native client has signed; start `quorate client --config FILE --key-file client-64.key` beside the application, and connect to that";

/// Builds a user from the rules that the operator has given a native client. Unreadable rules allow nothing.
pub fn client_user(client: NodeId, rules: &[u8]) -> User {
    let name = format!("client-{client}");
    decode_list(rules).and_then(|rules| User::of_rules(&name, rules)).unwrap_or_else(|| User::blank(&name))
}

/// The reply to a write that a native client's rules forbid.
pub fn client_refusal(client: &User, denial: &Denial) -> String {
    format!("NOPERM {}; see `quorate ctl trust`", denial.text(&client.name, true))
}
