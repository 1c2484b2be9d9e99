//! Users in the front end. Each shard holds a copy of the table of users, and checks every command before it
//! is submitted.
//!
//! `log` is `ACL LOG`, and `throttle` slows down wrong passwords. `session::acl` has the per-connection
//! logic.
//!
//! A connection that no rule or quota restricts skips all of this with one branch.

mod approval;
pub(crate) mod lease;
pub(crate) mod log;
pub(crate) mod throttle;

use super::hub::Hub;
use super::latencies::Latencies;
use super::quota::{Meter, Subject};
use super::settings::Setting;
use quorate_core::base::{Instant, Latest, NodeId, SortedMap, lock};
use quorate_core::wire::Entry;
use quorate_resp::Op;
use quorate_resp::acl::{Account, Listener, Quota, Table};
use quorate_resp::batch::Frames;
use quorate_resp::command::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Where a front end gets its users from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UserSource {
    /// Nowhere: there is only the user `default`.
    None,
    /// The node's replica of group 1 publishes them to [`Users::listener`].
    Replica,
    /// The front end reads them from group 1 while it has commands. A native client does this.
    Remote,
}

/// The state about users that all front ends of a node share. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub struct Users(pub(crate) Arc<Shared>);

/// A user or a class, its name, and for a user its [`Account::created`].
type MeterKey = (Subject, String, u64);

#[derive(Debug)]
pub(crate) struct Shared {
    /// The newest accepted table.
    pub(crate) table: Latest<Table>,
    /// A linearizable read of group 1 has succeeded since the start, so `table` was up to date at some time since.
    pub(crate) is_confirmed: AtomicBool,
    /// When this node's lease on the table ends (see `lease`), as an `Instant`.
    leased_until: AtomicU64,
    /// Whether the log had entries of group 1 at the start.
    has_log: AtomicBool,
    /// The slot of the last of those entries that changes users.
    last_change: AtomicU64,
    approval: Mutex<approval::Approval>,
    /// The senders whose writes were refused in zero-trust mode, each with the log's time of its last one.
    refusals: Mutex<SortedMap<NodeId, u64>>,
    pub(crate) log: Mutex<log::Log>,
    pub(crate) throttle: Mutex<throttle::Throttle>,
    /// The meters outlive connections, so that reconnecting does not refill a quota.
    meters: Mutex<SortedMap<MeterKey, Arc<Meter>>>,
    /// The objects that the settings in the table configure.
    configured: Option<(Hub, Arc<Latencies>)>,
}

impl Default for Shared {
    fn default() -> Shared {
        let (is_confirmed, has_log, last_change, log, throttle, meters) = Default::default();
        Shared {
            table: Latest::new(Table::default()),
            is_confirmed,
            leased_until: AtomicU64::new(0),
            approval: Mutex::default(),
            refusals: Mutex::default(),
            has_log,
            last_change,
            log,
            throttle,
            meters,
            configured: None,
        }
    }
}

impl Shared {
    /// The state of a replica under repair goes back in time, but the table of users must not.
    fn is_newer(&self, table: &Table) -> bool {
        self.table.latest().version < table.version
    }

    fn adopt(&self, table: Table) {
        lock(&self.meters).retain(|(subject, name, created), _| match subject {
            Subject::User => table.users.get(name).is_some_and(|account| account.created == *created),
            Subject::Group => table.groups.contains_key(name),
        });
        // This runs on the store's thread, so that the events of the next entry already follow the new flags.
        if let Some((hub, latencies)) = &self.configured {
            let settings =
                table.settings.iter().flat_map(|(name, value)| Setting::parse(name.as_bytes(), value));
            settings.for_each(|setting| setting.apply(hub, latencies));
        }
        self.table.put(table);
    }

    /// Call it after a linearizable read of group 1.
    pub(crate) fn confirm(&self) {
        let approval = lock(&self.approval);
        self.is_confirmed.store(approval.holds(), Ordering::Release);
    }
}

impl Listener for Shared {
    fn changed(&self, table: Table) {
        if self.is_newer(&table) {
            self.adopt(table);
        }
    }
    fn changed_to(&self, fields: &[u8]) {
        self.offer(fields);
    }
    fn edited(&self, version: u64, fields: &[(&[u8], Option<&[u8]>)]) -> bool {
        self.edit(version, fields)
    }
    fn refused_write(&self, sender: NodeId, time_ms: u64) {
        lock(&self.refusals).insert(sender, time_ms);
    }
    fn denied_in_script(&self, user: &str, reason: &'static str, object: &[u8], time_ms: u64) {
        // Before the table is confirmed, the entry may be an old one that the node replays, so it is not
        // logged.
        if self.is_confirmed.load(Ordering::Acquire) {
            lock(&self.log).add(
                log::Event::new(reason, "lua", object, user.as_bytes()),
                String::new(),
                time_ms,
            );
        }
    }
}

