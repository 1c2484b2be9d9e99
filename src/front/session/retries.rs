//! Refuses an attempt of a `ONCE` without misleading the client about earlier attempts.
//!
//! All attempts of a command have the same *name*: a client id and a sequence number. The group that runs the
//! command keeps a *record* of it under that name.
//!
//! A client that gets `-EXECABORT` or `-CROSSSLOT` sends its command again in another form. But a resize, a
//! full group or a changed access rule can refuse the retry of a command that has already run. So the front
//! end sends a *probe* to the group that would have the record. The group replies with the refusal only if it
//! has no record. An error that asks for another attempt under the same name needs no probe.
//!
//! A *handover* in the catalog says that a key prefix has moved to other groups, which lack the records of
//! earlier attempts.

use super::groups::{FIRST, Handle};
use super::transaction::Transaction;
use super::{CommandCounts, Refusal, Session, SessionContext, Submission, Taken};
use crate::arguments::Args;
use crate::batching::gather::Cost;
use crate::batching::reply_size::{SMALL_BYTES, batch_bytes};
use crate::shared::users::UserSource;
use quorate_catalog::handovers::Handover;
use quorate_catalog::key_slot;
use quorate_core::base::level;
use quorate_core::limits::ARGUMENT_BYTES_MAX;
use quorate_resp::batch::{Frames, encode};
use quorate_resp::command::{Group, Kind};
use quorate_resp::coordination::frame;
use quorate_resp::named::{Name, Owner};
use quorate_resp::transaction::{LITERAL, Ticket};
use quorate_resp::{Op, table};

const CLASSES_CHANGED: &str =
    "TRYAGAIN the classes changed while the transaction was queued; send it again with the same name";
const DROPPING: &str =
    "TRYAGAIN the class of a key is being dropped; if this lasts, repeat `quorate ctl groups drop`";

/// A refused command or transaction, reduced to what determines where an earlier attempt has left its record.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The reply if there is no record.
    pub error: String,
    /// Of the first keys of the commands, the one with the lowest hash slot. Its partition has the record.
    home: Option<Vec<u8>>,
    /// The handovers of all keys, joined.
    handover: Option<Handover>,
    /// The version of the routes (`Groups::version`) from which `handover` was computed.
    version: u64,
}

impl Refused {
    pub fn new(context: &SessionContext, error: &str) -> Refused {
        Refused { error: error.into(), home: None, handover: None, version: context.groups.version() }
    }

    /// A transaction with these steps so far.
    pub fn of_steps(context: &SessionContext, error: &str, steps: &[u8]) -> Box<Refused> {
        let mut refused = Box::new(Refused::new(context, error));
        Frames::new(steps)
            .filter_map(|it| it.command())
            .for_each(|it| refused.add(context, it.op, it.args()));
        refused
    }

    /// Adds a command that the client has sent within a transaction that has failed.
    #[cold]
    pub fn add_input(&mut self, context: &SessionContext, args: Args) {
        if let Some(Kind::Data(op)) = args.get(0).and_then(table::find).map(|command| command.kind) {
            self.add(context, op, args.from(1));
        }
    }

    pub fn add<'a>(
        &mut self,
        context: &SessionContext,
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        self.handover = self
            .handover
            .into_iter()
            .chain(context.handover_of(op.keys(args.clone())))
            .reduce(Handover::join);
        // A script without keys runs in the group of the empty key. The channel of a `PUBLISH` does not count
        // as a key.
        let first = op.keys(args).next().or((op.group() == Group::Scripting).then_some(&[]));
        if let Some(key) = first.filter(|key| op.group() != Group::Pubsub && key.len() <= ARGUMENT_BYTES_MAX)
            && self.home.as_ref().is_none_or(|home| key_slot(key) < key_slot(home))
        {
            self.home = Some(key.into());
        }
    }
}

/// Whether the error asks for another attempt with the same name.
pub(super) fn is_transient(error: &str) -> bool {
    ["CLUSTERDOWN ", "LOADING ", "OVERLOADED ", "TRYAGAIN "].iter().any(|code| error.starts_with(code))
}

/// The error for a client whose earlier attempt may have run in groups that have handed its keys over.
pub(super) fn handover_refusal(handover: Option<Handover>, name: &Name) -> Option<String> {
    match handover? {
        Handover { is_open: true, .. } => Some(DROPPING.into()),
        Handover { horizon, .. } => (name.client.created <= horizon).then(|| {
            format!(
                "EXPIRED a class was created or dropped for a key, so an earlier attempt may have run; this one has not. Use a new \
                 client id, with the time {} or later",
                horizon.0.saturating_add(1)
            )
        }),
    }
}

