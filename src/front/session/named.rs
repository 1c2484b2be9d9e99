//! `ONCE client-id sequence command [argument...]`: checks the *name*, which is the client id and the
//! sequence number, and submits the command to its group. The store deduplicates it by that name.

use super::groups::{FIRST, Handle};
use super::local::pubsub::count_receivers;
use super::retries::{Refused, handover_refusal, is_transient};
use super::route::{CROSS_KEYS, owner};
use super::transaction::{Transaction, discarded};
use super::{CommandCounts, Refusal, Session, SessionContext, Submission, Taken, wrong_number};
use crate::arguments::Args;
use crate::batching::destination::Coordination;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use quorate_core::base::GROUP_ONE;
use quorate_resp::batch::Frames;
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::named::{CLIENT_ID_BYTES_MAX, ClientId, NAME_BYTES_MAX, Name, Owner, decimal};
use quorate_resp::{Op, table};
use std::borrow::Cow;
use std::iter::once;

/// The position of the named command among the arguments of `ONCE`.
const COMMAND_AT: usize = 3;

const IN_TRANSACTION: &str =
    "ERR ONCE inside MULTI is not allowed; name the whole transaction with ONCE <id> <sequence> EXEC";
const SPANS_GROUPS: &str = "CROSSSLOT This command spans several groups; send it without ONCE";

impl Session {
    /// Takes a `ONCE` whose number of arguments is valid.
    #[inline(never)]
    pub(crate) fn take_named(
        &mut self,
        context: &mut SessionContext,
        command: &Command,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let (inner, is_discard) = match table::find(args.at(COMMAND_AT)) {
            Some(inner) if inner.kind == Kind::Local(Local::Discard) => (table::find(b"exec"), true),
            inner => (inner, false),
        };
        let (name, inner) = match self.check_named(context, inner, args) {
            Ok(checked) => checked,
            Err(error) => {
                self.reject(context, inner, &error);
                return Taken::Yes;
            }
        };
        if let Some(Transaction::Failed(refused)) =
            self.transaction.take_if(|it| matches!(it, Transaction::Failed(_)))
        {
            return self.refuse_named_exec(context, name, refused, counts);
        }
        let steps = Frames::new(self.transaction.as_ref().map_or(&[], Transaction::steps));
        let queued = steps.filter_map(|step| step.command()).flat_map(|step| step.keys());
        let keys = name.op.keys(args.from(COMMAND_AT + 1)).map(|key| -> &[u8] { key }).chain(queued);
        if let Some(error) = handover_refusal(context.handover_of(keys), &name) {
            return self.refuse_attempt(context, name.op, &error);
        }
        let handle = match self.route_named(context, name.op, args) {
            Ok(handle) => handle,
            Err(error) => return self.refuse_named(context, name, error, args, counts),
        };
        if let Some(error) = context.refusal(handle, command, Op::Once) {
            return if is_transient(&error) {
                self.refuse_attempt(context, name.op, &error)
            } else {
                self.refuse(context, inner, &error)
            };
        }
        let name = context.address(name, handle, Owner::of_user(self.user_identity()));
        if name.op != Op::Exec {
            return self.submit_named(context, name, handle, args, counts);
        }
        // `ONCE ... DISCARD` runs as an `EXEC` whose watch has failed. The transaction then cannot run, so
        // the reply is that of an earlier attempt, or nil.
        if is_discard && self.transaction.is_some() {
            self.fail_watch(context);
        }
        self.exec(context, handle, Some(name), counts)
    }

    /// Answers a named command or transaction that cannot be routed, with `error` unless an earlier attempt
    /// has run.
    fn refuse_named(
        &mut self,
        context: &mut SessionContext,
        name: Name,
        error: &str,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        if is_transient(error) {
            return self.refuse_attempt(context, name.op, error);
        }
        if let Some(transaction) = &self.transaction {
            let refused = Refused::of_steps(context, &discarded(error), transaction.steps());
            return self.refuse_named_exec(context, name, refused, counts);
        }
        let mut refused = Refused::new(context, error);
        refused.add(context, name.op, args.from(COMMAND_AT + 1));
        self.refuse_unless_run(context, name, &refused, counts)
    }

