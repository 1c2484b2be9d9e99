//! Moves the output of a *turn*, one pass of the replica agent, to the rings of the other agents. A *keep* is
//! a request to the snapshot manager.

// A full ring gives the value back, and boxing it would allocate.
#![allow(clippy::result_large_err)]

use super::{PROBE, ReplicaAgent};
use quorate_catalog::clients::sender_of;
use quorate_consensus::{Fault, FaultKind};
use quorate_core::base::GroupId;
use quorate_core::limits::is_client;
use quorate_core::wire::Message;
use quorate_core::wire::grouped::drain_selected;
use quorate_core::wire::hop::{Answer, Decided, Keep, LogFetch, Outgoing, RecordKind, Stored};
use std::collections::VecDeque;

/// The messages per hosted group that may wait for space in the ring. When a node fails, all its groups send at once.
const OUTGOING_PER_GROUP: usize = 8;

/// The most values that may wait for a store on another thread, or for the front end on that thread, before
/// the replica blocks too. While any wait, it takes no batches from its own clients. Cores keep far fewer
/// entries unapplied.
const BEHIND_STORE_MAX: usize = 64 << 10;

/// The values that found their ring full.
#[derive(Default)]
pub(super) struct Waiting {
    records: VecDeque<Stored>,
    decided: VecDeque<Decided>,
    answers: VecDeque<(GroupId, Answer)>,
    fetches: VecDeque<LogFetch>,
    pub keeps: VecDeque<(GroupId, Keep)>,
    pub outgoing: VecDeque<Outgoing>,
}

impl Waiting {
    pub fn behind_store(&self) -> usize {
        self.decided.len() + self.answers.len()
    }
}

impl ReplicaAgent {
    /// Pushes the turn's effects to the rings. Values that must not be lost wait if their ring is full.
    pub(super) fn hand_over(&mut self) {
        if !self.effects.faults.is_empty() {
            self.relay_divergence();
        }
        // Count the reads that have fallen back to a stale answer before the store can answer them, so that
        // `CLIENT STALENESS` sees the count.
        while let Some(group) = self.shard.read_policy.degraded.pop_first() {
            self.progress.get(&group).into_iter().for_each(|progress| _ = progress.status.degraded.add(1));
        }
        let ReplicaAgent { effects, waiting, ports, selections, probes, shard, .. } = self;
        let records = effects.records.drain(..).map(|(ticket, record)| {
            let mut stored = record.store(ticket);
            // The log keeps each era (protocol) of a group under its own id. A drop record already has that
            // id.
            if stored.kind != RecordKind::Drop {
                stored.group = shard.log_id(stored.group);
            }
            stored
        });
        let records = records.inspect(|stored| self.probing.sensor.count_logged(stored.body.len()));
        pass(records, &mut waiting.records, |record| ports.records.push(record));
        self.counts.decided += effects.decided.len() as u64;
        let is_store_behind = shard.pauses.is_store_apart && !waiting.decided.is_empty();
        let decided = effects.decided.drain(..).filter(|d| match d {
            // These can be dropped, because native clients retry.
            Decided::Ask { .. } | Decided::Again { .. } => !is_store_behind,
            Decided::Read { id, slot, .. } if PROBE < *id => {
                probes.iter_mut().filter(|p| p.0 == *id).for_each(|p| p.1 = Some(*slot));
                false
            }
            _ => true,
        });
        if shard.pauses.is_imminent {
            // Applying these entries will block the thread for long. The store gets them in the next turn,
            // after the messages have been sent.
            waiting.decided.extend(decided);
        } else {
            pass(decided, &mut waiting.decided, |decided| ports.decided.push(decided));
        }
        let answers = drain_selected(&mut effects.answers).filter(|(_, answer)| match answer {
            Answer::ReadFailed { id, .. } if PROBE < *id => {
                // Dropping a probe tells its caller that it failed.
                probes.retain(|p| p.0 != *id);
                false
            }
            _ => true,
        });
        pass(answers, &mut waiting.answers, |(group, answer)| {
            selections.answers.push(&mut ports.answers, group, answer).map_err(|answer| (group, answer))
        });
        if !effects.fetches.is_empty() {
            let fetches =
                effects.fetches.drain(..).map(|fetch| LogFetch { group: shard.log_id(fetch.group), ..fetch });
            pass(fetches, &mut waiting.fetches, |fetch| ports.fetches.push(fetch));
        }
        if !effects.keeps.is_empty() {
            self.hand_over_keeps();
        }
        self.send();
        if !self.effects.faults.is_empty() {
            self.note_faults();
        }
        self.answer_probes();
    }

    fn hand_over_keeps(&mut self) {
        let ReplicaAgent { effects, waiting, ports, selections, .. } = self;
        for (group, keep) in drain_selected(&mut effects.keeps) {
            // A slow disk must not stop this replica. The snapshot manager asks for a dropped chunk again once a later one arrives.
            match selections.keeps.push(&mut ports.keeps, group, keep) {
                Err(Keep::PeerChunk { offset, total, body, .. }) if offset + (body.len() as u64) < total => {
                    self.counts.chunks_dropped += 1
                }
                Err(Keep::Range { .. }) => self.counts.chunks_dropped += 1,
                Err(Keep::Report(_)) => self.counts.messages_dropped += 1,
                Err(keep) => waiting.keeps.push_back((group, keep)),
                Ok(()) => {}
            }
        }
        ports.manager_bell.ring();
    }

