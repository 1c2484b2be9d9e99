//! Decides when the entries below the floor leave the log.

use super::Checkpointer;
use crate::base::{Instant, NodeId, Slot, SortedMap, Stamp};
use crate::protocol::bft::{self, trail::Trail};
use crate::protocol::{Outbox, Room};
use crate::wire::Record;
use std::time::Duration;

const SLOTS_MAX: u64 = 16 * bft::SNAPSHOT_EVERY;
/// A lagging peer repeats its request for entries at least every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Default)]
pub(super) struct Retention {
    pub trail: Trail,
    /// The last slot of each peer that is catching up, and when it asked for more.
    lagging: SortedMap<NodeId, (Slot, Instant)>,
    /// Nothing is kept up to this slot, because the log may have a gap there or a membership has ended.
    pub useless: Slot,
    room: Room,
}

impl Checkpointer {
    /// A member has asked for the entries from `next` on.
    pub fn retain_for(&mut self, now: Instant, peer: NodeId, next: Slot) {
        self.retention.lagging.insert(peer, (Slot(next.0.saturating_sub(1)), now));
    }

    pub fn set_room(&mut self, room: Room) {
        self.retention.room = room;
    }

    pub(super) fn forget_silent_peers(&mut self, now: Instant) {
        self.retention.lagging.retain(|_, (_, asked)| now.since(*asked) < SILENCE_MAX);
    }

    pub(super) fn compact(&mut self, out: &mut Outbox) {
        let Retention { trail, lagging, useless, room } = &mut self.retention;
        let may_keep = *room == Room::Enough && *useless == Slot::ZERO;
        let needed = lagging.values().map(|(slot, _)| *slot).min().filter(|_| may_keep);
        if let Some((slot, term)) = trail.release(needed, (SLOTS_MAX / self.options.snapshot_every) as usize)
        {
            if *useless <= slot {
                *useless = Slot::ZERO;
            }
            out.append(Record::Floor { group: self.group, slot, term, stamp: Stamp::ZERO, reset: false });
        }
    }
}
