//! Runs the searches of a batch in bounded steps before the batch is executed, so that executing it takes
//! little time. The *host*, the agent that drives the store, calls these steps between other work.
//!
//! Each command that needs an index becomes a *task*, and a search's task holds its *job*, the search in
//! progress. An index's *account* adds up the bytes that it is charged against the memory limit.
//!
//! The prepared results are only a cache. A command whose job is missing or outdated does the work itself,
//! and gives the same reply.

use super::admission::free_bytes;
use crate::commands::indexes::containment::contain;
use crate::commands::indexes::cost::BATCH_WORK_MAX;
use crate::commands::indexes::index::{Index, IndexUsage};
use crate::commands::indexes::job::Job;
use crate::commands::indexes::partitions::Question;
use crate::commands::indexes::preparation::{Planned, Preparation, Task};
use crate::commands::indexes::request::RESULTS_MAX;
use crate::commands::indexes::scan::Pass;
use crate::commands::indexes::schema::Schema;
use crate::commands::indexes::{Budget, Search};
use crate::commands::state::State;
use crate::commands::types::upload;
use crate::table::Table;
use crate::values::Readiness;
use quorate_core::base::{SortedSet, level};
use quorate_resp::Op;
use quorate_resp::batch::{self, Args, Frames};
use quorate_resp::named::Name;

/// An entry waits while the indexes have more changed keys than this to read.
const BACKLOG_MAX: usize = 1024;
const TASKS_MAX: usize = 1024;
/// `FT.INFO` waits for this many nanoseconds of building, and then reports the progress.
const INFO_WORK_MAX: usize = 250_000_000;
/// The deepest nesting of wrapping commands: an `EXEC` can be inside a `STAGED`.
const WRAPPERS_MAX: usize = 2;
/// The host counts work in bytes of replies, which take about an eighth of a nanosecond each.
pub(crate) const BYTES_PER_NANOSECOND: usize = 8;

/// The kind of batch that is being prepared. One entry and [`BatchKind::READS_MAX`] reads can be in
/// preparation at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchKind {
    /// A read batch. Entries may be applied between the steps.
    Read,
    /// An entry, or a read whose replies are compared between replicas.
    Entry {
        /// Whether this replica will produce the replies.
        has_replies: bool,
    },
}

impl BatchKind {
    /// How many read batches can take turns. They are identified by their addresses in memory.
    pub const READS_MAX: usize = 8;
}

/// The result of one step of preparation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// Whether the batch should be executed now. Otherwise prepare it again.
    pub is_ready: bool,
    /// The work of the step, as the bytes of replies that would take as long.
    pub spent_bytes: usize,
}

impl Task {
    fn args(&self) -> Args<'_> {
        Frames::new(&self.command).next().expect("a task has a command").args()
    }

    /// Adds up what the entry's first new index would be charged. Returns true when that is done.
    fn plan(&self, state: &mut State, budget: &mut Budget) -> bool {
        let mut args = self.args();
        let is_new = args
            .next()
            .is_some_and(|name| self.op == Op::FtAlter || !state.local.search.indexes.contains_key(name));
        if is_new
            && level::V4 <= state.level
            && state.local.search.planned.is_none()
            && let Ok(schema) = Schema::parse(args, state.level)
        {
            state.local.search.planned = Some(Box::new(Planned::new(self.command.clone(), schema)));
            state.local.search.follow_indexes(&mut state.table);
        }
        let (free, is_tight) = (free_bytes(state), state.local.search.is_tight);
        let Some(planned) = state.local.search.planned.as_deref_mut() else { return true };
        let mut unfinished = planned.scan(&mut state.table, Pass::Charges, budget);
        let is_tight = is_tight || free / 2 < planned.account().bytes;
        if unfinished.is_none() && is_tight {
            unfinished = planned.scan(&mut state.table, Pass::ExactCharges, budget);
        }
        state.local.search.wait = unfinished.clone().filter(|readiness| *readiness != Readiness::Ready);
        unfinished.is_none()
            && (!is_tight || state.local.search.scan_accounts(&mut state.table, Pass::ExactCharges, budget))
    }

    /// Does one step of the task, and returns true when it is done. Errors are left for the command to
    /// report. `job_kind` says whether the search must be exact. With `None`, only the index is built.
    fn step(&mut self, state: &mut State, job_kind: Option<bool>, budget: &mut Budget) -> bool {
        if matches!(self.op, Op::FtCreate | Op::FtAlter) {
            return self.plan(state, budget);
        }
        let name = self.args().next().unwrap_or_default();
        let alias = super::aliases::resolve(state, name);
        let (name, search, table) =
            (alias.as_deref().unwrap_or(name), &mut state.local.search, &mut state.table);
        let Some(index) = search.indexes.get_mut(name) else { return true };
        index.usage = IndexUsage::Used;
        let is_counted = self.op != Op::FtInfo || search.scan_accounts(table, Pass::ExactCharges, budget);
        if !is_counted || !search.build(table, state.now, Some(name), budget) {
            return false;
        }
        let Some(is_exact) = job_kind.filter(|_| matches!(self.op, Op::FtSearch | Op::FtAggregate)) else {
            return true;
        };
        let index = &search.indexes[name];
        let is_done =
            contain(|| self.search(index, table, (state.level, is_exact), budget)).unwrap_or_else(|| {
                self.job = None;
                true
            });
        table.keep_loaded();
        if !is_done && !budget.is_spent() {
            search.wait =
                self.job.as_ref().map(Job::readiness).filter(|readiness| *readiness != Readiness::Ready);
        }
        is_done
    }

    fn search(
        &mut self,
        index: &Index,
        table: &Table,
        (level, is_exact): (u64, bool),
        budget: &mut Budget,
    ) -> bool {
        #[cfg(test)]
        super::tests::failures::inject("search", b"");
        let mut args = self.args();
        args.next();
        if self.job.as_ref().is_none_or(|job| job.index_id != index.id) {
            budget.spend(2000 + 10 * self.command.len());
            self.job = Some(Job::new(self.op, args, index, level, is_exact));
        }
        self.job.as_mut().is_none_or(|job| job.step(index, table, budget))
    }
}

