//! Carries the rounds of a command on an index that spans partitions. Outside a transaction it takes no locks.

use super::link::{Link, last_reply, pause_after};
use super::program::Program;
use bytes::Bytes;
use quorate_core::base::lock;
use quorate_core::base::{GroupId, ReadMode};
use quorate_core::catalog::Class;
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::{Command, Reader};
use quorate_resp::coordination::search::Cursor;
use quorate_resp::coordination::search::{Access, Partitions, Pending};
use quorate_resp::coordination::{Verb, frame};
use quorate_resp::read;
use std::time::Duration;

/// Many searches over many partitions can fill the node's queues for a moment.
const OVERLOAD_MAX: Duration = Duration::from_secs(5);

type Results = Vec<Result<Bytes, Failure>>;

struct Direct<'a>(&'a Link, ReadMode);

/// The program is taken away when a step fails, because no further one may follow.
struct Steps<'a, 'p>(Option<&'a mut Program<'p>>);

impl Partitions for Direct<'_> {
    fn keep(&mut self, cursor: Cursor) -> Result<u64, String> {
        lock(&self.0.routes().fronts.cursors).keep(self.0.now(), cursor)
    }

    fn take(&mut self, id: u64, scope: &[u8]) -> Option<Cursor> {
        lock(&self.0.routes().fronts.cursors).take(self.0.now(), id, scope)
    }

    fn ask(&mut self, commands: Vec<(GroupId, Vec<u8>)>, access: Access) -> Pending<'_, Results> {
        let mode = (access != Access::Write).then_some(if access == Access::Read {
            self.1
        } else {
            ReadMode::Linearizable
        });
        let (link, round) = (
            self.0,
            Vec::from_iter(commands.into_iter().map(|(group, command)| (group, Bytes::from(command)))),
        );
        Box::pin(async move {
            let (begun, mut results) = (link.now(), vec![Err(Failure::Overloaded); round.len()]);
            let mut missing = Vec::from_iter(0..round.len());
            loop {
                let new = link.call(missing.iter().map(|at| round[*at].clone()).collect(), mode).await;
                missing.iter().zip(new).for_each(|(at, result)| results[*at] = result.map(last_reply));
                missing.retain(|at| results[*at] == Err(Failure::Overloaded));
                if missing.is_empty() || OVERLOAD_MAX <= link.now().since(begun) {
                    return results;
                }
                link.sleep(Duration::from_millis(1) + pause_after(link.now().since(begun))).await;
            }
        })
    }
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

/// The front end has appended the client's read mode to the command.
pub(super) async fn run(
    link: &Link,
    class: &Class,
    scope: &[u8],
    command: &Command<'_>,
) -> Result<Vec<u8>, Failure> {
    let mut args = Vec::from_iter(command.args());
    let mode = args.pop().and_then(read::number).unwrap_or_default();
    let sent = frame(command.op as u8, command.flags, &args);
    let (scatter, command) = link.scatter().zip(Reader::new(&sent).next()).ok_or(Failure::NoGroup)?;
    scatter(&mut Direct(link, mode), class, scope, command).await
}

impl Program<'_> {
    pub async fn search(&mut self, command: &Command<'_>) -> Option<Vec<u8>> {
        let (scatter, class, scope) = (self.transaction.link.scatter()?, self.class, self.scope);
        let mut steps = Steps(Some(self));
        let reply = scatter(&mut steps, class, scope, *command).await.ok();
        steps.0.and(reply)
    }
}