    /// Parses the name and validates the wrapped command `inner`. The errors are permanent: they would refuse
    /// every attempt.
    fn check_named<'a, 'c>(
        &self,
        context: &SessionContext,
        inner: Option<&'c Command>,
        args: Args<'a>,
    ) -> Result<(Name<'a>, &'c Command), Cow<'static, str>> {
        let quoted = |index: usize| {
            let arg = args.at(index);
            arg[..arg.len().min(128)].escape_ascii()
        };
        let client = ClientId::parse(args.at(1)).ok_or_else(|| {
            format!(
                "ERR invalid client id '{}'; use <Unix time in ms>-<unique text> of at most {CLIENT_ID_BYTES_MAX} bytes, \
                 such as {}-7f3a9c01",
                quoted(1),
                context.clock.0
            )
        })?;
        let sequence = decimal(args.at(2)).ok_or_else(|| {
            format!("ERR invalid sequence '{}'; use an integer from 0 to 2^64 - 1", quoted(2))
        })?;
        let inner =
            inner.ok_or_else(|| format!("ERR unknown command '{}' after ONCE", quoted(COMMAND_AT)))?;
        let op = match inner.kind {
            Kind::Data(op) if !matches!(op, Op::Once | Op::Watch) => op,
            _ => return Err(format!("ERR '{}' cannot be named; send it without ONCE", inner.name).into()),
        };
        if !inner.accepts(args.len() - COMMAND_AT) {
            return Err(wrong_number(inner.name).into());
        }
        if self.transaction.is_some() && op != Op::Exec {
            return Err(IN_TRANSACTION.into());
        }
        Ok((Name { op, is_full: false, sequence, quota: 0, client }, inner))
    }

    fn route_named(
        &mut self,
        context: &mut SessionContext,
        op: Op,
        args: Args,
    ) -> Result<Handle, &'static str> {
        let group = match context.groups.routes() {
            Some(_) if op == Op::Exec && !context.groups.is_single() => {
                self.transaction_group(context)?.unwrap_or(GROUP_ONE.into())
            }
            Some(routes) if !context.groups.is_single() => {
                match owner(&routes.router, op, args.from(COMMAND_AT + 1)) {
                    Some(group) => group.into(),
                    None if op.key_layout() == quorate_resp::command::keys::EVERY => {
                        return Err(SPANS_GROUPS);
                    }
                    None => {
                        let group = context
                            .class_for(op, &Vec::from_iter(args.from(COMMAND_AT + 1)))?
                            .ok_or(CROSS_KEYS)?;
                        group.with(Coordination::Single)
                    }
                }
            }
            _ => return Ok(FIRST),
        };
        Ok(context.groups.select(group))
    }

    fn submit_named(
        &mut self,
        context: &mut SessionContext,
        name: Name,
        handle: Handle,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let arguments = args.from(COMMAND_AT + 1);
        let largest = &mut context.groups[handle].largest;
        let bytes = batch_bytes(arguments.clone());
        let growth = largest.growth(name.op, (bytes, args.len() - COMMAND_AT), arguments.clone());
        let cost = Cost { growth, reply: largest.reply(name.op, arguments.clone()) };
        largest.note(bytes, name.op, arguments.clone());
        let mut inner = Submission { handle, op: name.op, bytes, cost, is_part: false };
        if context.groups[handle].class.is_some() {
            self.choose_destination(context, &mut inner, args, COMMAND_AT + 1, counts);
        }
        match self.submit_as(context, name, inner, arguments, counts) {
            Ok(()) => count_receivers(context, name.op, args.get(COMMAND_AT + 1).unwrap_or_default()),
            Err(Refusal::Error(error)) => self.error(context, &error),
            Err(Refusal::Wait(stop)) => return Taken::Not(stop),
        }
        Taken::Yes
    }

    /// Like `submit`, but wraps the command in a `ONCE`.
    pub(crate) fn submit_as<'a>(
        &mut self,
        context: &mut SessionContext,
        name: Name,
        inner: Submission,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let bytes = inner.bytes + 4 + name.encoded_len();
        // A full group must still answer the retry of a command that it has executed.
        let is_full = name.is_full || context.groups.is_full_by(inner.handle, inner.cost.growth);
        let cost = Cost { growth: if is_full { 0 } else { inner.cost.growth }, ..inner.cost };
        let mut buffer = [0; NAME_BYTES_MAX];
        let args = once(Name { is_full, ..name }.encode(&mut buffer)).chain(args.map(|arg| -> &[u8] { arg }));
        self.submit(context, Submission { op: Op::Once, bytes, cost, ..inner }, args, counts)
    }
}

