//! Runs a command whose work in one partition depends on what it finds in another, as a *program*: numbered
//! steps under the command's locks.
//!
//! The steps follow from the command and from the replies to earlier steps, and groups record those replies.
//! So any node can run the program again from the start, and finish it. Changing which steps a command makes
//! needs a new feature level.
//!
//! From feature level 6 on, the steps of a write are *tentative*: the groups keep their writes for the
//! commit. If a limit stops a step, all groups drop those writes first.

use super::split::{self, Atomic, OK, is_dependent, reach};
use super::transaction::{Transaction, items};
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::GroupId;
use quorate_core::base::canary::{self, Canary};
use quorate_core::limits::MIB;
use quorate_resp::batch::{Command, FLAG_RESP3, FLAGS_CONNECTION, Frames, Reader, write_frame};
use quorate_resp::command::Group;
use quorate_resp::coordination::{
    CARRIED_BYTES_MAX, Message, STOPPED, SUSPENDED, Scoped, UNRECORDED, Verb, unnamed,
};
use quorate_resp::transaction::{FLAG_SHARE, stopped};
use quorate_resp::{Op, read};

/// How often a script may change partitions. `SCRIPT_BYTES_MAX` limits the bytes of all its steps.
const SCRIPT_MOVES_MAX: usize = 1024;
const SCRIPT_BYTES_MAX: usize = 256 * MIB;

pub(super) struct Program<'a> {
    pub transaction: &'a Transaction<'a>,
    pub class: &'a Class,
    /// The `SCOPE` command with the user's access rules that precedes each step, or empty.
    pub scope: &'a [u8],
    /// The lowest group with a key. It records the reply of a `ONCE`, and runs the steps without keys.
    home: GroupId,
    /// The number of steps so far.
    steps: u32,
    /// Whether the groups leave the writes of the next step to the commit.
    is_tentative: bool,
    /// The error of the limit that has stopped a tentative step.
    stop: Option<String>,
}

/// The batch of one command as its groups store it, so that every node runs its steps in the same way.
pub(super) fn encode(batch: &[u8], is_tentative: bool) -> Vec<u8> {
    let Some(Scoped { scope, frame, .. }) = Scoped::all(batch).next() else { return Vec::new() };
    let (mut program, flag) = (scope.to_vec(), if is_tentative { FLAG_SHARE } else { 0 });
    write_frame(&mut program, frame.code(), frame.flags & FLAGS_CONNECTION | flag, frame.args());
    program
}

