//! [`Uses`]: in a class that is used as a cache, chooses the reads that the log records, so that all replicas learn which keys are in use.
//!
//! Such a read goes through the log itself. A read that may be stale must not wait for a quorum, so a `TOUCH`
//! goes in its place.

use super::SessionContext;
use super::groups::Handle;
use crate::batching::gather::Cost;
use crate::batching::reply_size::SMALL_BYTES;
use crate::outcome::Kind as BatchKind;
use crate::replies::plan::Purpose;
use quorate_core::base::Instant;
use quorate_resp::Op;
use quorate_resp::coordination::locks;

/// A key is reported once in each period.
const PERIOD_NANOSECONDS: u64 = 1_000_000_000;
/// The size of the table in `Uses`.
const CELLS: usize = 1 << 18;

/// A table of recent reports, indexed by the hash of a key (see `cell`). Empty until the first report.
#[derive(Default)]
pub(super) struct Uses(Vec<u32>);

/// A key's index in the table, and the value that marks it as reported in the current period. The periods of
/// keys begin at different times.
fn cell(now: Instant, key: &[u8]) -> (usize, u32) {
    let hash = locks::of_key(key, false) >> 1;
    (
        hash as usize % CELLS,
        ((hash >> 31) ^ ((now.0 + hash % PERIOD_NANOSECONDS) / PERIOD_NANOSECONDS)) as u32,
    )
}

impl Uses {
    /// Whether a read has a key that was not reported in this period.
    #[inline(never)]
    pub fn is_due<'a>(&self, now: Instant, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        !op.key_access().is_empty()
            && op.keys(args).map(|key| cell(now, key)).any(|(at, value)| self.0.get(at) != Some(&value))
    }

    fn note<'a>(&mut self, now: Instant, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) {
        self.0.resize(CELLS, 0);
        op.keys(args).map(|key| cell(now, key)).for_each(|(at, value)| self.0[at] = value);
    }
}

impl SessionContext {
    /// Reports the keys of a read for which `is_due` holds. Call it just before the read is added to the
    /// batch of `kind`. If the keys cannot be reported now, the next read is due too.
    #[inline(never)]
    pub(super) fn report_use<'a>(
        &mut self,
        handle: Handle,
        kind: BatchKind,
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        if kind == BatchKind::Write || self.touch(handle, &Vec::from_iter(op.keys(args.clone()))) {
            self.uses.note(self.now, op, args);
        }
    }

    /// Submits a `TOUCH` of the keys. Returns false if there is no space or no leader.
    fn touch(&mut self, handle: Handle, keys: &[&[u8]]) -> bool {
        // Leave the space that `has_space` has promised to the read itself. Also, reports that cannot commit
        // must not crowd out commands.
        let has_space = self.plans.len() + 5 <= self.plans_space
            && self.requests.len() + 5 <= self.request_space
            && self.groups.pending_bytes() < self.options.pending_bytes_max / 4;
        let cost = Cost { growth: 0, reply: SMALL_BYTES };
        has_space
            && self.groups[handle].view.leader.get() != 0
            && self.send_internal(handle, BatchKind::Write, Purpose::Use, cost, keys).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::replies::plan::Plan;
    use crate::session::groups::FIRST;
    use crate::session::tests::Client;
    use quorate_core::wire::hop::Demand;
    use quorate_resp::Op;
    use quorate_resp::batch::Reader;

    /// The commands that reach the log, with their keys, and whether a reply waits for them.
    fn logged(mode: &str, leader: u64) -> (Vec<(Op, Vec<u8>)>, bool) {
        let mut client = Client::new();
        client.context.view.facts.leader.set(leader);
        client.context.groups[FIRST].samples_reads = true;
        client.run(format!("CLIENT READMODE {mode}\r\n").as_bytes());
        client.run(b"HGET a field\r\nHGET a field\r\nMGET b c\r\n");
        client.leave();
        let mut commands = Vec::new();
        for request in &client.requests {
            if let Demand::Write { body, .. } = request {
                commands
                    .extend(Reader::new(body.bytes()).map(|it| (it.op, Vec::from_iter(it.keys()).concat())));
            }
        }
        (commands, client.plans.iter().any(|plan| matches!(plan, Plan::Write(_))))
    }

    #[test]
    fn a_stale_read_reports_its_keys_once_and_does_not_wait_for_that() {
        for mode in ["LOCAL", "BOUNDED 500"] {
            assert_eq!(
                logged(mode, 1),
                (vec![(Op::Touch, b"a".to_vec()), (Op::Touch, b"bc".to_vec())], false)
            );
            assert_eq!(logged(mode, 0), (Vec::new(), false));
        }
        let (commands, waits) = logged("LINEARIZABLE", 1);
        assert_eq!((&commands[0], waits), (&(Op::Hget, b"a".to_vec()), true));
    }
}
