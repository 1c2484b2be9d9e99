//! [`Repair`]: fetches the writes that a peer (the *source*) has and this eventually consistent replica lacks. One request is open at a time, and the source keeps no state.
//!
//! 1. Descend both Merkle trees, a level per request, to the leaves that differ.
//! 2. Fetch the missing versions in those leaves. The store stages them.
//! 3. The source has accepted writes meanwhile. Fetch the leaves that have changed since the previous round
//!    began, until one request gets a whole round. The staged versions then add up to one state of the
//!    source, and the store merges them in one entry. So readers never see a write without the writes that it
//!    depends on.
//!
//! The rounds shrink only if a request fetches more than the source writes per round trip. So in step 3 each
//! request allows twice as many answers as the previous one.

use super::Eventual;
use super::former::Late;
use crate::Outbox;
use quorate_core::base::{Instant, NodeId, Slot};
use quorate_core::wire::crdt::{
    ChangeRequest, Changes, Message, Nodes, Packet, RequestId, Scope, VersionVector,
};
use std::time::Duration;

/// The wait for the first answer to a request. It doubles with each attempt.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 4;

pub(super) struct Repair {
    source: NodeId,
    /// The offer that is being fetched, if the source is a replica that has been removed.
    late: Option<Late>,
    step: Step,
    /// The slot of the last logged answer. The store must apply it before the repair continues.
    logged: Slot,
    /// The source's vector when the current round began.
    round_start: Option<VersionVector>,
    /// The writes that earlier rounds have covered.
    covered: VersionVector,
    /// The scope of the current round, once the descent has ended.
    scope: Option<Scope>,
    /// Whether the store has staged changes of this repair, which it must discard if the repair is abandoned.
    has_staged: bool,
    /// The number of answers that the current request allows.
    window: u64,
    /// The first bytes of the current request's cursor, which are the hash of a key. If they are the same in
    /// two requests, the repair is stuck at that key.
    position: Option<[u8; 8]>,
}

/// What a repair does next. In `AwaitSource`, `request` was sent `attempts` times, and is repeated at
/// `until`. In `Merge`, the last answer is logged, and the repair ends when the store has applied it.
enum Step {
    /// Ask for the children of these nodes.
    Descend(Nodes),
    /// Ask for changes from this cursor on.
    Fetch(Vec<u8>),
    AwaitSource {
        request: Packet,
        attempts: u32,
        until: Instant,
    },
    /// Up to `left` more answers follow, from `cursor` on.
    AwaitMore {
        id: RequestId,
        cursor: Vec<u8>,
        left: u64,
        until: Instant,
    },
    /// The store compares hashes.
    AwaitStore,
    Merge,
}

impl Eventual {
    /// Begins a repair from `source`. `late` is set if the source is a removed replica that hands over its
    /// writes.
    pub(super) fn begin_repair(&mut self, source: NodeId, late: Option<Late>) {
        // Writes that were offered but not accepted count as known, so that the source does not send them.
        let refused = |late: &Late| late.offered.iter().filter(|dot| !late.accepted.contains(*dot)).collect();
        self.repair = Some(Box::new(Repair {
            source,
            covered: late.as_ref().map(refused).unwrap_or_default(),
            late,
            step: Step::Descend(Nodes { depth: 0, numbers: vec![0] }),
            logged: Slot::ZERO,
            round_start: None,
            scope: None,
            has_staged: false,
            window: 1,
            position: None,
        }));
    }

    /// Whether a repair is fetching the writes that the removed replica `node` hands over.
    pub(super) fn is_taking_over_from(&self, node: NodeId) -> bool {
        self.repair.as_ref().is_some_and(|repair| repair.source == node && repair.late.is_some())
    }

    /// Sends the next request, or ends the repair.
    pub(super) fn continue_repair(&mut self, now: Instant, out: &mut Outbox) {
        let Some(repair) = self.repair.as_mut().filter(|repair| self.log.is_applied(repair.logged)) else {
            return;
        };
        let id = RequestId { node: self.me, number: self.request.wrapping_add(1) };
        let request = match (&repair.step, &repair.scope) {
            (Step::Descend(nodes), _) => Message::HashRequest(id, nodes.clone()).packet(),
            (Step::Fetch(cursor), Some(scope)) => {
                let (mut known, is_first) = (repair.covered.clone(), !repair.has_staged);
                known.merge(self.delivery.vector());
                // A large value that keeps changing can fill every first answer, so that the cursor never passes it.
                let position = cursor.first_chunk().copied();
                let is_stuck =
                    std::mem::replace(&mut repair.position, position) == position && position.is_some();
                // Below feature level 4 the source may send only one answer. A removed replica needs no
                // larger window, because it accepts no writes, and its relay holds only one packet.
                let may_grow = self.report.is_some() && repair.late.is_none();
                let grows = (is_stuck || matches!(scope, Scope::Since(_))) && may_grow;
                repair.window = if grows { ChangeRequest::ANSWERS_MAX.min(2 * repair.window) } else { 1 };
                let (bytes_max, scope) =
                    ((repair.window - 1) << 32 | self.answer_bytes_max as u64, scope.clone());
                Message::ChangeRequest(ChangeRequest { id, is_first, bytes_max, known, scope, cursor })
                    .packet()
            }
            (Step::Merge, _) => {
                self.repair = None;
                return;
            }
            _ => return,
        };
        self.request = id.number;
        repair.step =
            Step::AwaitSource { request: request.clone(), attempts: 1, until: now.after(ANSWER_WITHIN) };
        let source = repair.source;
        self.send_or_relay(source, request, out);
    }

