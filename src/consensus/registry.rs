//! The list of protocols that a node can host. Each line of it yields a variant of [`ProtocolKind`] and of
//! [`Engine`]; all dispatch is a `match`. `docs/internals/protocols.md` explains how to add a protocol.

use super::bft::{self, CertificateChain, CheckpointSchedule, Claim, EpochCertificate, Quorum, Verdict};
use super::registered::{Registered, Startup};
use super::{Capabilities, Engine, RecoveryError, pbft, raft};
use quorate_core::base::GroupId;
use quorate_core::crypto::Signed;
use quorate_core::wire::{Entry, Message, Record, forward};
use std::time::Duration;

/// Passes the list of protocols to a macro, each with the traits of `ext` that it implements.
macro_rules! with_protocols {
    ($expand:ident) => {
        $expand! {
            /// Raft: crash faults, one leader.
            Raft(crate::raft::Raft): [Status, Control, Leadership, Reconfigurable, Leases],
            /// PBFT: Byzantine faults, a primary that the backups monitor.
            Pbft(crate::pbft::Pbft): [Status, Control, Leadership, Reconfigurable, Signing, Evidence],
            /// Paxos: crash faults, no leader.
            Paxos(crate::paxos::Paxos): [Status, Control, Reconfigurable],
            /// Multi-Paxos: crash faults, one leader.
            MultiPaxos(crate::paxos::MultiPaxos): [Status, Control, Leadership, Reconfigurable],
            /// HoneyBadgerBFT: Byzantine faults, no leader and no time-outs.
            HoneyBadger(crate::honeybadger::HoneyBadger): [Status, Control, Reconfigurable, Signing, Evidence, Offloading],
            /// Eventual consistency: crash faults, no quorum, and replicas that merge their writes.
            Eventual(crate::eventual::Eventual): [Status, Control, Merging],
            /// Hierarchical consensus: Raft within each region, and PBFT among the regions.
            Hierarchical(crate::hierarchical::Hierarchical): [Status, Control, Signing, Evidence],
        }
    };
}
pub(super) use with_protocols;

/// A group's settings as plain values. Each protocol derives its options from them.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of initial members, and how many of them may be Byzantine.
    pub quorum: Quorum,
    /// Whether the log waits for stable storage.
    pub is_durable: bool,
    /// `store.maxmemory` in whole MiB; 0 for no limit.
    pub memory_mib_max: u32,
    /// How far the members' clocks may differ.
    pub clock_skew_max: Duration,
    /// The size of one chunk of a state transfer.
    pub snapshot_chunk_bytes: usize,
    /// Whether a node answers a client only after other replicas have confirmed the reply.
    pub verify: bool,
    /// Whether native clients read without going through the log.
    pub fast_reads: bool,
    /// Whether native clients authenticate batches with MACs instead of signatures.
    pub client_macs: bool,
    /// The member that should lead, counted from the lowest id, so that the leaders of many groups are spread over the nodes.
    pub leader_offset: Option<usize>,
    /// The members by region, for a protocol that [needs regions](Capabilities::needs_regions).
    pub regions: Vec<quorate_core::base::NodeSet>,
    /// Replaces the window of both Paxos protocols, for tests. It must be equal on all nodes.
    pub paxos_alpha: Option<u64>,
    /// The timeouts and limits of Raft, which both Paxos protocols use too.
    pub raft: raft::Options,
    /// The settings that only PBFT has.
    pub pbft: pbft::Settings,
}

impl Settings {
    /// Adjusts the settings for a class (a key prefix with its protocol and members) that was created at this
    /// feature level.
    ///
    /// A class's members must agree on the slots of checkpoints and snapshots, so the sizes that determine
    /// them are fixed at its creation. From feature level 5 on, the log grows with the memory quota only up
    /// to a limit, and PBFT takes half as many checkpoints, so that the value of a busy key is hashed less
    /// often.
    #[must_use]
    pub fn of_class(mut self, protocol: ProtocolKind, level: u64) -> Settings {
        let usual = match protocol {
            _ if level < quorate_core::base::level::V5 => return self,
            ProtocolKind::HoneyBadger => super::honeybadger::usual_sizes(&self),
            ProtocolKind::Pbft => pbft::Sizes::doubled(),
            _ => pbft::Sizes::usual(),
        };
        let snapshot_bytes = super::bft::short_log_bytes(self.memory_mib_max);
        self.pbft.sizes.get_or_insert(pbft::Sizes { snapshot_bytes, ..usual });
        self
    }
}

