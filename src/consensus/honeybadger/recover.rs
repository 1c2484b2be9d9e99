//! [`Replay`]: rebuilds a HoneyBadgerBFT replica from its log. It keeps no entry's body, because the log may be larger than memory.

use super::checkpoint::{self, Checkpointer};
use super::epochs::Epochs;
use super::ledger::Ledger;
use super::options::{Options, WINDOW};
use super::{HoneyBadger, Message};
use crate::registry::Settings;
use crate::{RecoveryError, Startup};
use quorate_core::base::{Prng, Slot, SortedMap, Stamp};
use quorate_core::wire::Record;
use quorate_core::wire::honeybadger::{Note, ends_epoch};

/// The state that is built up while a group's records are replayed.
#[derive(Default)]
pub(crate) struct Replay {
    checkpoints: checkpoint::Replay,
    epochs: Epochs,
    /// The timestamp and the epoch of each entry, and whether it ends the epoch.
    entries: SortedMap<Slot, (Stamp, u64, bool)>,
}

impl Replay {
    pub(super) fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
        self.checkpoints.record(&record);
        let note = match record {
            Record::HoneyBadger { note, .. } => note,
            Record::Compaction { slot, .. } => {
                self.entries = self.entries.split_off(&slot.next());
                return Ok(());
            }
            _ => return Err(RecoveryError::OtherProtocol),
        };
        match note {
            Note::Proposed { epoch, .. } | Note::Sent { epoch, .. } if epoch < self.epochs.retired => (),
            Note::Proposed { epoch, proposal, .. } => self.epochs.restore_proposal(epoch, proposal),
            Note::Sent { epoch, payload, .. } => {
                let message = Message::decode(&payload).ok_or(RecoveryError::OtherProtocol)?;
                self.epochs.restore_step(epoch, &message, payload);
            }
            Note::Retired { epoch, .. } => self.epochs.retire_below(epoch),
            Note::Decided { entry } => {
                self.entries.insert(entry.slot, (entry.stamp, entry.term.0, ends_epoch(&entry)));
                self.epochs.retire_below(entry.term.0.saturating_sub(WINDOW));
            }
            Note::Checkpointing { .. } => (),
        }
        Ok(())
    }

    pub(super) fn restore(
        self,
        settings: &Settings,
        mut startup: Startup,
    ) -> Result<HoneyBadger, RecoveryError> {
        let Replay { checkpoints, epochs, entries } = self;
        let Startup { cluster, group, me, boot, now, .. } = startup;
        let (sessions, random) =
            (std::mem::take(&mut startup.snapshot_sessions), Prng::from_seed((startup.seed)()));
        let checkpointer = Checkpointer::restore(checkpoints, settings, startup)?;
        let mut snapshot = checkpointer.position();
        // A snapshot at the last slot of a membership names the next membership, but the old members may
        // still need this replica's messages to get there.
        if let Some((_, epoch, _)) = entries.get(&snapshot.slot).filter(|_| checkpointer.is_fenced()) {
            snapshot.next_epoch = epoch + 1;
        }
        let later = || entries.range(snapshot.slot.next()..);
        if let Some((expected, (&found, _))) =
            (snapshot.slot.0 + 1..).zip(later()).find(|(at, one)| *at != one.0.0)
        {
            return Err(RecoveryError::Entries { expected: Slot(expected), found });
        }
        let logged = later().map(|(&slot, &(timestamp, epoch, is_last))| (slot, timestamp, epoch, is_last));
        let mut replica = HoneyBadger {
            options: Options::from_settings(settings),
            cluster,
            group,
            me,
            boot,
            membership: checkpointer.membership().epoch,
            setup: None,
            checkpointer,
            queue: Default::default(),
            epochs,
            ledger: Ledger::recover(snapshot, logged),
            peers: Default::default(),
            catch_up: Default::default(),
            reads: Default::default(),
            evidence: Default::default(),
            tasks: Default::default(),
            checks: Vec::new(),
            clock: (snapshot.stamp, now),
            random,
            last_job: Default::default(),
        };
        replica.enter_membership();
        replica.recall_sessions(sessions);
        replica.retire();
        // The first `settle` is due at once, even if no input comes.
        replica.peers.retry_at = Some(now);
        Ok(replica)
    }
}
