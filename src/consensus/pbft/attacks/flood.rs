//! Flooding attack: votes for distant slots and views, and endless requests. The memory of correct nodes must
//! stay bounded.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, Digest, NodeId, NodeSet, Slot, Stamp, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{Message, Proposal, Vote};

/// An attack that floods replicas with useless votes and requests.
pub struct Flooding {
    /// How many overheard messages out of ten trigger useless messages.
    often: u64,
    /// Other processes that flood. Their messages are ignored, or the attackers would answer each other
    /// endlessly and use up the cores that a test's nodes share.
    other_flooders: NodeSet,
}

impl Flooding {
    /// Picks a high or a very high rate at random.
    pub fn new(context: &mut AttackContext) -> Flooding {
        Flooding { often: [1, 5][context.prng.below(2) as usize], other_flooders: NodeSet::default() }
    }
}

/// A random number that is slightly, far or extremely far above `near`.
fn far(context: &mut AttackContext, near: u64) -> u64 {
    let window = context.options.window;
    let ahead =
        [1, window, 2 * window + 1, 1 << 20, 1 << 61, u64::MAX - near][context.prng.below(6) as usize];
    near.saturating_add(ahead) - context.prng.below(ahead.clamp(1, 8))
}

impl Strategy for Flooding {
    fn overhear(
        &mut self,
        context: &mut AttackContext,
        sender: NodeId,
        message: &Message,
        out: &mut Vec<Outbound>,
    ) {
        if let Message::Chunk { total: u64::MAX, .. } = message {
            self.other_flooders.insert(sender);
        }
        if self.other_flooders.contains(sender) || !context.prng.chance(self.often, 10) {
            return;
        }
        let (from, to) = (context.any_corrupted(), context.flooded());
        let view = context.view;
        let ahead = View(far(context, view.0));
        let view = if context.prng.chance(1, 2) { view } else { ahead };
        let first = far(context, 0);
        let vote = |n: u64| Vote { slot: Slot(first.saturating_add(n)), digest: Digest([n as u8; 32]) };
        let votes: Vec<Vote> = (0..32).map(vote).collect();
        let (slot, vote) = (votes[0].slot, votes[0]);
        let entry = Entry { slot, ..Entry::default() };
        let signature = Signature([1; 64]);
        let forged = match context.prng.below(10) {
            0 | 1 => Message::Prepare { view, votes },
            2 | 3 => Message::Commit { view, votes },
            4 => Message::Want { votes },
            5 => Message::Decided { entries: vec![entry], votes },
            6 => Message::ChunkRequest {
                slot,
                offset: far(context, 0),
                round: far(context, 0),
                ranges: Body::EMPTY,
            },
            7 => Message::Checkpoint { vote, signature, kept: true },
            8 => Message::Chunk {
                round: far(context, 0),
                slot,
                stamp: Stamp(0),
                offset: 0,
                total: u64::MAX,
                body: Body::EMPTY,
            },
            _ => Message::PrePrepare {
                view,
                proposals: vec![Proposal { entry, signature, ..Proposal::default() }],
                signature,
            },
        };
        let forged = context.signed(from, forged);
        // Repeat the message in large groups. They decide fewer slots per second, so fewer overheard
        // messages trigger the flood.
        for _ in 0..(context.nodes / 4).pow(2).max(1) {
            out.extend(to.iter().map(|to| outbound(from, to, forged.clone())));
        }
    }
}
