//! Runs a command whose work in one partition depends on what it finds in another, as numbered steps under its locks.
//!
//! The steps follow from the command and from the replies to earlier steps, and groups record those. So any node can run the program
//! again from the start, and finishes it. Changing which steps a command makes needs a new feature level.

use super::split::{self, Atomic, OK, is_dependent, reach};
use super::transaction::{Transaction, items};
use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_core::catalog::Class;
use quorate_core::limits::MIB;
use quorate_resp::batch::{Command, FLAG_RESP3, Frames, Reader, write_frame};
use quorate_resp::command::Group;
use quorate_resp::coordination::{CARRIED_BYTES_MAX, Message, SUSPENDED, Scoped, UNRECORDED, Verb, unnamed};
use quorate_resp::{Op, read};

/// How often a script may change partitions, and the bytes of all its steps.
const SCRIPT_MOVES_MAX: usize = 1024;
const SCRIPT_BYTES_MAX: usize = 256 * MIB;

pub(super) struct Program<'a> {
    pub transaction: &'a Transaction<'a>,
    pub class: &'a Class,
    pub scope: &'a [u8],
    home: GroupId,
    steps: u32,
}

/// The reply to the only command of `batch`. Here and below, `None` means that a step has got no reply, which ends the program.
pub(super) async fn run(transaction: &Transaction<'_>, class: &Class, batch: &[u8]) -> Option<Vec<u8>> {
    let item = Scoped::all(batch).next()?;
    let (is_named, command) = (item.frame.opcode == Op::Once as u8, unnamed(item.frame.command()?));
    let whole = Atomic::of(class, &command);
    let mut program = Program { transaction, class, scope: item.scope, home: whole.home, steps: 0 };
    if is_named
        && let recorded = program.step(Verb::LookUp, whole.home, &[], batch).await?
        && recorded != UNRECORDED
    {
        return Some(recorded.into());
    }
    // A script checks its calls one by one.
    let is_checked =
        command.op == Op::Exec || !(command.op.is_read() || command.op.group() == Group::Scripting);
    let verdicts =
        if is_checked { program.send(Verb::Check, &whole, command.flags).await? } else { Vec::new() };
    let reply = match verdicts.iter().find(|verdict| **verdict != OK) {
        Some(error) => split::refusal(command.op, error),
        None => split::reply_of(command.op, &program.run_steps(&split::steps_of(&command), is_named).await?),
    };
    match is_named && reply.len() <= CARRIED_BYTES_MAX {
        true => program.step(Verb::Record, whole.home, &reply, batch).await.map(Vec::from),
        false if is_named => {
            program.step(Verb::Record, whole.home, REPLY_TOO_LONG, batch).await.map(Vec::from)
        }
        false => Some(reply),
    }
}

const REPLY_TOO_LONG: &[u8] =
    b"-ERR the command was executed, but ONCE across partitions cannot return more than 16 MiB; read the keys without ONCE\r\n";

impl Program<'_> {
    /// One step in several groups at once.
    pub async fn round(
        &mut self,
        verb: Verb,
        extra: &[u8],
        bodies: &[(GroupId, Vec<u8>)],
    ) -> Option<Vec<Bytes>> {
        self.steps += 1;
        let (id, number) = (self.transaction.id, self.steps);
        let round = bodies
            .iter()
            .map(|(group, body)| (*group, Message { verb, id, number, extra, body }.encode().into()))
            .collect();
        let answers = self.transaction.run(round, &mut |_| ()).await;
        answers.iter().map(|answer| items(answer).cloned()).collect()
    }

    pub async fn step(&mut self, verb: Verb, group: GroupId, extra: &[u8], body: &[u8]) -> Option<Bytes> {
        self.round(verb, extra, &[(group, body.to_vec())]).await?.pop()
    }

    async fn send(&mut self, verb: Verb, atomic: &Atomic<'_>, flags: u8) -> Option<Vec<Bytes>> {
        let bodies: Vec<_> =
            atomic.shares.keys().map(|group| (*group, atomic.exec(*group, self.scope, flags))).collect();
        self.round(verb, &[], &bodies).await
    }

    /// Runs commands that can be split in one round, and returns the reply to each.
    pub async fn together(&mut self, verb: Verb, commands: &[u8]) -> Option<Vec<Vec<u8>>> {
        let atomic = Atomic::new(self.class, commands, Some(self.home));
        let replies = self.send(verb, &atomic, 0).await?;
        Some(atomic.merge(&Vec::from_iter(replies.iter().map(|reply| &reply[..]))))
    }

    /// The replies of a named command are recorded in RESP3.
    async fn run_steps(&mut self, steps: &[u8], is_named: bool) -> Option<Vec<Vec<u8>>> {
        let (mut replies, mut waiting) = (Vec::new(), Vec::new());
        for step in Frames::new(steps) {
            let flags =
                step.flags & quorate_resp::batch::FLAGS_CONNECTION | if is_named { FLAG_RESP3 } else { 0 };
            let Some(command) = step.command().filter(|_| is_dependent(self.class, &step)) else {
                write_frame(&mut waiting, step.opcode, flags, step.args());
                continue;
            };
            replies.extend(self.together(Verb::Run, &std::mem::take(&mut waiting)).await?);
            let command = command.as_op(command.op, flags);
            replies.push(match command.op.group() {
                Group::Scripting => self.script(&command).await?,
                Group::Search => self.search(&command).await?,
                _ => self.command(&command, Verb::Run).await?,
            });
        }
        replies.extend(self.together(Verb::Run, &waiting).await?);
        Some(replies)
    }

    /// Takes a script to the partition of each call in turn.
    async fn script(&mut self, command: &Command<'_>) -> Option<Vec<u8>> {
        let (mut group, body) =
            (reach(self.class, command)?.0, [self.scope, &split::steps_of(command)].concat());
        let (mut history, mut sent) = (Vec::new(), 0);
        for _ in 0..=SCRIPT_MOVES_MAX {
            sent += history.len() + body.len();
            if SCRIPT_BYTES_MAX < sent || CARRIED_BYTES_MAX < history.len() {
                break;
            }
            let reply = self.step(Verb::Script, group, &history, &body).await?;
            let Some(mut suspension) = reply.strip_prefix(SUSPENDED) else { return Some(reply.into()) };
            history.extend_from_slice(read::item(&mut suspension)?.bytes);
            let call = Reader::new(read::bulk(suspension)?).next()?;
            match reach(self.class, &call)? {
                (owner, false) => group = owner,
                _ => history.extend(self.command(&call, Verb::Inline).await?),
            }
        }
        let error = format!(
            "-ERR the script changed partitions more than {SCRIPT_MOVES_MAX} times or carried too much between them, and was stopped; \
             its earlier writes remain. Give its keys the same {{hash tag}}.\r\n"
        );
        Some(error.into())
    }
}