/// Runs the program that `encode` has written, and returns the command's reply. Here and below, `None` means
/// that a step has got no reply, which ends the program.
pub(super) async fn run(transaction: &Transaction<'_>, class: &Class, batch: &[u8]) -> Option<Vec<u8>> {
    let item = Scoped::all(batch).next()?;
    let (is_named, command) = (item.frame.opcode == Op::Once as u8, unnamed(item.frame.command()?));
    let whole = Atomic::of(class, &command);
    let (scope, home) = (item.scope, whole.home);
    let mut program = Program { transaction, class, scope, home, steps: 0, is_tentative: false, stop: None };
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
        None => program.run_whole(&command, is_named, item.frame.flags & FLAG_SHARE != 0).await?,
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
    /// Runs all steps of a command, and drops their writes if a limit stops one.
    async fn run_whole(
        &mut self,
        command: &Command<'_>,
        is_named: bool,
        is_tentative: bool,
    ) -> Option<Vec<u8>> {
        self.is_tentative = is_tentative;
        let replies = self.run_steps(&split::steps_of(command), is_named).await;
        let reply = replies.map(|replies| split::reply_of(command.op, &replies));
        self.is_tentative = false;
        if is_tentative && is_named && reply.as_ref().is_some_and(|reply| CARRIED_BYTES_MAX < reply.len()) {
            self.stop = Some(format!(
                "ERR ONCE across partitions cannot return more than {CARRIED_BYTES_MAX} bytes; ask for less at once"
            ));
        }
        let Some(cause) = self.stop.take() else { return reply };
        if !canary::on(Canary::StopKeepsOtherWrites) {
            let all = Vec::from_iter(self.transaction.groups.iter().map(|group| (*group, Vec::new())));
            self.round(Verb::Discard, &[], &all).await?;
        }
        Some(format!("-{}\r\n", stopped(command.op, &cause)).into())
    }

    /// The reply to a command that exceeds a limit. A tentative program ends instead.
    pub fn refuse(&mut self, cause: String) -> Option<Vec<u8>> {
        if self.is_tentative {
            self.stop = Some(cause);
            return None;
        }
        Some(format!("-{cause}\r\n").into())
    }

    /// One step in several groups at once. It also ends the program if a limit has stopped the step.
    pub async fn round(
        &mut self,
        verb: Verb,
        extra: &[u8],
        bodies: &[(GroupId, Vec<u8>)],
    ) -> Option<Vec<Bytes>> {
        self.steps += 1;
        let (id, number, is_tentative) = (self.transaction.id, self.steps, self.is_tentative);
        let encode = |body| Message { verb, id, number, extra, body, is_tentative }.encode().into();
        let round = bodies.iter().map(|(group, body)| (*group, encode(body))).collect();
        let answers = self.transaction.run(round, &mut |_| ()).await;
        let replies: Vec<Bytes> =
            answers.iter().map(|answer| items(answer).cloned()).collect::<Option<_>>()?;
        let cause = replies.iter().find_map(|reply| read::item(&mut reply.strip_prefix(STOPPED)?));
        self.stop = cause.map(|error| String::from_utf8_lossy(error.bytes).into_owned());
        self.stop.is_none().then_some(replies)
    }

    pub async fn step(&mut self, verb: Verb, group: GroupId, extra: &[u8], body: &[u8]) -> Option<Bytes> {
        self.round(verb, extra, &[(group, body.to_vec())]).await?.pop()
    }

    async fn send(&mut self, verb: Verb, atomic: &Atomic<'_>, flags: u8) -> Option<Vec<Bytes>> {
        let bodies: Vec<_> =
            atomic.shares.keys().map(|group| (*group, atomic.exec(*group, self.scope, flags))).collect();
        self.round(verb, &[], &bodies).await
    }

    /// Runs, in one round, commands whose partitions do not depend on each other, and returns the reply to
    /// each.
    pub async fn together(&mut self, verb: Verb, commands: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut atomic = Atomic::new(self.class, commands, Some(self.home));
        atomic.is_shared = true;
        let replies = self.send(verb, &atomic, 0).await?;
        Some(atomic.merge(&Vec::from_iter(replies.iter().map(|reply| &reply[..]))))
    }

    /// Runs the steps in order. The replies of a named command (one wrapped in `ONCE`) are recorded in RESP3.
    async fn run_steps(&mut self, steps: &[u8], is_named: bool) -> Option<Vec<Vec<u8>>> {
        let (mut replies, mut waiting) = (Vec::new(), Vec::new());
        for step in Frames::new(steps) {
            let flags = step.flags & FLAGS_CONNECTION | if is_named { FLAG_RESP3 } else { 0 };
            let Some(command) = step.command().filter(|_| is_dependent(self.class, &step)) else {
                write_frame(&mut waiting, step.code(), flags, step.args());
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

    /// Runs a script. When the script calls a command of another partition, it is suspended, and then runs
    /// again from its start in that partition, with the `history` of its earlier calls' replies.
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
        let effect = if self.is_tentative { "" } else { "; its earlier writes remain" };
        self.refuse(format!(
            "ERR the script changed partitions more than {SCRIPT_MOVES_MAX} times or carried too much between them, and was \
             stopped{effect}. Give its keys the same {{hash tag}}."
        ))
    }
}
