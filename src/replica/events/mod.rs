//! The [`Event`]s that a node logs. Agents pass them to an [`EventSink`], which never blocks, and `log_lines`
//! writes them.

pub mod log_lines;

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use quorate_core::base::EpochTerm;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// The most events that may wait to be written. Further ones are dropped and counted.
const WAITING_MAX: usize = 1024;

/// An event of interest to an operator. Each is logged as one line.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// The node is up.
    Start {
        /// The package's version.
        version: &'static str,
        /// The address that clients connect to.
        clients: String,
        /// The address that other nodes connect to.
        peers: String,
        /// The address of the admin endpoint.
        admin: String,
        /// The kernel features available to the data plane.
        kernel: String,
    },
    /// The node is shutting down gracefully.
    Stop {
        /// What requested the shutdown.
        why: Cow<'static, str>,
    },
    /// The log was recovered from disk.
    Recovered {
        /// The newest slot of the log.
        last: u64,
        /// The duration of the recovery.
        took: Duration,
        /// What was wrong with the end of the log, if it was truncated because a crash left it partly
        /// written.
        torn: Option<String>,
    },
    /// This node has become a candidate or requested a view change. A node that only votes does not log this.
    ElectionStarted {
        /// The term or view that the election is for.
        epoch_term: EpochTerm,
        /// What triggered the election.
        cause: Cow<'static, str>,
    },
    /// There is a new leader.
    LeaderElected {
        /// The new leader's id.
        leader: u8,
        /// The term or view that it leads.
        epoch_term: EpochTerm,
    },
    /// This node no longer knows of a leader.
    LeaderLost {
        /// The term or view in which the leader was lost.
        epoch_term: EpochTerm,
        /// The reason why there is no leader.
        cause: Cow<'static, str>,
        /// Whether the leader handed over voluntarily, so nothing is wrong.
        in_order: bool,
    },
    /// The members or their keys have changed.
    MembersChanged {
        /// The epoch that is now in force.
        epoch: u64,
        /// The members' ids, as text.
        nodes: String,
        /// How many of the members may be Byzantine.
        faulty: u8,
    },
    /// A link is up.
    PeerUp {
        /// The peer's id.
        peer: u8,
        /// The peer's address.
        address: String,
    },
    /// A link is down.
    PeerDown {
        /// The peer's id.
        peer: u8,
        /// The reason why the link closed.
        why: Cow<'static, str>,
    },
    /// A snapshot of the local store is durable.
    Snapshotted {
        /// The last slot that the snapshot includes.
        slot: u64,
        /// The snapshot's size, in bytes.
        bytes: u64,
        /// The time from the first byte until the snapshot was durable.
        took: Duration,
    },
    /// A snapshot from the leader is durable and is being loaded into the store.
    SnapshotInstalled {
        /// The last slot that the snapshot includes.
        slot: u64,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// A snapshot has failed. The node keeps running.
    SnapshotFailed {
        /// The last slot that the snapshot includes.
        slot: u64,
        /// A description of the failure.
        why: String,
    },
    /// This replica's state differs from a quorum's. It serves no reads until it is repaired.
    StateDiverged {
        /// The slot at which the states were compared.
        slot: u64,
    },
    /// Replicas differ, and no quorum decides which is right.
    StateDisputed {
        /// The slot at which the states were compared.
        slot: u64,
    },
    /// A check of the safety verifier has failed.
    ConsistencyViolation {
        /// The name of the check.
        check: &'static str,
        /// What the replicas disagree about.
        what: String,
    },
    /// This replica has failed a check. It serves no reads and hands over leadership.
    Fenced {
        /// The name of the check.
        check: &'static str,
    },
    /// This replica serves reads again.
    Unfenced,
    /// The ranges of the state that differed have been fetched and verified.
    StateRepaired {
        /// The slot of the repaired state.
        slot: u64,
        /// The node that they came from.
        source: u8,
        /// The bytes that it sent.
        fetched: u64,
        /// The size of the whole state.
        bytes: u64,
    },
    /// This replica's state equals a quorum's again.
    StateAgreed {
        /// The slot at which the states were compared.
        slot: u64,
    },
    /// An agent or a core has blocked its thread for too long.
    Stall {
        /// The name of the agent or core.
        agent: Cow<'static, str>,
        /// The duration of the stall.
        took: Duration,
    },
    /// The disk has failed an operation.
    DiskError {
        /// The operation that failed.
        operation: Cow<'static, str>,
        /// A description of the failure.
        why: String,
    },
    /// The log's disk has space again, so writes are accepted.
    DiskRoom,
    /// The cluster's feature level has risen.
    FeatureLevel {
        /// The new level.
        level: u64,
    },
    /// The node has adopted a new catalog of groups.
    Catalog {
        /// The catalog's version.
        version: u64,
        /// The number of active classes.
        classes: u64,
        /// The number of their groups.
        groups: u64,
    },
    /// A replica is proven Byzantine, and is no longer followed as a primary.
    ProvenFault {
        /// The id of the faulty replica.
        peer: u8,
        /// The kind of fault, in one word.
        kind: Cow<'static, str>,
    },
    /// Fault detection has a new suspicion, or a new cause for one.
    Suspected {
        /// The node, link, worker or client.
        subject: String,
        /// The name of the cause.
        cause: &'static str,
        /// The measurements behind it.
        why: String,
    },
    /// A suspicion has ended.
    Cleared {
        /// The node, link, worker or client.
        subject: String,
    },
    /// A connection or request was refused, such as a peer with a wrong key or a client over a limit.
    Refused {
        /// The peer or client that was refused.
        who: String,
        /// The reason for the refusal.
        why: Cow<'static, str>,
    },
    /// Healing has found an anomaly, or has begun or ended an action.
    Healing {
        /// The cause or the action.
        name: String,
        /// A one-sentence description.
        what: String,
    },
    /// The network is split, or this node is cut off from a quorum.
    NetworkSplit {
        /// The sides, the cut links and the unreachable members.
        what: String,
    },
    /// The network split has ended.
    Reconnected,
    /// An operator must intervene.
    Alert {
        /// The kind of alert.
        name: String,
        /// What has happened, and what to do.
        what: String,
    },
    /// A problem that does not stop the node.
    Warning {
        /// The text of the warning.
        what: String,
    },
    /// An event of a group other than group 1. Its line is that of `event`, with the field `group` first.
    OfGroup {
        /// The group's id.
        group: u32,
        /// What happened in it.
        event: Box<Event>,
    },
}

