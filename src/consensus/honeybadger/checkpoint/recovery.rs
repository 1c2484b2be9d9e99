//! Restores a [`Checkpointer`] from the log and the newest snapshot.

use super::members::Reconfiguration;
use super::message::{Note, Stable};
use super::stable::Checkpoints;
use super::{Checkpointer, Options, Position};
use crate::bft::Certificates;
use crate::registry::Settings;
use crate::{RecoveryError, Startup};
use quorate_core::base::Slot;
use quorate_core::wire::{Record, honeybadger};

/// What the log says about checkpoints and memberships.
#[derive(Default)]
pub(crate) struct Replay {
    compacted: Slot,
    /// The last two stable checkpoints with their signatures. Two are kept because the snapshot of the newer
    /// one may be damaged.
    proofs: [Option<Stable>; 2],
    certificates: Certificates,
    /// Whether a record could not be decoded.
    is_unreadable: bool,
}

impl Replay {
    /// Replays any record of the group, in the order of writing.
    pub fn record(&mut self, record: &Record) {
        match record {
            Record::Compaction { slot, .. } => self.compacted = self.compacted.max(*slot),
            Record::HoneyBadger { note: honeybadger::Note::Checkpointing { body, .. }, .. } => {
                match Note::decode(body) {
                    Some(Note::Stable(stable)) => self.proofs = [self.proofs[1].take(), Some(stable)],
                    Some(Note::Certificate(certificate)) => self.certificates.keep(certificate),
                    None => self.is_unreadable = true,
                }
            }
            _ => (),
        }
    }
}

impl Checkpointer {
    /// Resumes at the snapshot of `startup`, in the newest membership that the replica has entered.
    pub fn restore(
        replay: Replay,
        settings: &Settings,
        startup: Startup,
    ) -> Result<Checkpointer, RecoveryError> {
        let Startup { cluster, group, me, snapshot, snapshot_members, keys, .. } = startup;
        let Replay { compacted, proofs, mut certificates, is_unreadable } = replay;
        if is_unreadable {
            return Err(RecoveryError::OtherProtocol);
        }
        if snapshot.slot < compacted {
            return Err(RecoveryError::Snapshot { compacted, snapshot: snapshot.slot });
        }
        let initial = startup.certificates.last().expect("it is never empty");
        let logged =
            certificates.iter().last().filter(|last| initial.membership.epoch < last.membership.epoch);
        let entered = logged.unwrap_or(initial).clone();
        let mut members = Reconfiguration::new(me, entered, logged.is_none(), &keys, snapshot_members);
        startup.certificates.into_iter().for_each(|certificate| certificates.keep(certificate));
        members.certificates = certificates;
        let (in_log, slot_of) = (compacted, |stable: &Stable| stable.checkpoint.state.slot);
        let proof = proofs
            .into_iter()
            .flatten()
            .filter(|it| (compacted..=snapshot.slot).contains(&slot_of(it)))
            .max_by_key(slot_of);
        let compacted = proof.as_ref().map_or(compacted, slot_of);
        let mut restored = Checkpointer {
            cluster,
            group,
            me,
            options: Options::new(settings),
            position: Position {
                slot: snapshot.slot,
                stamp: snapshot.stamp,
                next_epoch: snapshot.term.0 + 1,
            },
            epoch_end: snapshot.slot,
            bytes: 0,
            is_snapshot_due: false,
            checkpoints: Checkpoints::new((snapshot.slot, snapshot.term), compacted, proof),
            members,
            transfer: Default::default(),
            retention: Default::default(),
            events: Default::default(),
        };
        if in_log < snapshot.slot {
            restored.retention.useless = snapshot.slot;
        }
        if let Some(proof) = restored.checkpoints.proof.as_ref().filter(|_| in_log < compacted) {
            restored.retention.trail.push(compacted, proof.checkpoint.term);
        }
        restored.ask();
        Ok(restored)
    }
}
