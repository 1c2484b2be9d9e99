//! [`GroupMix`]: the groups and shards that a seed selects for a whole-node run, and the simulated operators that change them.

use super::pbft::Pbft;
use crate::options::{Faults, Options, ProtocolName};
use quorate_catalog::Definition;
use quorate_catalog::change::BYZANTINE_MEMBERS_MIN;
use quorate_core::base::{NodeId, NodeSet, Prng};

/// The groups and shards of a run, and how its operators change them.
#[derive(Clone, Debug)]
pub struct GroupMix {
    /// The shards of each node.
    pub shards: u8,
    /// The partitions of the default class.
    pub partitions: u32,
    /// The classes of the configuration. Clients use all but the last, which stays idle.
    pub classes: Vec<Definition>,
    /// The settings of Byzantine-tolerant classes. Without them all classes are crash-tolerant.
    pub pbft: Option<Pbft>,
    /// The protocol of group 1, which most classes with its fault model then use too.
    pub protocol: ProtocolName,
    /// The operators, each of whom creates and drops one class after another.
    pub operators: usize,
    /// An operator waits up to this long between two changes.
    pub pause_us: u64,
    /// Makes clients ask for relaxed order while the order checker stays on. That checker must then fail.
    pub relaxed: bool,
    /// Whether another operator switches the classes of the configuration between all protocols.
    pub switches: bool,
}

impl GroupMix {
    /// These classes on one shard, without an operator.
    pub(super) fn of(classes: Vec<Definition>) -> GroupMix {
        let (pbft, protocol, operators, pause_us, relaxed, switches) = Default::default();
        GroupMix { shards: 1, partitions: 1, classes, pbft, protocol, operators, pause_us, relaxed, switches }
    }

    /// Draws a mix. `first` has the PBFT settings of group 1 if that is Byzantine-tolerant.
    pub(super) fn draw(prng: &mut Prng, nodes: usize, first: Option<&Pbft>, options: &Options) -> GroupMix {
        let is_mixed = BYZANTINE_MEMBERS_MIN <= nodes && prng.chance(3, 4);
        // Nodes are Byzantine only where group 1 tolerates that.
        let draw_pbft =
            || is_mixed.then(|| Pbft::draw(prng, nodes, &Options { faults: Faults::NONE, ..*options }));
        let pbft = first.cloned().or_else(draw_pbft);
        let mut often = |chances: &[u64]| chances[prng.below(chances.len() as u64) as usize];
        let mut mix = GroupMix {
            shards: often(&[1, 2, 2, 3]) as u8,
            partitions: often(&[1, 1, 1, 2]) as u32,
            classes: Vec::new(),
            pbft,
            protocol: options.protocol,
            operators: often(&[0, 1, 1, 2]) as usize,
            pause_us: often(&[20_000, 200_000, 1_000_000]),
            relaxed: false,
            switches: options.switches,
        };
        let prefixes: &[&str] =
            [&["a:", "z:"][..], &["a:", "b:", "z:"], &["a:", "a:b:", "z:"]][often(&[0, 1, 2]) as usize];
        for prefix in prefixes {
            mix.classes.push(mix.draw_class(prng, nodes, prefix));
        }
        mix
    }

    /// A class of any protocol, on all nodes or on some of the correct ones.
    pub(super) fn draw_class(&self, prng: &mut Prng, nodes: usize, prefix: &str) -> Definition {
        let is_byzantine = self.pbft.is_some() && BYZANTINE_MEMBERS_MIN <= nodes && prng.chance(1, 2);
        let byzantine = self.pbft.as_ref().map(|pbft| pbft.byzantine).unwrap_or_default();
        let mut members: Vec<NodeId> =
            (1..=nodes as u8).map(NodeId).filter(|id| !byzantine.contains(*id)).collect();
        let count_min = if is_byzantine { BYZANTINE_MEMBERS_MIN } else { 1 };
        let is_subset = count_min <= members.len() && prng.chance(2, 3);
        while is_subset && count_min < members.len() && (members.len() == nodes || prng.chance(1, 2)) {
            members.remove(prng.below(members.len() as u64) as usize);
        }
        let usual = if is_byzantine { ProtocolName::Pbft } else { ProtocolName::Raft };
        let may_be_like_first =
            self.protocol != usual && self.protocol.capabilities().is_byzantine() == is_byzantine;
        let protocol = if may_be_like_first && prng.chance(2, 3) { self.protocol } else { usual };
        Definition {
            name: prefix.replace(':', "-"),
            protocol: protocol.kind(),
            prefix: prefix.into(),
            nodes: is_subset.then(|| members.into_iter().collect::<NodeSet>()),
            partitions: [1, 1, 1, 2, 3][prng.below(5) as usize],
            memory_max: None,
            locality: Default::default(),
        }
    }

    /// The prefixes under which clients write from the start.
    pub(super) fn busy_prefixes(&self) -> Vec<String> {
        let busy = &self.classes[..self.classes.len().saturating_sub(1)];
        std::iter::once(String::new()).chain(busy.iter().map(|class| class.prefix.clone())).collect()
    }
}
