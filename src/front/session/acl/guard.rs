//! The checks between parsing a command and running it: the user's access rules, and the quotas of the user
//! and of the keys' classes.
//!
//! The store enforces the rules for keys that only it knows, as in scripts. Such a command is sent with its
//! user's encoded rules, which are called its *scope*.

use crate::arguments::Args;
use crate::session::local::sentinel::is_discovery;
use crate::session::setup::is_setup;
use crate::session::transaction::ends_transaction;
use crate::session::{CommandCounts, Refusal, Session, SessionContext, Stop, Taken};
use crate::shared::users::log::Event;
use quorate_core::base::Instant;
use quorate_resp::acl::{Account, Budget, DEFAULT, Denial, User};
use quorate_resp::command::{Command, Flags, Group, Kind, Local};
use quorate_resp::database;
use quorate_resp::waiting::hash;
use quorate_resp::{Op, table};
use std::time::Duration;

/// After a refusal by a quota the connection is not served for a while, so that answering a flood takes
/// little from others. Each further refusal adds `PAUSE_STEP`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_STEP: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The command whose permissions are checked, and the position of its first argument. For `ONCE` and
/// `IFVERSION` that is the wrapped command.
pub(crate) fn named<'c, 'a>(
    command: &'c Command,
    mut args: impl Iterator<Item = &'a [u8]>,
) -> (&'c Command, usize) {
    if command.kind == Kind::Local(Local::Ifversion) {
        return args.nth(1).and_then(table::find).map_or((command, 1), |inner| (inner, 3));
    }
    let inner = (command.kind == Kind::Data(Op::Once)).then(|| table::find(args.nth(2)?)).flatten();
    match inner {
        // `ONCE ... DISCARD` returns the reply of an earlier `EXEC`, so it needs that permission.
        Some(inner) if inner.kind == Kind::Local(Local::Discard) => {
            (table::find(b"exec").unwrap_or(inner), 4)
        }
        Some(inner) => (inner, 4),
        None => (command, 1),
    }
}

/// Checks the permission for a wrapper command itself. `ONCE` writes a record whichever command it wraps, so
/// it needs a permission of its own. `IFVERSION` only restricts the wrapped command, so it needs none unless
/// a rule names it.
pub(crate) fn check_outer(user: &User, outer: &Command) -> Result<(), Denial> {
    let needs_permission = match outer.kind {
        Kind::Data(Op::Once) => true,
        Kind::Local(Local::Ifversion) => user.selectors.iter().any(|selector| selector.has_rule_for(outer)),
        _ => false,
    };
    if needs_permission { user.check(outer, std::iter::empty()) } else { Ok(()) }
}

/// Whether the store needs the user's rules to run the command.
fn needs_scope(account: &Account, command: &Command) -> bool {
    let Kind::Data(op) = command.kind else { return false };
    let reaches_further = matches!(op, Op::Exec | Op::Scan | Op::Keys | Op::Randomkey)
        || matches!(op.group(), Group::Scripting | Group::Search);
    account.is_restricted && reaches_further
        || account.user.quota.memory != 0 && (op.may_grow() || op == Op::Exec)
}

/// Checks a command against the user's rules. The work counts like the bytes of a local reply, so that
/// `Session::run` yields after a few costly checks.
fn check_counted<'a>(
    context: &mut SessionContext,
    account: &Account,
    command: &Command,
    args: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<(), Denial> {
    let budget = Budget::default();
    let verdict = account.user.check_within(command, args, &budget);
    context.composed += budget.taken() as usize / 16;
    verdict
}

impl Session {
    /// Applies the access rules and quotas to a command. Returns `None` if it may go on. A command that waits
    /// comes here again, and is charged only once.
    #[inline(never)]
    pub(crate) fn guard(
        &mut self,
        context: &mut SessionContext,
        outer: &Command,
        args: Args,
        counts: &CommandCounts,
    ) -> Option<Taken> {
        if counts.answered < self.login.resume_at {
            return Some(Taken::Not(Stop::Waiting));
        }
        let (command, first) = named(outer, args.from(1));
        self.login.scope = None;
        if !self.login.is_authenticated || command.flags.has(Flags::NO_AUTH) {
            return None;
        }
        match self.admit(context, outer, (command, args, first), counts) {
            Ok(()) => None,
            Err(Refusal::Wait(stop)) => Some(Taken::Not(stop)),
            // `-EXECABORT` would say that no attempt of the named transaction has run.
            Err(Refusal::Error(error))
                if outer.kind == Kind::Data(Op::Once) && command.kind == Kind::Data(Op::Exec) =>
            {
                Some(self.refuse_attempt(context, Op::Exec, &error))
            }
            Err(Refusal::Error(error)) => Some(self.refuse(context, command, &error)),
        }
    }