    /// Repeats a request that has no answer, or gives the repair up.
    pub(super) fn retry_repair(&mut self, now: Instant, out: &mut Outbox) {
        let Some(repair) = &mut self.repair else { return };
        if let Step::AwaitMore { cursor, until, .. } = &mut repair.step
            && *until <= now
        {
            // The link's queue may have overflowed.
            (repair.step, repair.window) = (Step::Fetch(std::mem::take(cursor)), 1);
        }
        let Step::AwaitSource { request, attempts, until } = &mut repair.step else { return };
        let source = repair.source;
        let is_cut_off = !self.peers.is_linked(source) && repair.late.is_none();
        if is_cut_off || (*until <= now && ATTEMPTS_MAX <= *attempts) {
            self.peers.postpone_source(now, source);
            self.abandon_repair_from(source, out);
        } else if *until <= now {
            *until = now.after(ANSWER_WITHIN * (1 << *attempts));
            *attempts += 1;
            let request = request.clone();
            self.send_or_relay(source, request, out);
        }
    }

    pub(super) fn abandon_repair_from(&mut self, source: NodeId, out: &mut Outbox) {
        if self.repair.take_if(|repair| repair.source == source).is_some_and(|repair| repair.has_staged) {
            self.reset_store(out);
        }
    }

    /// Logs the source's answer to the open request, for the store to compare or stage, and chooses the next
    /// step.
    pub(super) fn receive_answer(
        &mut self,
        now: Instant,
        from: NodeId,
        answer: Message<'_>,
        packet: &Packet,
        out: &mut Outbox,
    ) {
        let Some(repair) = self.repair.as_mut().filter(|repair| repair.source == from) else { return };
        let (open, left) = match repair.step {
            Step::AwaitSource { .. } => {
                (RequestId { node: self.me, number: self.request }, repair.window - 1)
            }
            Step::AwaitMore { id, left, .. } => (id, left - 1),
            _ => return,
        };
        let logged = match (&answer, &repair.late) {
            (Message::Changes(changes), Some(late)) if changes.vector == late.offered => {
                Message::Changes(Changes { is_late: true, vector: late.accepted.clone(), ..changes.clone() })
                    .packet()
            }
            // The source has restarted and taken more writes, or is a new replica.
            (Message::Changes(_), Some(_)) => return self.abandon_repair_from(from, out),
            _ => packet.clone(),
        };
        repair.step = match answer {
            Message::Hashes { id, vector, .. } if id == open && repair.scope.is_none() => {
                repair.round_start.get_or_insert(vector);
                Step::AwaitStore
            }
            Message::Changes(changes) if changes.id == open && repair.scope.is_some() => {
                repair.has_staged = true;
                let (id, cursor) = (changes.next_id(), changes.cursor.to_vec());
                let start = repair.round_start.take().unwrap_or(changes.vector);
                if changes.cursor.is_empty() {
                    (repair.scope, repair.covered) = (Some(Scope::Since(start.total())), start);
                } else {
                    repair.round_start = Some(start);
                }
                if changes.is_last {
                    Step::Merge
                } else if left == 0 || cursor.is_empty() {
                    Step::Fetch(cursor)
                } else {
                    Step::AwaitMore { id, cursor, left, until: now.after(ANSWER_WITHIN) }
                }
            }
            _ => return,
        };
        repair.logged = self.log.append_packet(logged, out);
    }

    /// Handles the store's list of differing tree nodes: descends into them, or fetches their changes if they
    /// are leaves.
    pub(super) fn receive_differences(&mut self, id: RequestId, nodes: Nodes, are_leaves: bool) {
        let Some(repair) = self.repair.as_mut().filter(|_| id.number == self.request) else { return };
        if are_leaves || nodes.numbers.is_empty() {
            (repair.scope, repair.step) = (Some(Scope::Leaves(nodes)), Step::Fetch(Vec::new()));
        } else {
            repair.step = Step::Descend(nodes);
        }
    }
}