impl Users {
    /// Creates users whose table also configures `hub` and `latencies`.
    pub(crate) fn configuring(hub: Hub, latencies: Arc<Latencies>) -> Users {
        Users(Arc::new(Shared { configured: Some((hub, latencies)), ..Shared::default() }))
    }

    /// The listener that the node's stores report to.
    pub fn listener(&self) -> Arc<dyn Listener> {
        self.0.clone()
    }

    /// Call it for each entry of group 1 that the log holds at the start. A replica may apply them only after it has found a leader.
    pub fn note_logged(&self, entry: &Entry) {
        self.0.has_log.store(true, Ordering::Relaxed);
        if Frames::new(entry.body.bytes()).any(|frame| frame.opcode == Op::SetAcl as u8) {
            self.0.last_change.fetch_max(entry.slot.0, Ordering::Relaxed);
        }
    }

    /// Whether a replica that has applied this slot has the newest table of users that the node has ever
    /// logged.
    pub(crate) fn is_as_logged(&self, applied: u64) -> bool {
        self.is_approved()
            && (0 < applied || self.0.has_log.load(Ordering::Relaxed))
            && self.0.last_change.load(Ordering::Relaxed) <= applied
    }

    /// Whether the user accepts any password on a node whose `client.password` is `configured`.
    pub fn is_open(&self, name: &str, configured: Option<quorate_resp::acl::PasswordHash>) -> bool {
        self.0.table.latest().users.get(name).is_some_and(|account| account.user.is_open(configured))
    }

    /// Whether the user may run a command by the newest rules. `args` follow its name. Fails with the error for the client.
    pub fn check<'a>(
        &self,
        name: &str,
        command: &Command,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), String> {
        let table = self.0.table.latest();
        let account = table.users.get(name).ok_or_else(|| format!("NOPERM User {name} was deleted"))?;
        account.user.check(command, args).map_err(|denial| format!("NOPERM {}", denial.text(name, false)))
    }

    pub(crate) fn meter_of(&self, account: &Account) -> Arc<Meter> {
        self.meter(Subject::User, &account.user.name, account.created)
    }

    fn meter(&self, subject: Subject, name: &str, created: u64) -> Arc<Meter> {
        let mut meters = lock(&self.0.meters);
        meters
            .entry((subject, name.to_string(), created))
            .or_insert_with(|| Arc::new(Meter::new(subject, name)))
            .clone()
    }
}

/// One shard's copy of the users.
pub(crate) struct Access {
    pub source: UserSource,
    /// Changes whenever `table` or `is_confirmed` does. It is never 0.
    pub epoch: u64,
    pub(crate) table: Arc<Table>,
    /// The version of the shared table that was last adopted.
    seen: u64,
    /// This shard's copy of `Shared::is_confirmed`.
    pub(crate) is_confirmed: bool,
    /// The classes that have a quota.
    pub(crate) groups: SortedMap<String, (Quota, Arc<Meter>)>,
    /// Until when commands wait for group 1 to load or to elect a leader, and whether it was loading when the
    /// wait began.
    pub(crate) grace: Option<(Instant, bool)>,
    /// Group 1 has no quorum, so commands that do not need one are checked against the unconfirmed table.
    pub(crate) has_given_up: bool,
    /// When a native client last got the table, and when it last asked for it.
    pub(crate) fetched_at: Option<Instant>,
    pub(crate) asked_at: Instant,
}

impl Access {
    pub fn new() -> Access {
        Access {
            source: UserSource::None,
            epoch: 1,
            table: Arc::default(),
            seen: 0,
            is_confirmed: true,
            groups: SortedMap::new(),
            grace: None,
            has_given_up: false,
            fetched_at: None,
            asked_at: Instant::ZERO,
        }
    }

    pub fn set_source(&mut self, source: UserSource) {
        (self.source, self.is_confirmed) = (source, source == UserSource::None);
        self.epoch += 1;
    }

    /// Adopts what the store and the other shards have published.
    #[inline]
    pub fn refresh(&mut self, users: &Users) {
        // The flag is read before the table, so that the table is at least as new as the confirmed one.
        if self.is_confirmed != users.0.is_confirmed.load(Ordering::Acquire)
            && self.source != UserSource::None
        {
            (self.is_confirmed, self.epoch) = (!self.is_confirmed, self.epoch + 1);
        }
        if let Some(table) = users.0.table.news(&mut self.seen) {
            self.adopt(users, table);
        }
    }

    #[cold]
    fn adopt(&mut self, users: &Users, table: Arc<Table>) {
        let metered =
            |(name, quota): (&String, &Quota)| (name.clone(), (*quota, users.meter(Subject::Group, name, 0)));
        self.groups = table.groups.iter().map(metered).collect();
        (self.table, self.epoch) = (table, self.epoch + 1);
    }
}