/// Declares the enums that have one variant per protocol.
macro_rules! declare {
    ($($(#[$doc:meta])* $name:ident($core:ty): $traits:tt,)+) => {
        /// The protocols that a group can run.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ProtocolKind {
            $($(#[$doc])* $name,)+
        }

        impl ProtocolKind {
            /// Every protocol, in the order of the registry.
            pub const ALL: [ProtocolKind; [$(<$core>::NAME),+].len()] = [$(ProtocolKind::$name),+];
            /// The protocols' names, in the order of `ALL`.
            pub const NAMES: [&'static str; Self::ALL.len()] = [$(<$core>::NAME),+];

            /// Returns the protocol's name in messages for operators.
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => <$core>::TITLE,)+ }
            }
            /// What the protocol declares about itself.
            #[inline]
            pub const fn capabilities(self) -> Capabilities {
                match self { $(Self::$name => <$core>::CAPABILITIES,)+ }
            }
            /// Appends the settings that must be equal on all nodes.
            pub fn fingerprint(self, settings: &Settings, out: &mut Vec<u8>) {
                match self { $(Self::$name => <$core>::fingerprint(settings, out),)+ }
            }
            /// The size of the largest record body that is not a batch.
            pub fn record_bytes_max(self, settings: &Settings) -> usize {
                match self { $(Self::$name => <$core>::record_bytes_max(settings),)+ }
            }
            /// When the core requests digests and snapshots; `None` if the node decides when to take snapshots.
            pub fn checkpoints(self, settings: &Settings) -> Option<CheckpointSchedule> {
                match self { $(Self::$name => <$core>::checkpoints(settings),)+ }
            }
            /// The message with which a native client asks for the certificates of the epochs after `epoch`.
            pub fn certificate_request(self, epoch: u64) -> Option<Message> {
                match self { $(Self::$name => <$core>::certificate_request(epoch),)+ }
            }
            /// Extracts the epoch certificate from a replica's answer to `certificate_request`.
            pub fn certificate_in(self, message: &Message) -> Option<EpochCertificate> {
                match self { $(Self::$name => <$core>::certificate_in(message),)+ }
            }
        }

        enum Replay {
            $($name(Box<<$core as Registered>::Replay>),)+
        }

        impl Recovery {
            /// Starts the recovery of a group that runs `protocol`.
            pub fn new(protocol: ProtocolKind, settings: Settings) -> Recovery {
                let replay = match protocol {
                    $(ProtocolKind::$name => Replay::$name(Box::new(<$core>::begin_replay(&settings))),)+
                };
                Recovery { settings, replay }
            }
            /// Replays the next record, in the order of writing.
            pub fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
                match &mut self.replay { $(Replay::$name(replay) => <$core>::replay(replay, record),)+ }
            }
            /// Builds the engine after the last record.
            pub fn finish(self, startup: Startup) -> Result<Engine, RecoveryError> {
                Ok(match self.replay {
                    $(Replay::$name(replay) => {
                        Engine::$name(Box::new(<$core>::restore(*replay, &self.settings, startup)?))
                    })+
                })
            }
        }

        // A record, a message and a proof each show which protocol made them, so these functions ask every protocol in turn.

        /// The entry that a log record holds, if any.
        pub fn logged_entry(record: &Record) -> Option<&Entry> {
            None$(.or_else(|| <$core>::logged_entry(record)))+
        }

        /// The signatures in a message that another thread may verify ahead of the core.
        pub fn signatures(group: GroupId, message: &Message, is_from_leader: bool) -> Vec<Signed> {
            if let Message::Forward(forward::Message::Batch { batch, .. }) = message {
                return bft::signed_by_origins(group, std::iter::once(batch.clone()));
            }
            None$(.or_else(|| <$core>::signatures(group, message, is_from_leader)))+.unwrap_or_default()
        }

        /// What a proof of Byzantine behaviour claims; `None` if it cannot be decoded.
        pub fn read_evidence(proof: &[u8]) -> Option<Claim> {
            None$(.or_else(|| <$core>::read_evidence(proof)))+
        }

        /// Verifies a proof with the keys of its epoch. A proof that cannot be decoded fails.
        pub fn verify_evidence(settings: &Settings, chain: &CertificateChain, proof: &[u8]) -> Verdict {
            None$(.or_else(|| <$core>::verify_evidence(settings, chain, proof)))+
                .unwrap_or(Verdict::Fails(chain.latest().epoch))
        }
    };
}
with_protocols!(declare);

/// Rebuilds a group's engine from its log, one record at a time, because the log may be larger than memory.
pub struct Recovery {
    settings: Settings,
    replay: Replay,
}

impl ProtocolKind {
    /// The protocol of a group whose configuration names none.
    pub const DEFAULT: ProtocolKind = ProtocolKind::Raft;

