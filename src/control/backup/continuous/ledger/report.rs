//! The reports in which the nodes exchange their backup progress. The file `backup.progress` holds one too.
//!
//! ```text
//! report   since u64 · gaps u8 · (from u64 · to u64)... · (group u32 · rank u8 · applied u64 · `Progress::fields`)...
//!          · END · sent u64 · begun u64 · is leaving u8 · (`Progress::more_fields`)... · (node u8 · first u64 · last u64 · count u64)...
//! ```
//!
//! `since` is the start of the backup, and `begun` that of the sender's ledger. The gaps are time spans that
//! cannot be restored. `rank` is the sender's fitness to ship the group, with the bit `SIGNED`. The last list has *stretches*, runs
//! of log objects from one node. Everything from `END` on is optional, because release 0.3.0 did not write
//! it.

use super::{GAPS_MAX, Group, LastReport, Ledger, Peer, Progress, Stretch, add_gap};
use bytes::{Buf, BufMut};
use quorate_core::base::NodeId;

const END: [u8; 13] = [0xff; 13];
/// Set from feature level 6 on, if the newest checkpoint is signed.
const SIGNED: u8 = 0x80;
const ROWS_PER_REPORT: usize = 110;
/// A report has this many of the sender's newest stretches, and as many of all stretches in rotation.
const STRETCHES_PER_REPORT: usize = 6;
const _: () = assert!(
    9 + 16 * GAPS_MAX + END.len() + 17 + (13 + 16 * 8) * ROWS_PER_REPORT + 25 * 2 * STRETCHES_PER_REPORT
        <= 16 << 10,
    "a report fits into a message"
);

struct Row {
    group: u32,
    rank: u8,
    applied: u64,
    progress: Progress,
}

/// Reads a number. The limit keeps sums of a peer's numbers from overflowing.
fn number(bytes: &mut &[u8]) -> Option<u64> {
    bytes.try_get_u64_le().ok().filter(|number| *number < 1 << 62)
}

fn fill<const N: usize>(fields: [&mut u64; N], bytes: &mut &[u8]) -> Option<()> {
    fields.into_iter().try_for_each(|field| number(bytes).map(|it| *field = it))
}

fn take_rows(bytes: &mut &[u8]) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    while !bytes.is_empty() && !bytes.starts_with(&END) {
        let (group, rank, applied) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u8().ok()?, number(bytes)?);
        let mut progress = Progress { is_checkpoint_signed: rank & SIGNED != 0, ..Progress::default() };
        fill(progress.fields(), bytes)?;
        progress.covered_slot = if progress.is_continuous() { progress.slot } else { 0 };
        rows.push(Row { group, rank: rank & !SIGNED, applied, progress });
    }
    Some(rows)
}

impl Ledger {
    /// Builds at most `count` reports, continuing with the groups after those of the previous call.
    pub fn reports(&mut self, now: u64, count: usize) -> Vec<Vec<u8>> {
        let stretches = self.stretches.next_reported(self.me, STRETCHES_PER_REPORT);
        let hosted = self.in_turn(self.report_turn).filter(|(_, group)| group.facts.replica.is_some());
        let hosted = Vec::from_iter(hosted.take(count * ROWS_PER_REPORT));
        let mut reports =
            Vec::from_iter(hosted.chunks(ROWS_PER_REPORT).map(|some| self.report(now, some, &stretches)));
        reports.extend(hosted.is_empty().then(|| self.report(now, &[], &stretches)));
        self.report_turn = hosted.last().map_or(0, |(id, _)| **id);
        reports
    }

    /// One report of everything, to be read by `hear` after a restart.
    pub fn save(&self, now: u64) -> Vec<u8> {
        self.report(now, &Vec::from_iter(&self.groups), &self.stretches.all())
    }

    fn report(&self, now: u64, groups: &[(&u32, &Group)], stretches: &[Stretch]) -> Vec<u8> {
        let mut out = self.plan.since_ms.to_le_bytes().to_vec();
        out.push(self.gaps.len() as u8);
        self.gaps.iter().flatten().for_each(|time| out.put_u64_le(*time));
        for (id, group) in groups {
            out.put_u32_le(**id);
            let rank = if self.leaving_ms.is_some() { 0 } else { self.rank(group, now) };
            out.push(rank | if group.progress.is_checkpoint_signed { SIGNED } else { 0 });
            out.put_u64_le(group.facts.replica.as_ref().map_or(0, super::Replica::last));
            { group.progress }.fields().into_iter().for_each(|field| out.put_u64_le(*field));
        }
        out.extend(END);
        [now, self.begun_ms].into_iter().for_each(|time| out.put_u64_le(time));
        out.push(self.leaving_ms.is_some().into());
        for (_, group) in groups {
            { group.progress }.more_fields().into_iter().for_each(|field| out.put_u64_le(*field));
        }
        for Stretch { node, first_ms, last_ms, count } in stretches {
            out.push(*node);
            [first_ms, last_ms, count].into_iter().for_each(|field| out.put_u64_le(*field));
        }
        out
    }

    /// Processes a report up to its first invalid part.
    pub fn hear(&mut self, now: u64, from: NodeId, mut bytes: &[u8]) -> Option<()> {
        let bytes = &mut bytes;
        number(bytes).filter(|since| *since == self.plan.since_ms)?;
        for _ in 0..bytes.try_get_u8().ok()? {
            add_gap(&mut self.gaps, [number(bytes)?, number(bytes)?]);
        }
        let (mut rows, mut sent_ms, mut heard) =
            (take_rows(bytes)?, 0, LastReport { at_ms: now, ..LastReport::default() });
        if bytes.split_off(..END.len()).is_some() {
            fill([&mut sent_ms, &mut heard.begun_ms], bytes)?;
            heard.is_leaving = bytes.try_get_u8().ok()? != 0;
            rows.iter_mut().try_for_each(|row| fill(row.progress.more_fields(), bytes))?;
        }
        if from != self.me && self.heard.insert(from, heard).is_some_and(|it| it.begun_ms != heard.begun_ms) {
            self.groups.values_mut().for_each(|group| _ = group.peers.remove(&from));
        }
        for Row { group, rank, applied, progress } in rows {
            let Some(group) = self.groups.get_mut(&group) else { continue };
            // A former member may have shipped its last entries.
            group.progress.merge(progress);
            if from != self.me && group.facts.members.contains(from) {
                let since_ms = group.peers.get(&from).map_or(now, |peer| peer.since_ms);
                group.peers.insert(from, Peer { rank, applied, sent_ms: sent_ms.min(now), since_ms });
            }
        }
        while let Ok(node) = bytes.try_get_u8() {
            let mut stretch = Stretch { node, ..Stretch::default() };
            fill([&mut stretch.first_ms, &mut stretch.last_ms, &mut stretch.count], bytes)?;
            self.stretches.merge(stretch);
        }
        // The restorable time that this node claimed before its restart still holds while it replays its log.
        if from == self.me {
            self.claimed_ms = self.restorable_until(now);
        }
        Some(())
    }
}