#[cfg(test)]
mod tests {
    use crate::session::tests::Client;
    use quorate_core::wire::hop::Demand;
    use quorate_resp::Op;
    use quorate_resp::batch::Reader;
    use quorate_resp::named::Name;

    /// The named commands that were submitted: their opcodes, and whether the group was full.
    fn sent(client: &mut Client) -> Vec<(Op, bool)> {
        client.leave();
        let mut sent = Vec::new();
        for request in client.requests.drain(..) {
            let Demand::Write { body, .. } = request else { panic!("named commands go through the log") };
            for command in Reader::new(body.bytes()) {
                let name = command.args().next().and_then(Name::decode).expect("a name");
                sent.push((name.op, name.is_full));
            }
        }
        sent
    }

    #[test]
    fn a_command_with_a_bad_name_is_not_executed() {
        let mut client = Client::new();
        let long = format!("ONCE 1-{} 1 INCR n", "a".repeat(63));
        for (line, error) in [
            ("ONCE alice 1 INCR n", "invalid client id 'alice'"),
            ("ONCE 1- 1 INCR n", "invalid client id"),
            (&long, "at most 64 bytes"),
            ("ONCE 1-a -1 INCR n", "invalid sequence '-1'"),
            ("ONCE 1-a 1 INCR", "wrong number of arguments for 'incr'"),
            ("ONCE 1-a 1", "wrong number of arguments for 'once'"),
            ("ONCE 1-a 1 NOPE", "unknown command 'NOPE'"),
            ("ONCE 1-a 1 PING", "'ping' cannot be named"),
            ("ONCE 1-a 1 WATCH n", "'watch' cannot be named"),
            ("ONCE 1-a 1 ONCE 1-a 2 INCR n", "'once' cannot be named"),
            ("ONCE 1-a 1 EXEC", "EXEC without MULTI"),
            ("MULTI\r\nONCE 1-a 1 INCR n\r\nEXEC", "EXECABORT"),
            ("MULTI\r\nINCR n\r\nONCE alice 1 EXEC", "EXECABORT"),
        ] {
            let reply = client.ask(line);
            assert!(reply.contains(error), "{line}: {reply}");
            assert!(client.session.transaction.is_none());
        }
        assert!(sent(&mut client).is_empty());
    }

    #[test]
    fn a_named_publish_carries_no_count_into_its_record() {
        let mut client = Client::new();
        client.ask("ONCE 1-a 1 PUBLISH c m");
        client.leave();
        let Demand::Write { body, .. } = &client.requests[0] else { panic!("it goes through the log") };
        assert_eq!(Reader::new(body.bytes()).next().unwrap().args().last().unwrap(), b"m");
    }

    #[test]
    fn reads_and_transactions_can_be_named() {
        let mut client = Client::new();
        client.ask(
            "ONCE 1-a 1 GET n\r\nMULTI\r\nINCR n\r\nONCE 1-a 2 EXEC\r\nMULTI\r\nINCR n\r\nONCE 1-a 2 DISCARD",
        );
        assert_eq!(sent(&mut client), [(Op::Get, false), (Op::Exec, false), (Op::Exec, false)]);
    }
}