    /// Whether a configuration can leave out `group.protocol`.
    pub fn is_default(self) -> bool {
        self == Self::DEFAULT
    }
    /// The value of `group.protocol`.
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
    /// The protocol with this value of `group.protocol`.
    pub fn named(name: &str) -> Option<ProtocolKind> {
        Self::ALL.into_iter().find(|protocol| protocol.name() == name)
    }
    /// The protocols that have a capability, among those that the default class can run.
    pub fn with(capability: fn(Capabilities) -> bool) -> impl Iterator<Item = ProtocolKind> {
        let is_usual = |protocol: &ProtocolKind| !protocol.capabilities().needs_regions();
        Self::ALL.into_iter().filter(is_usual).filter(move |protocol| capability(protocol.capabilities()))
    }
    /// Returns the names of the protocols that have a capability, joined by "or", for an error message.
    pub fn names_with(capability: fn(Capabilities) -> bool) -> String {
        Self::with(capability).map(Self::name).collect::<Vec<_>>().join(" or ")
    }
    /// Like `names_with`, with the protocols' titles.
    pub fn titles_with(capability: fn(Capabilities) -> bool) -> String {
        Self::with(capability).map(Self::title).collect::<Vec<_>>().join(" or ")
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::{Protocol, ProtocolExt, StateTransfer};
    use quorate_core::base::{GROUP_ONE, Instant, NodeId};
    use quorate_core::crypto::{ClusterId, Keyring, SigningKey};
    use quorate_core::wire::members::{Member, Membership};

    impl<'a> Startup<'a> {
        /// Returns the `Startup` for the first start of an initial member of group 1.
        pub(crate) fn first(
            me: NodeId,
            initial: Membership,
            keys: Keyring,
            seed: &'a mut dyn FnMut() -> u64,
        ) -> Self {
            Startup {
                cluster: ClusterId::default(),
                group: GROUP_ONE,
                me,
                generation: 0,
                members: initial.nodes(),
                boot: 1,
                now: Instant::ZERO,
                snapshot: Default::default(),
                snapshot_members: Default::default(),
                snapshot_sessions: Vec::new(),
                certificates: vec![EpochCertificate::unsigned(Default::default(), initial)],
                keys,
                seed,
            }
        }
    }

    pub fn settings() -> Settings {
        Settings {
            quorum: Quorum::most(1),
            is_durable: true,
            memory_mib_max: 0,
            clock_skew_max: Duration::from_secs(1),
            snapshot_chunk_bytes: 4096,
            verify: false,
            fast_reads: false,
            client_macs: false,
            regions: Vec::new(),
            paxos_alpha: None,
            leader_offset: None,
            raft: raft::Options::default(),
            pbft: pbft::Settings {
                sign_pre_prepares: true,
                collect_from: 64,
                fast_path: true,
                request_timeout: Duration::from_secs(1),
                new_view_bytes_max: quorate_core::limits::NEW_VIEW_BYTES_MAX,
                post_quantum: false,
                sizes: None,
            },
        }
    }

    #[test]
    fn every_protocol_provides_what_its_capabilities_promise() {
        for protocol in ProtocolKind::ALL {
            let capabilities = protocol.capabilities();
            assert_eq!(ProtocolKind::named(protocol.name()), Some(protocol), "names are unique");
            let is_certified = capabilities.state_transfer == StateTransfer::Certified;
            assert_eq!(protocol.checkpoints(&settings()).is_some(), is_certified, "{protocol:?}");
            assert!(is_certified || !capabilities.is_byzantine(), "{protocol:?} trusts a snapshot's sender");
            assert!(capabilities.is_byzantine() || !capabilities.native_clients, "{protocol:?}");
            let follows_epochs = capabilities.native_clients && capabilities.is_reconfigurable();
            assert_eq!(protocol.certificate_request(0).is_some(), follows_epochs, "{protocol:?}");
        }
    }

    #[test]
    fn every_protocol_starts_from_an_empty_log() {
        for protocol in ProtocolKind::ALL {
            let (me, key) = (NodeId(1), SigningKey::from_entropy([1; 32]));
            let member = Member::modelled(me, key.public());
            let membership = Membership { members: vec![member], ..Membership::default() };
            let seed = &mut || 1;
            let startup = Startup::first(me, membership, Keyring::new(key, []), seed);
            let engine = Recovery::new(protocol, settings()).finish(startup).expect("nothing is missing");
            engine.check();
            let capabilities = protocol.capabilities();
            assert_eq!(engine.capabilities(), capabilities);
            // A trait that the registry does not list would be ignored.
            assert_eq!(engine.members().is_some(), capabilities.is_reconfigurable(), "{protocol:?}");
        }
    }
}
