//! Turns what the cores have left in the outbox into the effects of a turn.

use super::{Effects, Shard};
use quorate_consensus::bft::FaultProof;
use quorate_consensus::outbox::Install;
use quorate_consensus::{Fetch, Outbox, ProtocolExt, Send, Target};
use quorate_core::base::{GROUP_ONE, Ticket};
use quorate_core::wire::grouped::append_selected;
use quorate_core::wire::hop::{Keep, LogFetch, Outgoing, SnapshotId};

impl<E: ProtocolExt> Shard<E> {
    pub(super) fn collect_effects(&mut self, effects: &mut Effects) {
        let first = self.last_ticket.0 + 1;
        let records = self.outbox.records.drain(..);
        effects.records.extend((first..).map(Ticket).zip(records));
        self.last_ticket = self.outbox.last_ticket();
        assert_eq!(
            effects.records.last().map_or(self.last_ticket, |(t, _)| *t),
            self.last_ticket,
            "a ticket a record"
        );
        self.gate.admit(&mut self.outbox.sends, &mut self.sendable);
        let me = self.options.me;
        let mut sendable = std::mem::take(&mut self.sendable);
        for Send { group, to, message, .. } in sendable.drain(..) {
            // The message was held in the gate while its group was dropped.
            if group != GROUP_ONE && !self.replicas.contains_key(&group) {
                continue;
            }
            match to {
                Target::One(to) => effects.outgoing.push(Outgoing { to, group, message }),
                Target::Others => {
                    for to in self.members(group).iter().filter(|n| *n != me) {
                        effects.outgoing.push(Outgoing { to, group, message: message.clone() });
                    }
                }
            }
        }
        self.sendable = sendable;
        effects.outgoing.append(&mut self.peer_refusals);
        effects.decided.append(&mut self.native_requests);
        if !self.answers.is_empty() {
            append_selected(&mut effects.answers, self.answers.drain(..));
        }
        let Outbox { faults, ships, fault_proofs, installs, .. } = &self.outbox;
        if !(faults.is_empty() && ships.is_empty() && fault_proofs.is_empty() && installs.is_empty()) {
            self.collect_rare_effects(effects);
        }
    }

    /// Most turns have none of these effects, so this code is kept out of the hot path.
    #[inline(never)]
    fn collect_rare_effects(&mut self, effects: &mut Effects) {
        effects.faults.append(&mut self.outbox.faults);
        for ship in self.outbox.ships.drain(..) {
            let job = ship.job;
            let group = ship.group;
            match ship.fetch {
                Fetch::Entries { from, count, bytes } => {
                    effects.fetches.push(LogFetch { job, group, from, count, bytes });
                }
                Fetch::Ranges { slot, ranges, offset, bytes } => {
                    effects.keeps.push(Keep::FetchRange { job, group, slot, ranges, offset, bytes });
                }
                Fetch::Chunk { slot, offset, bytes } => {
                    effects.keeps.push(Keep::Fetch { job, group, slot, offset, bytes });
                }
            }
        }
        let proof =
            |c: FaultProof| (c.group, Keep::Proof { accused: c.accused, kind: c.kind, proof: c.proof });
        append_selected(&mut effects.keeps, self.outbox.fault_proofs.drain(..).map(proof));
        for install in self.outbox.installs.drain(..) {
            let Install { group, slot, term, stamp, offset, total, body, certified } = install;
            let id = SnapshotId { group, slot, term, stamp };
            effects.keeps.push(match certified {
                Some(certified) => Keep::Range { id, offset, total, body, certified },
                None => Keep::PeerChunk { id, offset, total, body },
            });
        }
    }
}
