//! Attack in which a new primary omits prepared values. Its new-view consists of view-changes that it picked
//! for claiming little, that it forged, or that are too few. This is why backups verify a new-view (TOCS
//! 2002, 4.5.2).

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Arrange, NodeId, SortedMap, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Change, Message, NewView};

/// The number of views whose view-changes are remembered.
const VIEWS_MAX: usize = 4;

/// An attack in which a new primary omits prepared values from its new-view.
pub struct OmitsPrepared {
    received: SortedMap<View, SortedMap<NodeId, Change>>,
    how: Variant,
}

enum Variant {
    /// Uses the view-changes that claim the least.
    Chosen,
    /// Uses the other replicas' view-changes with their prepared and accepted values (P and Q) removed.
    Forged,
    /// Uses fewer view-changes than a quorum.
    Few,
    /// Uses one view-change twice, the second time under another node's id.
    Twice,
}

impl OmitsPrepared {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> OmitsPrepared {
        let how = match context.prng.below(4) {
            0 => Variant::Chosen,
            1 => Variant::Forged,
            2 => Variant::Few,
            _ => Variant::Twice,
        };
        OmitsPrepared { received: SortedMap::new(), how }
    }

    /// Builds the list of view-changes for the false new-view of `view`.
    fn changes(&self, context: &AttackContext, view: View) -> Vec<Change> {
        let Some(received) = self.received.get(&view) else { return Vec::new() };
        let mut changes: Vec<Change> = received.values().cloned().collect();
        changes.arrange_by_key(|change| (change.prepared.len(), change.node));
        let own = |node: NodeId, like: &Change| {
            let bare = Change { node, prepared: Vec::new(), accepted: Vec::new(), ..like.clone() };
            match context.signed(node, Message::ViewChange(bare)) {
                Message::ViewChange(change) => change,
                _ => unreachable!("it was one"),
            }
        };
        let forged: Vec<Change> = changes
            .first()
            .into_iter()
            .flat_map(|like| context.corrupted.iter().map(|n| own(n, like)))
            .collect();
        changes.splice(0..0, forged);
        let strong = context.quorum.exact();
        match self.how {
            Variant::Chosen => changes.truncate(strong),
            Variant::Few => changes.truncate(strong - 1),
            Variant::Forged => {
                changes.truncate(strong);
                for change in changes.iter_mut().filter(|c| !context.corrupted.contains(c.node)) {
                    (change.prepared, change.accepted) = (Vec::new(), Vec::new());
                }
            }
            Variant::Twice => {
                changes.truncate(strong - 1);
                let missing = context.all().find(|node| changes.iter().all(|change| change.node != *node));
                if let (Some(node), Some(first)) = (missing, changes.first().cloned()) {
                    changes.push(Change { node, ..first });
                }
            }
        }
        changes.arrange_by_key(|change| change.node);
        changes
    }
}

impl Strategy for OmitsPrepared {
    fn overhear(
        &mut self,
        context: &mut AttackContext,
        _: NodeId,
        message: &Message,
        out: &mut Vec<Outbound>,
    ) {
        let Message::ViewChange(change) = message else { return };
        let (view, primary) = (change.view, context.primary_of(change.view));
        let received = self.received.entry(view).or_default();
        let is_news = received.insert(change.node, change.clone()).is_none();
        let enough = context.quorum.exact() <= received.len() + context.corrupted.len();
        while VIEWS_MAX < self.received.len() {
            self.received.pop_first();
        }
        if is_news && enough && context.corrupted.contains(primary) {
            let changes = self.changes(context, view);
            let new_view =
                NewView { view, changes, signature: Signature::NONE, cosignature: Default::default() };
            let forged = context.signed(primary, Message::NewView(new_view.into()));
            out.extend(context.correct().map(|to| outbound(primary, to, forged.clone())));
        }
    }
}
