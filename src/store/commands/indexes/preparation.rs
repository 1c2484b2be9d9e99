//! The state of the work that precedes a batch: its searches ([`Preparation`]), and the account of an index
//! that it will create ([`Planned`]). `search::prepare` drives both.

use super::Budget;
use super::account::{Account, Stored};
use super::coverage::Coverage;
use super::index::Index;
use super::job::Job;
use super::scan::{Pass, Scan};
use super::schema::Schema;
use crate::table::Table;
use crate::table::read_ahead::ReadAhead;
use crate::values::Readiness;
use quorate_core::base::{SortedMap, Stamp};
use quorate_resp::Op;
use std::sync::Arc;

/// The progress of preparing one batch.
#[derive(Default)]
pub(crate) struct Preparation {
    /// The commands of the batch that need an index. Those before `next` are done.
    pub tasks: Vec<Task>,
    pub next: usize,
    /// The number of hits that the tasks' jobs hold.
    pub hit_count: usize,
    /// The total work of the tasks' jobs. Beyond its limit, the searches of an entry are refused.
    pub work: u64,
    /// Whether the batch needs further steps.
    pub is_running: bool,
    /// Whether an `FT.INFO` has stopped waiting for its index, and will report the progress instead.
    pub shows_progress: bool,
    /// The address of the batch.
    pub address: usize,
}

pub(crate) struct Task {
    pub op: Op,
    /// The command, as in a batch.
    pub command: Vec<u8>,
    pub job: Option<Job>,
    /// The nanoseconds spent on this task so far.
    pub spent: usize,
}

/// The memory account of an index that the next entry will create. It is computed in advance, and tracks
/// changed keys like the accounts of existing indexes.
pub(crate) struct Planned {
    /// The `FT.CREATE`, as in a batch.
    pub command: Vec<u8>,
    /// Holds one index, which has an account but no contents.
    indexes: SortedMap<Box<[u8]>, Index>,
    coverage: Coverage,
    reads: [ReadAhead; 3],
}

impl Planned {
    pub(crate) fn new(command: Vec<u8>, schema: Schema) -> Planned {
        let (coverage, mut account) =
            (Coverage::new([(&[][..], &schema.prefixes[..])].into_iter()), Account::new(&schema, false));
        account.excessive = Some(Default::default());
        let indexes = SortedMap::from_iter([(Box::default(), Index::new(0, schema.into(), Some(account)))]);
        Planned { command, indexes, coverage, reads: Default::default() }
    }

    pub(crate) fn schema(&self) -> &Arc<Schema> {
        &self.indexes[&[][..]].schema
    }

    pub(crate) fn account(&self) -> &Account {
        self.indexes[&[][..]].account.as_ref().expect("it has one")
    }

    pub(crate) fn into_account(self) -> Account {
        let mut account = self.indexes.into_values().find_map(|index| index.account).expect("it has one");
        account.excessive = None;
        account
    }

    /// Updates the account for a changed key.
    pub(crate) fn charge(&mut self, key: &[u8], stored: &Stored<'_>) {
        for index in self.indexes.values_mut().filter(|_| self.coverage.of(key).next().is_some()) {
            let account = index.account.as_mut().expect("it has one");
            account.set(key, stored.cost(&index.schema, key));
            account.note_excess(&index.schema, key, stored);
        }
    }

    /// Continues a scan of the keys. Returns `None` once the scan is complete.
    pub(crate) fn scan(&mut self, table: &mut Table, pass: Pass, budget: &mut Budget) -> Option<Readiness> {
        let Planned { indexes, coverage, reads, .. } = self;
        let readiness = Scan { indexes, coverage, reads, table, now: Stamp::ZERO }.run(pass, None, budget);
        table.drop_loaded();
        pass.position(&indexes[&[][..]], table).map(|_| readiness)
    }

    pub(crate) fn complete(&mut self, table: &mut Table, pass: Pass) {
        while self.scan(table, pass, &mut Budget::blocking()).is_some() {}
    }
}