impl SessionContext {
    /// The handovers of these keys, joined.
    pub(super) fn handover_of<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Option<Handover> {
        let catalog = self.groups.routes()?.router.catalog();
        let keys = (!catalog.sections.handovers.is_empty()).then_some(keys)?;
        keys.filter_map(|key| catalog.handover_of(key)).reduce(Handover::join)
    }

    /// Completes a name with the group's memory quota and, from feature level 6 on, the user who owns the
    /// name.
    pub(super) fn address<'a>(&self, name: Name<'a>, handle: Handle, owner: Owner) -> Name<'a> {
        let view = &self.groups[handle].view;
        let name = Name { quota: view.memory_max, ..name };
        if level::V6 <= view.level.get() { name.owned_by(owner) } else { name }
    }

    /// Whether the group's feature level supports probes. A native client does not learn that level, so it
    /// requires a class in the catalog that has reached it.
    fn can_probe(&self, handle: Handle) -> bool {
        let catalog = self.groups.routes().map(|routes| routes.router.catalog());
        let is_proved = || catalog.is_some_and(|it| it.classes.iter().any(|class| level::V6 <= class.level));
        level::V6 <= self.groups[handle].view.level.get()
            && (self.access.source != UserSource::Remote || is_proved())
    }
}

impl Session {
    /// Answers with an error that says nothing about earlier attempts. That ends the transaction of an `EXEC`.
    pub(super) fn refuse_attempt(&mut self, context: &mut SessionContext, op: Op, error: &str) -> Taken {
        if op == Op::Exec {
            self.end_transaction();
        }
        self.error(context, error);
        Taken::Yes
    }

    /// Ends a named transaction that cannot run now.
    pub(super) fn refuse_named_exec(
        &mut self,
        context: &mut SessionContext,
        name: Name,
        refused: Box<Refused>,
        counts: &CommandCounts,
    ) -> Taken {
        let taken = self.refuse_unless_run(context, name, &refused, counts);
        match taken {
            Taken::Yes => self.end_transaction(),
            Taken::Not(_) => self.transaction = Some(Transaction::Failed(refused)),
        }
        taken
    }

    /// Answers with the refusal, or with `-EXECUTED` if an earlier attempt has run.
    pub(super) fn refuse_unless_run(
        &mut self,
        context: &mut SessionContext,
        name: Name,
        refused: &Refused,
        counts: &CommandCounts,
    ) -> Taken {
        let is_outdated = refused.version != context.groups.version();
        if let Some(error) =
            is_outdated.then(|| CLASSES_CHANGED.into()).or(handover_refusal(refused.handover, &name))
        {
            return self.refuse_attempt(context, name.op, &error);
        }
        let group =
            context.groups.routes().zip(refused.home.as_ref()).map(|(it, key)| it.router.group_of(key));
        let handle = group.map_or(FIRST, |group| context.groups.select(group));
        let once = table::find(b"once").expect("it is in the table");
        match context.refusal(handle, once, Op::Once) {
            Some(error) if is_transient(&error) => return self.refuse_attempt(context, name.op, &error),
            // An eventually consistent class runs no `ONCE`.
            _ if context.groups[handle].view.availability.is_eventual => {
                return self.refuse_attempt(context, name.op, &refused.error);
            }
            _ if !context.can_probe(handle) => {
                return self.refuse_attempt(context, name.op, &warn_of_retry(&refused.error));
            }
            _ => {}
        }
        // The probe is a transaction that returns the error text. Its `EXISTS` makes it wait for an earlier
        // attempt that still holds the key's lock.
        let mut steps = frame(LITERAL, 0, &[refused.error.as_bytes()]);
        steps.extend(refused.home.iter().flat_map(|key| encode(Op::Exists, &[key])));
        let ticket = Ticket { connection: 0, token: 0 }.encode();
        let args = [&ticket[..], &steps].into_iter();
        let cost = Cost { growth: 0, reply: 8 * SMALL_BYTES + refused.error.len() as u64 };
        let probe =
            Submission { handle, op: Op::Exec, bytes: batch_bytes(args.clone()), cost, is_part: false };
        let owned = context.address(name, handle, Owner::of_user(self.user_identity()));
        match self.submit_as(context, owned.into_probe(), probe, args, counts) {
            Ok(()) => Taken::Yes,
            Err(Refusal::Error(error)) => self.refuse_attempt(context, name.op, &error),
            Err(Refusal::Wait(stop)) => Taken::Not(stop),
        }
    }
}

/// Adds a warning about earlier attempts to the error for a named command whose group cannot be probed. The
/// advice stays last, because released Python clients recognise the error by its end.
pub(super) fn warn_of_retry(error: &str) -> String {
    const WARNING: &str = "if this is a retry, an earlier attempt may have run, so check its effect first";
    match error.split_once("; ") {
        Some((cause, remedy)) => format!("{cause}; {WARNING}; otherwise {remedy}"),
        None => format!("{}; {WARNING}", error.trim_end_matches('.')),
    }
}