impl Preparation {
    fn begin(state: &State, batch: &[u8], has_replies: bool) -> Preparation {
        let mut preparation = Preparation::default();
        preparation.add_all(state, batch, has_replies, WRAPPERS_MAX);
        Preparation {
            is_running: !preparation.tasks.is_empty(),
            address: batch.as_ptr().addr(),
            ..preparation
        }
    }

    /// Adds a task for each command of `batch` that needs an index. It looks inside `EXEC` and `STAGED`, up
    /// to `wrappers` levels deep. Searches are skipped if this replica produces no replies.
    fn add_all(&mut self, state: &State, batch: &[u8], has_replies: bool, wrappers: usize) {
        const OPS: [Op; 8] = [
            Op::FtAlter,
            Op::FtSearch,
            Op::FtAggregate,
            Op::FtInfo,
            Op::FtCreate,
            Op::FtDropindex,
            Op::Exec,
            Op::Staged,
        ];
        let mut uploads = SortedSet::new();
        for frame in Frames::new(batch) {
            let mut args = frame.args();
            let name = if frame.opcode == Op::Once as u8 { args.next().and_then(Name::decode) } else { None };
            // Every replica produces the reply to a `ONCE`.
            let (opcode, has_replies) =
                name.map_or((frame.opcode, has_replies), |name| (name.op as u8, true));
            let Some(op) = OPS.into_iter().find(|op| opcode == *op as u8) else { continue };
            match op {
                Op::Exec if 0 < wrappers => {
                    let inner = args.nth(1).unwrap_or_default();
                    // Any read can stop its transaction, so every replica runs it.
                    self.add_all(state, inner, has_replies || level::V6 <= state.level, wrappers - 1);
                }
                // Each upload is read only once, as it runs only once. That bounds the bytes that are read
                // here.
                Op::Staged
                    if wrappers == WRAPPERS_MAX
                        && uploads.len() < TASKS_MAX
                        && uploads.insert(args.clone().next()) =>
                {
                    if let Some(body) = upload::preview(state, args) {
                        self.add_all(state, &body, has_replies, wrappers - 1);
                    }
                }
                Op::Exec | Op::Staged => {}
                Op::FtAlter if self.tasks.is_empty() => {
                    self.tasks.extend(super::commands::altered(state, args).map(|command| Task {
                        op,
                        command,
                        job: None,
                        spent: 0,
                    }))
                }
                Op::FtAlter => {}
                Op::FtSearch if question(args.clone(), state.level) == Some(Question::Definition) => {}
                // Without DD, dropping an index does not read it.
                Op::FtDropindex if args.clone().count() <= 1 => {}
                _ if (has_replies || !op.is_read()) && self.tasks.len() < TASKS_MAX => {
                    let is_info =
                        op == Op::FtSearch && question(args.clone(), state.level) == Some(Question::Info);
                    let (op, mut command) = (if is_info { Op::FtInfo } else { op }, Vec::new());
                    batch::write(&mut command, op, 0, args);
                    self.tasks.push(Task { op, command, job: None, spent: 0 });
                }
                _ => {}
            }
        }
    }