/// How urgent a line is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Normal operation.
    Info,
    /// A condition that an operator should look at soon.
    Warn,
    /// Something failed.
    Error,
}

impl Severity {
    /// The name used in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warn => "warn",
            Severity::Error => "error",
        }
    }
}

/// The value of one field of an event.
#[derive(Clone, PartialEq, Debug)]
pub enum Field<'e> {
    /// An integer.
    Number(u64),
    /// A duration, in milliseconds.
    Millis(f64),
    /// A string.
    Text(&'e str),
}

impl From<u8> for Field<'_> {
    fn from(number: u8) -> Self {
        Field::Number(number.into())
    }
}
impl From<u64> for Field<'_> {
    fn from(number: u64) -> Self {
        Field::Number(number)
    }
}
impl From<Duration> for Field<'_> {
    fn from(took: Duration) -> Self {
        Field::Millis((took.as_secs_f64() * 1e6).round() / 1e3)
    }
}
impl<'e> From<&'e str> for Field<'e> {
    fn from(text: &'e str) -> Self {
        Field::Text(text)
    }
}

/// The `term` field, followed by the `epoch` field unless the epoch is 0.
fn term_fields<'e>(epoch_term: &EpochTerm) -> impl Iterator<Item = (&'static str, Field<'e>)> + use<'e> {
    let EpochTerm { epoch, term } = *epoch_term;
    let epoch = (epoch != 0).then_some(("epoch", epoch.into()));
    std::iter::once(("term", term.into())).chain(epoch)
}

fn numbers<'e, const N: usize>(all: [(&'static str, u64); N]) -> Vec<(&'static str, Field<'e>)> {
    all.map(|(name, number)| (name, Field::Number(number))).into()
}

