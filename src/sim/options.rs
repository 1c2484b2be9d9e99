//! The options of a simulated run: its length, its protocol and its faults. The seed decides everything else.
//! "Level" means the simulator level here ([`SimLevel`]).

use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::base::canary::Canary;
use std::fmt;

/// Makes the enum and its names from one list.
macro_rules! faults {
    ($($(#[doc = $text:literal])+ $variant:ident = $name:literal;)+) => {
        /// A kind of fault. The seed decides which of the allowed faults occur, and how often.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Fault { $($(#[doc = $text])+ $variant),+ }

        impl Fault {
            /// All, in the order of the list.
            pub const ALL: &'static [Fault] = &[$(Fault::$variant),+];
            /// Its name on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Fault::$variant => $name),+ }
            }
            /// Whether the fault can occur at this simulator level. At level 1, disks and encodings are
            /// models. At level 2, links are streams that lose and reorder nothing.
            pub fn happens_at(self, level: SimLevel) -> bool {
                use Fault::*;
                match level {
                    SimLevel::One => self < WriteError,
                    SimLevel::Two => {
                        !matches!(self, Drop | Duplicate | Reorder | Hunt | Flap | Queue | BigMac)
                    }
                }
            }
            /// A one-sentence description, which is the variant's doc comment.
            pub fn description(self) -> &'static str {
                match self { $(Fault::$variant => concat!($($text),+).trim_ascii()),+ }
            }
        }
    };
}

faults! {
    /// A message is lost.
    Drop = "drop";
    /// A message is delivered twice.
    Duplicate = "duplicate";
    /// A message overtakes an earlier one of the same link.
    Reorder = "reorder";
    /// A message is delayed for a long time.
    Delay = "delay";
    /// An adversary that sees all messages delays those of a new leader.
    Hunt = "hunt";
    /// Links are cut: between two sides, around one node, leaving a bridge node or a ring, or in single
    /// directions.
    Split = "partition";
    /// Links are cut and restored many times a second.
    Flap = "flap";
    /// A link has a limited capacity. Further messages are lost, and the sender is notified.
    Queue = "queue";
    /// A link reconnects, and both ends are notified that messages may be lost.
    Relink = "relink";
    /// A clock runs slower or faster than the others.
    Drift = "drift";
    /// A wall clock is set forward or back while the node runs.
    Jump = "jump";
    /// A node loses power, and of its unfinished writes a random prefix survives.
    Crash = "crash";
    /// All nodes lose power at once.
    Blackout = "blackout";
    /// A restarted node loses power again at once, several times in a row.
    Storm = "storm";
    /// A node is paused for a while.
    Pause = "pause";
    /// A node shuts down gracefully.
    Drain = "drain";
    /// As many nodes are Byzantine as the protocol tolerates. Byzantine-tolerant protocols only.
    Byzantine = "liars";
    /// The operator changes members and keys. A Byzantine-tolerant protocol needs level 1 for this, and any
    /// other protocol needs `Options::members`.
    Reconfigure = "reconfigure";
    /// A client authenticates its batches with MACs that are valid for only some nodes. PBFT at level 1 only.
    BigMac = "big-mac";
    /// A write fails once. Level 2, like all that follow: at level 1 disks are models.
    WriteError = "write-error";
    /// A disk is full for a while.
    DiskFull = "disk-full";
    /// A disk is slow for a while.
    DiskSlow = "disk-slow";
    /// Bits flip at rest.
    BitFlip = "bit-flip";
    /// Sectors become unreadable.
    BadSector = "bad-sector";
    /// A write lands in another place of its file.
    Misdirect = "misdirect";
    /// An attacker modifies the traffic between nodes: flips a bit, drops bytes or repeats some.
    Tamper = "tamper";
    /// An attacker replays a whole frame between nodes, from this connection or an earlier one.
    Replay = "replay";
    /// A read or write of a file moves fewer bytes at once than it was asked to.
    ShortTransfer = "short-transfer";
    /// A node's disks go back to an older copy.
    Rollback = "rollback";
}

/// A set of faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Faults(u64);

impl Faults {
    /// No fault is allowed.
    pub const NONE: Faults = Faults(0);
    /// Every fault is allowed.
    pub const ALL: Faults = Faults(u64::MAX >> (64 - Fault::ALL.len()));

    pub(crate) fn has(self, fault: Fault) -> bool {
        self.0 >> fault as u32 & 1 == 1
    }
    /// Returns the set with `fault` added.
    #[must_use]
    pub fn with(self, fault: Fault) -> Faults {
        Faults(self.0 | 1 << fault as u32)
    }
    /// Returns the set with `fault` removed.
    #[must_use]
    pub fn without(self, fault: Fault) -> Faults {
        Faults(self.0 & !(1 << fault as u32))
    }
    /// The subset that can occur at the simulator level `level`.
    #[must_use]
    pub(crate) fn at(self, level: SimLevel) -> Faults {
        self.iter().filter(|fault| !fault.happens_at(level)).fold(self, Faults::without)
    }
    /// The faults in the set, in the order of their declaration.
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.iter().copied().filter(move |fault| self.has(*fault))
    }
    /// Parses `all`, `none`, or a comma-separated list of names.
    pub fn parse(text: &str) -> Result<Faults, UnknownFault> {
        match text {
            "all" => Ok(Faults::ALL),
            "none" => Ok(Faults::NONE),
            names => names.split(',').try_fold(Faults::NONE, |set, name| {
                let found = Fault::ALL.iter().find(|fault| fault.name() == name.trim());
                found.map(|fault| set.with(*fault)).ok_or_else(|| UnknownFault(name.to_owned()))
            }),
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Faults::ALL => f.write_str("all"),
            Faults::NONE => f.write_str("none"),
            some => f.write_str(&some.iter().map(Fault::name).collect::<Vec<_>>().join(",")),
        }
    }
}
impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Faults({self})")
    }
}