    /// Makes sure that the user table is current, charges the quotas, checks the rules, and sets the scope.
    /// `outer` is the command as sent, and `command` the one that it wraps, or the same.
    fn admit(
        &mut self,
        context: &mut SessionContext,
        outer: &Command,
        (command, args, first): (&Command, Args, usize),
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        if !self.login.is_charged {
            match self.confirm(context, (command, args, first), counts) {
                Err(Refusal::Error(_)) if self.may_subscribe_later(context, outer) => {
                    return Err(Refusal::Wait(self.hold_subscription(context)));
                }
                outcome => outcome?,
            }
            // These commands are never refused by a quota. A client that pipelines would otherwise run the
            // commands of its transaction one by one, or leave it open.
            let is_free = command.kind == Kind::Local(Local::Multi) || ends_transaction(command);
            if !is_free && let Err(refusal) = self.charge(context, command, args, first) {
                context.counters.refused_quota += u64::from(matches!(refusal, Refusal::Error(_)));
                let until =
                    self.login.paused_until.map_or(context.now.after(PAUSE_MIN), |at| at.after(PAUSE_STEP));
                self.login.paused_until = Some(until.min(context.now.after(PAUSE_MAX)));
                return Err(refusal);
            }
            self.login.is_charged = true;
        }
        let account = self.login.account.as_ref().expect("the connection is authenticated");
        if account.is_restricted
            && !is_discovery(command, args.from(first))
            && let Err(denial) = check_outer(&account.user, outer)
                .and_then(|()| check_counted(context, account, command, args.from(first)))
        {
            let (name, log_context) =
                (&account.user.name, if self.transaction.is_some() { "multi" } else { "toplevel" });
            context.counters.refused_permission += 1;
            self.log(context, Event::new(denial.reason.name(), log_context, &denial.object, name.as_bytes()));
            return Err(Refusal::Error(format!("NOPERM {}", denial.text(name, false)).into()));
        }
        if account.is_restricted && self.names_other_database(command, args, first) {
            return Err(Refusal::Error(database::RESERVED_KEY.into()));
        }
        self.login.scope = needs_scope(account, command).then(|| account.clone());
        Ok(())
    }

    /// Whether `guard` would let a command pass that follows an admitted one, and would neither charge it nor
    /// give it a scope.
    pub(crate) fn is_admitted_freely(&self, context: &SessionContext, command: &Command, args: Args) -> bool {
        let Some(account) = self.login.account.as_ref().filter(|_| self.login.is_guarded) else {
            return !self.login.is_guarded;
        };
        let is_allowed = || {
            account.user.check(command, args.from(1)).is_ok() && !self.names_other_database(command, args, 1)
        };
        self.login.meter.is_none()
            && context.access.groups.is_empty()
            && account.user.quota.memory == 0
            && (!account.is_restricted || is_allowed())
    }

    /// A key that looks like the stored form of another database's key would reach that database without
    /// `SELECT`.
    fn names_other_database(&self, command: &Command, args: Args, first: usize) -> bool {
        self.settings.database == 0
            && matches!(command.kind, Kind::Data(op) if op.keys(args.from(first)).any(|key| database::split(key).1 != 0))
    }

    /// Whether a connection setup command, such as a subscription, should wait instead of failing while the
    /// user table cannot be confirmed.
    fn may_subscribe_later(&self, context: &SessionContext, command: &Command) -> bool {
        let has_messages = context.front_ends.hub().is_connected() && !context.is_witness();
        is_setup(command) && self.transaction.is_none() && has_messages
    }

    /// Counts the connection and the command against the quotas of the user and of each class that the keys
    /// belong to.
    fn charge(
        &mut self,
        context: &SessionContext,
        command: &Command,
        args: Args,
        first: usize,
    ) -> Result<(), Refusal> {
        let refuse = |error: String| Refusal::Error(error.into());
        if self.login.meter.is_none() && context.access.groups.is_empty() || self.login.is_console {
            return Ok(());
        }
        self.charge_replies(context.now);
        let (login, bytes) = (&mut self.login, args.from(0).map(<[u8]>::len).sum::<usize>() as u64);
        let user = &login.account.as_ref().expect("the connection is authenticated").user;
        if let Some(meter) = &login.meter {
            meter.hold(&user.quota, &mut login.leases).map_err(refuse)?;
            let delay = |error| if is_setup(command) { Refusal::Wait(Stop::Waiting) } else { refuse(error) };
            meter.charge(&user.quota, None, bytes, context.now).map_err(delay)?;
        }
        // A command that the user may not run must not use up the quota of somebody else's class.
        let Kind::Data(op) = command.kind else { return Ok(()) };
        if context.access.groups.is_empty() || user.check(command, args.from(first)).is_err() {
            return Ok(());
        }
        // The connections of `default` are unrelated clients, so each gets a share of its own.
        let client = match &user.name[..] {
            DEFAULT => u64::from(context.shard) << 32 | u64::from(self.conn_id),
            name => hash(name.as_bytes()) | 1 << 63,
        };
        let class = |key| context.groups.routes().map_or(DEFAULT, |routes| &routes.router.class_of(key).name);
        let mut keys = op.keys(args.from(first));
        let (head, mut others) = (class(keys.next().unwrap_or_default()), Vec::new());
        for name in keys.map(class).filter(|name| *name != head) {
            if !others.contains(&name) {
                others.push(name);
            }
        }
        for (quota, meter) in
            others.into_iter().chain([head]).filter_map(|name| context.access.groups.get(name))
        {
            meter.hold(quota, &mut login.leases).map_err(refuse)?;
            meter.charge(quota, Some(client), bytes, context.now).map_err(refuse)?;
        }
        Ok(())
    }

    /// Charges the user for the replies that were sent since the last call.
    pub(crate) fn charge_replies(&mut self, now: Instant) {
        let sent = self.flow.sent();
        let bytes = sent - std::mem::replace(&mut self.login.sent, sent);
        if let Some((meter, account)) = self.login.meter.as_ref().zip(self.login.account.as_ref())
            && 0 < bytes
        {
            meter.charge_replies(&account.user.quota, bytes, now);
        }
    }

    /// Releases the connection's slots in the connection quotas, because it is closing.
    pub(crate) fn release_quotas(&mut self) {
        self.login.leases.clear();
    }
}
