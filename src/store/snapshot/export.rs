//! Exports a keyspace for a backup: a plain full snapshot that is written in steps, independently of the regular snapshots.

use crate::routing::Routing;
use crate::table::Table;
use crate::table::format::{self, Header};
use crate::table::saving::{Content, Saving};
use bytes::Bytes;
use quorate_core::machine::Sessions;
use quorate_core::machine::sessions::SectionLengths;
use quorate_core::wire::hop::SnapshotId;

/// The result of one step of an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExportStep {
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// The step made progress, but no chunk is ready.
    Pending,
    /// All chunks were taken.
    Done,
    /// No export is in progress: it has ended, a restored snapshot has replaced the state, or a value cannot be read.
    Abandoned,
}

pub(crate) fn header(table: &Table, id: SnapshotId, sessions: &Sessions) -> Header {
    let SectionLengths { lanes, replies, members } = sessions.section_lengths();
    Header { id, bits: table.bits(), key_check: table.key_check(), lanes, replies, members }
}

pub(crate) fn begin(table: &mut Table, id: SnapshotId, sessions: &Sessions, routing: &Routing) {
    let preamble = format::preamble(&header(table, id, sessions), sessions, table.watches(), routing, false);
    table.replace_export(Some(Saving::new(&preamble, table, Content::Whole)));
}

pub(crate) fn step(table: &mut Table, budget: usize) -> ExportStep {
    let Some((export, is_complete)) = table.export_step(budget) else { return ExportStep::Abandoned };
    match export.next_chunk() {
        Some(chunk) => ExportStep::Chunk(chunk),
        None if is_complete => ExportStep::Done,
        None if export.read_ahead.failure.is_some() => ExportStep::Abandoned,
        None => ExportStep::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::ranges::Indexing;
    use crate::tests::support::keyspace;
    use crate::{HashKey, Options, Store};
    use quorate_core::base::{Body, GROUP_ONE};
    use quorate_core::wire::{Entry, EntryKind};
    use quorate_resp::{Op, batch};

    fn apply(store: &mut Store, op: Op, args: &[&[u8]]) {
        let (mut body, slot) = (Vec::new(), store.applied().next());
        batch::write(&mut body, op, 0, args.iter().copied());
        let (kind, body) = (EntryKind::Batch, Body::new(body.into()));
        store.apply(&Entry { slot, kind, sequence: slot.0, body, ..Entry::default() }, None);
    }

    #[test]
    fn an_export_holds_its_first_state_despite_writes_a_flush_and_a_regular_snapshot() {
        let mut store = Store::new(Options { group: GROUP_ONE, key: HashKey([3; 16]), bucket_bits: 6 });
        (0..200u8).for_each(|key| apply(&mut store, Op::Set, &[&[key], &[key; 2000]]));
        let (digest, sessions, id) = (store.digest(), store.sessions().clone(), store.begin_snapshot());
        keyspace(&mut store).begin_export(id, &sessions);
        let mut indexing = Indexing::begin();
        for turn in 0..=u8::MAX {
            apply(&mut store, Op::Set, &[&[turn], b"changed"]);
            if turn == 10 {
                apply(&mut store, Op::Flushall, &[]);
                store.end_snapshot();
            }
            store.drop_step(usize::MAX);
            if let ExportStep::Chunk(chunk) = keyspace(&mut store).export_step(1) {
                indexing.feed(&chunk).unwrap();
            }
        }
        assert_eq!(keyspace(&mut store).export_step(1), ExportStep::Done);
        assert_eq!(indexing.finish().unwrap().manifest().digest(), digest);
    }
}