    /// Indexes the changed keys, and then advances the tasks in order until the budget is spent.
    fn step(&mut self, state: &mut State, kind: BatchKind, budget: &mut Budget) {
        let is_current = state.local.search.refresh(&mut state.table, state.now, budget);
        if kind == BatchKind::Read {
            budget.renew();
        }
        let is_exact = kind != BatchKind::Read || state.local.search.is_compared;
        while let Some(task) = self.tasks.get_mut(self.next) {
            let has_space = self.hit_count < RESULTS_MAX && self.work < BATCH_WORK_MAX;
            let may_give_up = task.op == Op::FtInfo && !is_exact && level::V5 <= state.level;
            let (before, gives_up) = (budget.spent, may_give_up && INFO_WORK_MAX < task.spent);
            self.shows_progress |= gives_up;
            if !gives_up && (budget.is_spent() || !task.step(state, has_space.then_some(is_exact), budget)) {
                task.spent += budget.spent - before;
                return;
            }
            self.hit_count += task.job.as_ref().map_or(0, Job::hit_count);
            self.work += task.job.as_ref().map_or(0, Job::work);
            self.next += 1;
        }
        self.is_running = !is_current;
        if kind == BatchKind::Read {
            state.local.search.is_draining = !is_current;
        }
    }
}

/// What a coordinator asks of this partition in a search across partitions, if the command came from one.
fn question(mut args: Args<'_>, level: u64) -> Option<Question> {
    args.next();
    Question::of(args, level)
}

impl Search {
    /// Takes the preparation of this read batch, and pauses the preparation of any other.
    fn take_read(&mut self, batch: &[u8]) -> Preparation {
        let (last, paused) = (std::mem::take(&mut self.read), &mut self.paused_reads);
        paused.extend(Some(last).filter(|last| last.is_running));
        // Too many paused batches mean that the host has dropped one without executing it.
        if BatchKind::READS_MAX < paused.len() {
            paused.remove(0);
        }
        let at = paused.iter().position(|read| read.address == batch.as_ptr().addr());
        at.map(|at| paused.remove(at)).unwrap_or_default()
    }

    /// The account that was begun for this `FT.CREATE`.
    pub(super) fn take_planned(&mut self, args: Args<'_>) -> Option<Box<Planned>> {
        let is_same = |command: &[u8]| Frames::new(command).next().is_some_and(|frame| frame.args().eq(args));
        self.planned.take_if(|planned| is_same(&planned.command))
    }

    /// Whether `FT.INFO` need not complete its index.
    pub(super) fn shows_progress(&self) -> bool {
        !self.is_exact && !self.read.is_running && self.read.shows_progress
    }

    /// Forgets a read batch that is not going to be executed.
    pub(crate) fn abandon_read(&mut self) {
        self.read = Preparation::default();
    }

    /// The job that was prepared for this command.
    pub(super) fn take_job(&mut self, op: Op, args: Args<'_>) -> Option<Job> {
        let is_exact = self.is_exact;
        let ready =
            [&mut self.read, &mut self.entry].into_iter().filter(|preparation| !preparation.is_running);
        let mut tasks = ready.flat_map(|preparation| &mut preparation.tasks);
        let is_usable =
            |task: &Task| task.op == op && task.job.as_ref().is_some_and(|job| job.is_exact || !is_exact);
        tasks.find(|task| is_usable(task) && task.args().eq(args.clone()))?.job.take()
    }

    #[cfg(test)]
    pub(super) fn read_method(&self) -> &'static str {
        self.read.tasks.iter().find_map(|task| task.job.as_ref()?.method()).unwrap_or_default()
    }
}

/// Does one step of preparing `batch`, and returns whether it is ready to be executed. An entry first waits
/// for the accounts, and for a backlog of changed keys to be indexed.
pub(crate) fn prepare(state: &mut State, batch: &[u8], kind: BatchKind, budget: &mut Budget) -> bool {
    let is_read = kind == BatchKind::Read;
    let pass = if state.local.search.is_tight { Pass::ExactCharges } else { Pass::Charges };
    if !is_read && !state.local.search.scan_accounts(&mut state.table, pass, budget) {
        return false;
    }
    if !is_read && (state.local.search.is_draining || BACKLOG_MAX < state.table.changes_mut().keys.len()) {
        state.local.search.is_draining &= !state.local.search.refresh(&mut state.table, state.now, budget);
        return false;
    }
    let mut preparation = if is_read {
        state.local.search.take_read(batch)
    } else {
        std::mem::take(&mut state.local.search.entry)
    };
    if !preparation.is_running {
        if let Some(unused) = state.local.search.planned.take_if(|_| !is_read) {
            state.local.search.free(unused.account().document_count(), unused);
            state.local.search.follow_indexes(&mut state.table);
        }
        preparation = Preparation::begin(state, batch, kind != BatchKind::Entry { has_replies: false });
    }
    if preparation.is_running {
        preparation.step(state, kind, budget);
    }
    let is_ready = !preparation.is_running;
    *(if is_read { &mut state.local.search.read } else { &mut state.local.search.entry }) = preparation;
    is_ready
}