/// No fault has this name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("there is no fault {0:?}; choose from all, none and {list}", list = Faults::names())]
pub struct UnknownFault(pub String);

impl Faults {
    fn names() -> String {
        Fault::ALL.iter().map(|fault| fault.name()).collect::<Vec<_>>().join(", ")
    }
}

/// The consensus protocol that the simulated nodes run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum ProtocolName {
    /// Crash faults, one leader.
    #[default]
    Raft,
    /// Byzantine faults, up to f of 3f+1 replicas.
    Pbft,
    /// Crash faults, no leader.
    Paxos,
    /// Crash faults, a stable leader.
    MultiPaxos,
    /// Byzantine faults, no leader and no timeouts.
    Honeybadger,
}

/// How much of a node is real.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum SimLevel {
    /// Only the protocol and replica logic; the store, log, network and client front end are models.
    #[default]
    #[value(name = "1")]
    One,
    /// The whole node on simulated I/O: frames, handshakes, log files, recovery, client connections.
    #[value(name = "2")]
    Two,
}

/// The options of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The consensus protocol that the simulated nodes run.
    pub protocol: ProtocolName,
    /// How much of a node is real.
    pub level: SimLevel,
    /// The number of events with faults, before everything is healed.
    pub events: u64,
    /// The kinds of fault that may be injected.
    pub faults: Faults,
    /// The number of nodes. With `None`, the seed decides.
    pub nodes: Option<usize>,
    /// Treats seeds as the numbers of Twins scenarios ([`crate::twins`]). Of the other options, only `nodes`
    /// and `canary` then apply.
    pub twins: bool,
    /// The nodes host several groups of mixed protocols on several shards, and `protocol` is that of group 1.
    pub groups: bool,
    /// An operator switches the protocols of those groups. Level 2 only.
    pub switches: bool,
    /// Group 1, which is crash-tolerant, changes its members. It has spare nodes besides `nodes`: three at level 1, and up to four at level 2.
    pub members: bool,
    /// A bug that is injected on purpose. Needs a build with the feature `canaries`.
    pub canary: Option<Canary>,
}

impl ProtocolName {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ProtocolName::Raft => "raft",
            ProtocolName::Pbft => "pbft",
            ProtocolName::Paxos => "paxos",
            ProtocolName::MultiPaxos => "multi-paxos",
            ProtocolName::Honeybadger => "honeybadger",
        }
    }
    /// Its entry in the registry.
    pub fn kind(self) -> ProtocolKind {
        ProtocolKind::named(self.name()).expect("every simulated protocol is registered")
    }
    /// What the protocol declares about itself.
    pub fn capabilities(self) -> Capabilities {
        self.kind().capabilities()
    }
    pub(crate) fn is_paxos(self) -> bool {
        matches!(self, ProtocolName::Paxos | ProtocolName::MultiPaxos)
    }
    /// Whether this is one of the two protocols that every run with several groups mixes.
    pub(crate) fn is_always_mixed(self) -> bool {
        matches!(self, ProtocolName::Raft | ProtocolName::Pbft)
    }
}

impl SimLevel {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            SimLevel::One => "1",
            SimLevel::Two => "2",
        }
    }
}

impl Options {
    /// The most nodes of a simulated cluster.
    pub const NODES_MAX: usize = 31;

    /// The default options for a run of `events` events, with every fault allowed.
    pub fn of(events: u64) -> Options {
        Options {
            protocol: ProtocolName::Raft,
            level: SimLevel::One,
            events,
            faults: Faults::ALL,
            nodes: None,
            twins: false,
            groups: false,
            switches: false,
            members: false,
            canary: None,
        }
    }

    /// `--operations`: whole nodes with several groups, whose members, protocols and keys all change.
    #[must_use]
    pub fn with_operations(self) -> Options {
        Options { level: SimLevel::Two, groups: true, switches: true, members: true, ..self }
    }
    /// Whether these are the options of [`Options::with_operations`].
    pub fn has_operations(&self) -> bool {
        *self == self.with_operations()
    }

    /// The command that runs this seed.
    pub fn command(&self, seed: u64) -> String {
        let Options { protocol, level, events, faults, nodes, twins, groups, switches, members, canary } =
            *self;
        let mut text = format!("quorate sim --seed {seed} --events {events}");
        if protocol != ProtocolName::default() {
            text += &format!(" --protocol {}", protocol.name());
        }
        if self.has_operations() {
            text += " --operations";
        } else {
            let flags = [
                (level == SimLevel::Two, " --level 2"),
                (groups, " --groups"),
                (switches, " --switch"),
                (members, " --members"),
            ];
            text.extend(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        }
        if faults != Faults::ALL {
            text += &format!(" --faults {}", faults.at(level));
        }
        if let Some(nodes) = nodes {
            text += &format!(" --nodes {nodes}");
        }
        if twins {
            text += " --twins";
        }
        if let Some(bug) = canary {
            text += &format!(" --canary {}", bug.name());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_written_as_they_are_read() {
        for text in ["all", "none", "drop", "drop,reorder,crash"] {
            assert_eq!(Faults::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Faults::parse("drop, crash").unwrap(), Faults::NONE.with(Fault::Drop).with(Fault::Crash));
        assert_eq!(Fault::ALL.iter().fold(Faults::ALL, |set, fault| set.without(*fault)), Faults::NONE);
        assert_eq!(Faults::ALL.iter().count(), Fault::ALL.len());
        assert!(Faults::parse("drop,dorp").unwrap_err().to_string().contains("\"dorp\""));
    }
}
