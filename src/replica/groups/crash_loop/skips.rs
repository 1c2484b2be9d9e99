//! [`Skips`]: the file `skipped-entries`. Each line has an entry's id, followed by the numbers of its skipped commands, or by nothing if all are skipped.

use super::EntryId;
use crate::error::RunError;
use quorate_core::base::{Body, GroupId, Slot, SortedMap};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::{Entry, crdt};
use quorate_resp::skip::skip;
use quorate_runtime::config::text_file;
use quorate_runtime::tls::replace;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

const FILE: &str = "skipped-entries";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The entries that a node skips. They must be the same on all replicas that apply them.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Skips(SortedMap<EntryId, BTreeSet<usize>>);

impl Skips {
    /// Reads the skips of a data directory.
    pub fn read(data: &Path) -> Result<Skips, RunError> {
        let path = data.join(FILE);
        match text_file::read(&path, FILE_BYTES_MAX).and_then(|text| Skips::parse(&text)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Skips::default()),
            read => read.map_err(crate::error::machine(
                format!("cannot read {}", path.display()),
                "make it readable, or copy it from another node",
            )),
        }
    }

    fn parse(text: &str) -> io::Result<Skips> {
        let row = |line: &str| -> Result<_, String> {
            let mut words = line.split_whitespace();
            let number =
                |word: &str| word.parse().map_err(|_| format!("{word:?} is not the number of a command"));
            Ok((words.next().unwrap_or_default().parse()?, words.map(number).collect::<Result<_, _>>()?))
        };
        let rows = text.lines().filter(|line| !line.trim().is_empty()).map(row);
        rows.collect::<Result<_, _>>().map(Skips).map_err(io::Error::other)
    }

    /// Durably records that these commands of the entry are skipped, or all if none is named. It replaces an earlier choice.
    pub fn record(mut self, data: &Path, id: EntryId, commands: BTreeSet<usize>) -> Result<(), String> {
        self.0.insert(id, commands);
        let line = |(id, commands): (&EntryId, &BTreeSet<usize>)| {
            commands.iter().fold(id.to_string(), |line, number| format!("{line} {number}")) + "\n"
        };
        // The node's user must be able to read what root has written.
        replace(&data.join(FILE), &self.0.iter().map(line).collect::<String>(), 0o644)
            .map_err(|error| error.to_string())
    }

    /// Whether the command with this number, counted from 1, is skipped.
    pub fn covers(&self, id: EntryId, number: usize) -> bool {
        self.0.get(&id).is_some_and(|commands| commands.is_empty() || commands.contains(&number))
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = (GroupId, Slot)> {
        self.0.keys().map(|id| (id.group, id.slot))
    }

    /// The entry without its skipped commands, if it has any. It keeps its sequence number, so a retry of its batch is a duplicate.
    pub fn replacement(&self, group: GroupId, entry: &Entry) -> Option<Entry> {
        // A membership change cannot be skipped, because the protocol has already acted on it.
        self.positions().find(|at| *at == (group, entry.slot) && entry.origin.node != OPERATOR)?;
        let id =
            Some(EntryId::of(group, entry.slot, entry.body.bytes())).filter(|id| self.0.contains_key(id))?;
        let body = match entry.origin.lane {
            crdt::LANE => Body::EMPTY,
            _ => Body::new(skip(entry.body.bytes(), |number| self.covers(id, number)).into()),
        };
        Some(Entry { body, ..entry.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn the_stored_form_stays_readable_and_a_damaged_one_is_refused() {
        let (scratch, stored) = (Scratch::new("skips"), "1-4711-9f86d081\n2-9-0000000a 1 3\n");
        for (id, commands) in
            [("2-9-0000000a", vec![2]), ("1-4711-9f86d081", vec![]), ("2-9-0000000a", vec![3, 1])]
        {
            let skips = Skips::read(scratch.path()).unwrap();
            skips.record(scratch.path(), id.parse().unwrap(), commands.into_iter().collect()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(scratch.path().join(FILE)).unwrap(), stored);
        assert_eq!(
            Skips::parse(" 2-9-0000000A\t1 3 \r\n\r\n1-4711-9f86d081").unwrap(),
            Skips::parse(stored).unwrap()
        );
        for damaged in ["1-4711", "1-4711-9f86d08", "1-4711-9f86d081 x"] {
            assert!(Skips::parse(damaged).is_err(), "{damaged}");
        }
    }

    #[test]
    fn another_entry_at_the_same_slot_is_not_skipped() {
        let entry =
            |body: &'static str| Entry { slot: Slot(7), body: Body::new(body.into()), ..Entry::default() };
        let skips = Skips::parse(&EntryId::of(GroupId(2), Slot(7), b"a").to_string()).unwrap();
        assert_eq!(skips.replacement(GroupId(2), &entry("a")).map(|entry| entry.body.len()), Some(0));
        assert_eq!(skips.replacement(GroupId(2), &entry("b")), None);
        assert_eq!(skips.replacement(GroupId(3), &entry("a")), None);
    }
}