    fn send(&mut self) {
        self.tag_outgoing();
        self.tap.iter_mut().for_each(|tap| tap.divert(&mut self.effects.outgoing));
        let waiting_max = if self.is_shared() { OUTGOING_PER_GROUP * self.progress.len() } else { 0 };
        let (waiting, ring) = (&mut self.waiting.outgoing, &mut self.ports.outgoing);
        for outgoing in self.effects.outgoing.drain(..) {
            let outgoing = Outgoing { to: sender_of(outgoing.group, outgoing.to), ..outgoing };
            if !matches!(outgoing.message, Message::Forward(_)) {
                self.probing.sensor.count_sent(outgoing.to.0, 1);
            }
            match if waiting.is_empty() { ring.push(outgoing) } else { Err(outgoing) } {
                Ok(()) => (),
                Err(outgoing) if waiting.len() < waiting_max => waiting.push_back(outgoing),
                // Delivery is unreliable by contract: the protocol resends what still matters.
                Err(_) => self.counts.messages_dropped += 1,
            }
        }
    }

    /// Sends waiting messages, and returns how many. Entries that were held back count as one, so that the
    /// store's thread is woken.
    pub(super) fn flush_outgoing(&mut self) -> usize {
        let before = self.waiting.outgoing.len();
        pass(std::iter::empty(), &mut self.waiting.outgoing, |outgoing| self.ports.outgoing.push(outgoing));
        if 0 < before && self.waiting.outgoing.is_empty() {
            self.waiting.outgoing.shrink_to_fit();
        }
        before - self.waiting.outgoing.len() + usize::from(std::mem::take(&mut self.shard.pauses.is_imminent))
    }

    fn note_faults(&mut self) {
        let is_shared = self.is_shared();
        for fault in self.effects.faults.drain(..) {
            let fault = Fault { peer: sender_of(fault.group, fault.peer), ..fault };
            match (&fault.kind, self.observed.peers.iter().find(|(peer, _)| *peer == fault.peer)) {
                // Block the peer only in this group, because the other groups still need the link.
                (FaultKind::Floods { until }, _) if is_shared && !is_client(fault.peer) => {
                    self.blocked_peers.insert((fault.group, fault.peer), *until);
                }
                (FaultKind::Floods { until }, Some((_, counters))) => counters.blocked_until.set(until.0),
                _ => (),
            }
            self.probing.count_fault(fault.peer, &fault.kind);
            count_fault(&mut self.faults, fault);
        }
    }

    /// Retries the waiting values, and returns whether a ring that must lose nothing is still full.
    pub(super) fn is_blocked(&mut self) -> bool {
        let ReplicaAgent { waiting, ports, selections, .. } = self;
        pass(std::iter::empty(), &mut waiting.records, |record| ports.records.push(record));
        pass(std::iter::empty(), &mut waiting.decided, |decided| ports.decided.push(decided));
        pass(std::iter::empty(), &mut waiting.answers, |(group, answer)| {
            selections.answers.push(&mut ports.answers, group, answer).map_err(|answer| (group, answer))
        });
        pass(std::iter::empty(), &mut waiting.fetches, |fetch| ports.fetches.push(fetch));
        pass(std::iter::empty(), &mut waiting.keeps, |(group, keep)| {
            selections.keeps.push(&mut ports.keeps, group, keep).map_err(|keep| (group, keep))
        });
        let behind_max = if self.shard.pauses.is_store_apart { BEHIND_STORE_MAX } else { 0 };
        !waiting.records.is_empty() || !waiting.fetches.is_empty() || behind_max < waiting.behind_store()
    }
}

/// Pushes the waiting values and then `more`, in order. Those that do not fit wait.
#[inline]
fn pass<T>(
    more: impl Iterator<Item = T>,
    waiting: &mut VecDeque<T>,
    mut push: impl FnMut(T) -> Result<(), T>,
) {
    while let Some(value) = waiting.pop_front() {
        if let Err(value) = push(value) {
            waiting.push_front(value);
            break;
        }
    }
    for value in more {
        if !waiting.is_empty() {
            waiting.push_back(value);
        } else if let Err(value) = push(value) {
            waiting.push_back(value);
        }
    }
}

fn count_fault(faults: &mut Vec<(Fault, u64)>, fault: Fault) {
    let same = |known: &Fault| {
        known.peer == fault.peer && std::mem::discriminant(&known.kind) == std::mem::discriminant(&fault.kind)
    };
    match faults.iter_mut().find(|(known, _)| same(known)) {
        // Keep only the newest fault of each peer and kind, so the list stays small.
        Some((known, count)) => (*known, *count) = (fault, *count + 1),
        None => faults.push((fault, 1)),
    }
}