fn texts<'e, const N: usize>(all: [(&'static str, &'e str); N]) -> Vec<(&'static str, Field<'e>)> {
    all.map(|(name, text)| (name, Field::Text(text))).into()
}

impl Event {
    /// The event's name in a log line. Lines are rate-limited per name.
    pub fn kind(&self) -> &'static str {
        match self {
            Event::Start { .. } => "start",
            Event::Stop { .. } => "stop",
            Event::Recovered { .. } => "recovered",
            Event::ElectionStarted { .. } => "election_started",
            Event::LeaderElected { .. } => "leader_elected",
            Event::LeaderLost { .. } => "leader_lost",
            Event::MembersChanged { .. } => "members_changed",
            Event::PeerUp { .. } => "peer_up",
            Event::PeerDown { .. } => "peer_down",
            Event::Snapshotted { .. } => "snapshotted",
            Event::SnapshotInstalled { .. } => "snapshot_installed",
            Event::SnapshotFailed { .. } => "snapshot_failed",
            Event::StateDiverged { .. } => "state_diverged",
            Event::StateDisputed { .. } => "state_disputed",
            Event::ConsistencyViolation { .. } => "consistency_violation",
            Event::Fenced { .. } => "fenced",
            Event::Unfenced => "unfenced",
            Event::StateRepaired { .. } => "state_repaired",
            Event::StateAgreed { .. } => "state_agreed",
            Event::Stall { .. } => "stall",
            Event::DiskError { .. } => "disk_error",
            Event::DiskRoom => "disk_room",
            Event::FeatureLevel { .. } => "feature_level",
            Event::Catalog { .. } => "catalog",
            Event::ProvenFault { .. } => "convicted",
            Event::Refused { .. } => "refused",
            Event::Suspected { .. } => "suspected",
            Event::Cleared { .. } => "cleared",
            Event::Healing { .. } => "healing",
            Event::NetworkSplit { .. } => "partitioned",
            Event::Reconnected => "reconnected",
            Event::Alert { .. } => "alert",
            Event::Warning { .. } => "warning",
            Event::OfGroup { event, .. } => event.kind(),
        }
    }

    pub fn severity(&self) -> Severity {
        match self {
            Event::SnapshotFailed { .. } | Event::DiskError { .. } | Event::ProvenFault { .. } => {
                Severity::Error
            }
            Event::StateDiverged { .. } | Event::StateDisputed { .. } => Severity::Error,
            Event::ConsistencyViolation { .. } | Event::Fenced { .. } => Severity::Error,
            Event::Alert { .. } => Severity::Error,
            Event::LeaderLost { in_order: true, .. } => Severity::Info,
            Event::LeaderLost { .. } | Event::PeerDown { .. } | Event::Stall { .. } => Severity::Warn,
            Event::Suspected { .. } | Event::Refused { .. } | Event::Warning { .. } => Severity::Warn,
            Event::NetworkSplit { .. } => Severity::Warn,
            Event::OfGroup { event, .. } => event.severity(),
            _ => Severity::Info,
        }
    }

    /// The event's fields, in the order in which they are logged.
    pub fn fields(&self) -> Vec<(&'static str, Field<'_>)> {
        match self {
            Event::Start { version, clients, peers, admin, kernel } => {
                let rest =
                    texts([("clients", clients), ("peers", peers), ("admin", admin), ("kernel", kernel)]);
                std::iter::once(("version", (*version).into())).chain(rest).collect()
            }
            Event::Stop { why } => vec![("why", why.as_ref().into())],
            Event::Recovered { last, took, torn } => {
                let torn = torn.iter().map(|flaw| ("torn", flaw.as_str().into()));
                [("last", (*last).into()), ("ms", (*took).into())].into_iter().chain(torn).collect()
            }
            Event::ElectionStarted { epoch_term, cause } | Event::LeaderLost { epoch_term, cause, .. } => {
                term_fields(epoch_term).chain([("cause", cause.as_ref().into())]).collect()
            }
            Event::LeaderElected { leader, epoch_term } => {
                std::iter::once(("leader", (*leader).into())).chain(term_fields(epoch_term)).collect()
            }
            Event::MembersChanged { epoch, nodes, faulty } => {
                vec![("epoch", (*epoch).into()), ("nodes", nodes.as_str().into()), ("f", (*faulty).into())]
            }
            Event::PeerUp { peer, address } => {
                vec![("peer", (*peer).into()), ("address", address.as_str().into())]
            }
            Event::PeerDown { peer, why } => vec![("peer", (*peer).into()), ("why", why.as_ref().into())],
            Event::Snapshotted { slot, bytes, took } => {
                vec![("slot", (*slot).into()), ("bytes", (*bytes).into()), ("ms", (*took).into())]
            }
            Event::SnapshotInstalled { slot, bytes } => numbers([("slot", *slot), ("bytes", *bytes)]),
            Event::SnapshotFailed { slot, why } => {
                vec![("slot", (*slot).into()), ("why", why.as_str().into())]
            }
            Event::StateDiverged { slot } | Event::StateDisputed { slot } | Event::StateAgreed { slot } => {
                vec![("slot", (*slot).into())]
            }
            Event::StateRepaired { slot, source, fetched, bytes } => numbers([
                ("slot", *slot),
                ("source", (*source).into()),
                ("fetched", *fetched),
                ("bytes", *bytes),
            ]),
            Event::Stall { agent, took } => {
                vec![("agent", agent.as_ref().into()), ("ms", (*took).into())]
            }
            Event::DiskError { operation, why } => texts([("operation", operation), ("why", why)]),
            Event::ConsistencyViolation { check, what } => texts([("check", check), ("what", what)]),
            Event::Fenced { check } => vec![("check", (*check).into())],
            Event::DiskRoom | Event::Unfenced | Event::Reconnected => Vec::new(),
            Event::FeatureLevel { level } => vec![("to", (*level).into())],
            Event::Catalog { version, classes, groups } => {
                numbers([("version", *version), ("classes", *classes), ("groups", *groups)])
            }
            Event::ProvenFault { peer, kind } => {
                vec![("peer", (*peer).into()), ("kind", kind.as_ref().into())]
            }
            Event::Refused { who, why } => vec![("who", who.as_str().into()), ("why", why.as_ref().into())],
            Event::Suspected { subject, cause, why } => {
                texts([("subject", subject), ("cause", cause), ("why", why)])
            }
            Event::Cleared { subject } => texts([("subject", subject)]),
            Event::Healing { name, what } | Event::Alert { name, what } => {
                texts([("name", name), ("what", what)])
            }
            Event::Warning { what } | Event::NetworkSplit { what } => texts([("what", what)]),
            Event::OfGroup { group, event } => {
                [vec![("group", u64::from(*group).into())], event.fields()].concat()
            }
        }
    }
}

