//! Runs the rounds of a search command on an index that spans partitions. Outside a transaction, `listing`
//! keeps its reads consistent.

use super::Job;
use super::listing::Attempts;
use super::program::Program;
use super::runtime::{Runtime, last_reply, pause_after};
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::lock;
use quorate_core::base::{GroupId, ReadMode};
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::{Command, Reader};
use quorate_resp::coordination::balance::FLAG_BALANCE;
use quorate_resp::coordination::search::Cursor;
use quorate_resp::coordination::search::{Access, Partitions, Pending};
use quorate_resp::coordination::{Scoped, Verb, frame, is_transactional};
use quorate_resp::read;
use std::time::Duration;

/// How long overloaded requests are retried. Many searches over many partitions can fill the node's queues
/// for a moment.
const OVERLOAD_MAX: Duration = Duration::from_secs(5);

type Results = Vec<Result<Bytes, Failure>>;

/// Runs the rounds outside a transaction.
struct Direct<'a> {
    runtime: &'a Runtime,
    mode: ReadMode,
    /// `None` if the class has no transactions across partitions, or the client accepts stale reads.
    attempts: Option<Attempts<'a>>,
}

/// Runs the rounds as steps of a transaction's program. It becomes `None` when a step fails, because no
/// further step may follow.
struct Steps<'a, 'p>(Option<&'a mut Program<'p>>);

impl Partitions for Direct<'_> {
    fn keep(&mut self, cursor: Cursor) -> Result<u64, String> {
        let front_ends = &self.runtime.routes().front_ends;
        lock(&front_ends.cursors).keep(self.runtime.now(), &front_ends.users().0.table.latest(), cursor)
    }

    fn take(&mut self, id: u64, scope: &[u8]) -> Option<Cursor> {
        let front_ends = &self.runtime.routes().front_ends;
        lock(&front_ends.cursors).take(self.runtime.now(), &front_ends.users().0.table.latest(), id, scope)
    }

    fn ask(&mut self, commands: Vec<(GroupId, Vec<u8>)>, access: Access) -> Pending<'_, Results> {
        let mode = (access != Access::Write).then_some(if access == Access::Read {
            self.mode
        } else {
            ReadMode::Linearizable
        });
        let (runtime, attempts) = (self.runtime, self.attempts.as_mut().filter(|_| access == Access::Read));
        let encode =
            |command: Vec<u8>| if attempts.is_some() { asking_for_balance(&command) } else { command };
        let round = Vec::from_iter(commands.into_iter().map(|(group, it)| (group, Bytes::from(encode(it)))));
        Box::pin(async move {
            let (begun, mut results) = (runtime.now(), vec![Err(Failure::Overloaded); round.len()]);
            let mut missing = Vec::from_iter(0..round.len());
            loop {
                let new = runtime.call(missing.iter().map(|at| round[*at].clone()).collect(), mode).await;
                missing.iter().zip(new).for_each(|(at, result)| results[*at] = result.map(last_reply));
                missing.retain(|at| results[*at] == Err(Failure::Overloaded));
                if missing.is_empty() || OVERLOAD_MAX <= runtime.now().since(begun) {
                    break;
                }
                runtime.sleep(Duration::from_millis(1) + pause_after(runtime.now().since(begun))).await;
            }
            let Some(attempts) = attempts else { return results };
            let note = |((group, _), result): (&(GroupId, Bytes), Result<Bytes, Failure>)| {
                result.map(|reply| attempts.note(*group, reply))
            };
            let results = Vec::from_iter(round.iter().zip(results).map(note));
            // A failure ends the command before it advances a cursor. Then `run` repeats it.
            if attempts.is_torn() { vec![Err(Failure::Behind); round.len()] } else { results }
        })
    }
}

/// Sets the flag that makes a group add its balance (see `listing`) to its reply.
fn asking_for_balance(batch: &[u8]) -> Vec<u8> {
    let flagged = |Scoped { scope, frame: read, .. }| {
        [scope, &frame(read.opcode, read.flags | FLAG_BALANCE, &Vec::from_iter(read.args()))].concat()
    };
    Scoped::all(batch).next().map(flagged).unwrap_or_default()
}

impl Partitions for Steps<'_, '_> {
    fn ask(&mut self, commands: Vec<(GroupId, Vec<u8>)>, _: Access) -> Pending<'_, Results> {
        Box::pin(async move {
            if let Some(program) = &mut self.0
                && let Some(replies) = program.round(Verb::Run, &[], &commands).await
            {
                return replies.into_iter().map(Ok).collect();
            }
            self.0 = None;
            vec![Err(Failure::Indeterminate); commands.len()]
        })
    }
}

/// Runs a search command, and repeats it if it may have seen half of a transaction. The front end has
/// appended the client's read mode to the command.
pub(super) async fn run(
    job: &Job,
    class: &Class,
    scope: &[u8],
    command: &Command<'_>,
) -> Result<Vec<u8>, Failure> {
    let mut args = Vec::from_iter(command.args());
    let mode: ReadMode = args.pop().and_then(read::number).unwrap_or_default();
    let sent = frame(command.op as u8, command.flags, &args);
    let (scatter, command) = job.runtime.scatter().zip(Reader::new(&sent).next()).ok_or(Failure::NoGroup)?;
    let attempts = (is_transactional(class) && !mode.allows_stale()).then(|| Attempts::new(job, class));
    let mut direct = Direct { runtime: &job.runtime, mode, attempts };
    loop {
        let reply = scatter(&mut direct, class, scope, command).await;
        let Some(attempts) = &mut direct.attempts else { return reply };
        match attempts.must_repeat().await {
            Ok(true) => {}
            Ok(false) => return reply,
            Err(error) => return Ok(error.into()),
        }
    }
}

impl Program<'_> {
    pub async fn search(&mut self, command: &Command<'_>) -> Option<Vec<u8>> {
        let (scatter, class, scope) = (self.transaction.runtime.scatter()?, self.class, self.scope);
        let mut steps = Steps(Some(self));
        let reply = scatter(&mut steps, class, scope, *command).await.ok();
        steps.0.and(reply)
    }
}