/// An event and when it happened.
#[derive(Clone, PartialEq, Debug)]
pub struct TimedEvent {
    pub at: SystemTime,
    pub event: Event,
}

/// Accepts events from any thread. Never blocks: if the writer falls behind, events are dropped and counted.
#[derive(Clone)]
pub struct EventSink {
    sender: Sender<TimedEvent>,
    dropped: Arc<AtomicU64>,
}

impl EventSink {
    /// Returns a sink and the receiver of its events.
    pub fn new() -> (EventSink, Receiver<TimedEvent>) {
        let (sender, receiver) = bounded(WAITING_MAX);
        (EventSink { sender, dropped: Arc::default() }, receiver)
    }

    /// Queues an event. Meant for rare events, because it reads the clock and may wake the writer.
    pub fn emit(&self, event: Event) {
        let timed = TimedEvent { at: SystemTime::now(), event };
        if let Err(TrySendError::Full(_)) = self.sender.try_send(timed) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// How many events were dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_sink_drops_and_counts_and_never_blocks() {
        let (sink, receiver) = EventSink::new();
        let elected = |term| Event::LeaderElected { leader: 1, epoch_term: EpochTerm::of(term) };
        (0..WAITING_MAX as u64 + 3).for_each(|term| sink.emit(elected(term)));
        assert_eq!(sink.dropped(), 3);
        let last = receiver.try_iter().last().unwrap();
        let newest = WAITING_MAX as u64 - 1;
        assert_eq!(last.event, elected(newest));
    }
}
