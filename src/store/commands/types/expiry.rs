//! The expiry of keys: the options that set a deadline, and the commands that change or report it.
//!
//! A deadline is wall-clock time in milliseconds. It is computed from the timestamp of the log entry that
//! sets it, so all replicas agree. The key is gone once the log's timestamp reaches the deadline.

use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_core::base::{Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;

/// How the number in an expiry option is converted to a deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unit {
    /// The milliseconds per unit.
    millis: i64,
    /// Whether the number counts from now instead of from the Unix epoch.
    relative: bool,
}

impl Unit {
    pub const EX: Unit = Unit { millis: 1000, relative: true };
    pub const PX: Unit = Unit { millis: 1, relative: true };
    pub const EXAT: Unit = Unit { millis: 1000, relative: false };
    pub const PXAT: Unit = Unit { millis: 1, relative: false };

    /// The unit of an option's name.
    pub fn named(option: &[u8]) -> Option<Unit> {
        let table = [(&b"EX"[..], Unit::EX), (b"PX", Unit::PX), (b"EXAT", Unit::EXAT), (b"PXAT", Unit::PXAT)];
        table.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, unit)| unit)
    }

    /// Whether this option may follow an `earlier` one of the same command. From feature level 2 on, the same unit may be repeated.
    pub fn may_follow(self, earlier: Option<(Unit, &[u8])>, level: u64) -> bool {
        earlier.is_none_or(|(unit, _)| unit == self && level::V2 <= level)
    }

    /// Converts `number` of this unit to milliseconds since the Unix epoch, which may be negative. Returns
    /// `None` on overflow, and at feature level 1 also for `i64::MAX`.
    fn moment(self, number: i64, now: Stamp, level: u64) -> Option<i64> {
        self.since_epoch(number, now).filter(|moment| *moment < i64::MAX || level::V2 <= level)
    }
    /// Converts `number` to milliseconds since the Unix epoch. `None` if that overflows.
    pub fn since_epoch(self, number: i64, now: Stamp) -> Option<i64> {
        number.checked_mul(self.millis)?.checked_add(if self.relative { now.0 as i64 } else { 0 })
    }

    /// The deadline that an option of SET or GETEX gives. `text` must be a positive number in this unit.
    pub fn deadline(
        self,
        text: &[u8],
        now: Stamp,
        level: u64,
        command: &'static str,
    ) -> Result<Stamp, CommandError> {
        let number = integer(text)?;
        match self.moment(number, now, level) {
            Some(moment) if 0 < number => Ok(Stamp(moment as u64)),
            _ => Err(CommandError::ExpireTime(command)),
        }
    }
}

/// The NX, XX, GT and LT conditions of EXPIRE and related commands.
#[derive(Default)]
pub(crate) struct Conditions {
    /// NX: the key must have no deadline.
    without: bool,
    /// XX: the key must have a deadline.
    with: bool,
    /// GT: the new deadline must be later than the current one.
    later: bool,
    /// LT: the new deadline must be earlier than the current one.
    earlier: bool,
}

impl Conditions {
    fn parse(args: Args<'_>) -> Result<Conditions, CommandError> {
        let mut conditions = Conditions::default();
        for option in args {
            if !conditions.add(option) {
                return Err(CommandError::ExpireOption(String::from_utf8_lossy(option).into_owned()));
            }
        }
        if conditions.without && (conditions.with || conditions.later || conditions.earlier) {
            return Err(CommandError::ExpireNxWithOthers);
        }
        if conditions.later && conditions.earlier {
            return Err(CommandError::ExpireGtAndLt);
        }
        Ok(conditions)
    }
    /// Adds a condition. Returns false if the option is not one.
    pub fn add(&mut self, option: &[u8]) -> bool {
        match () {
            _ if option.eq_ignore_ascii_case(b"NX") => self.without = true,
            _ if option.eq_ignore_ascii_case(b"XX") => self.with = true,
            _ if option.eq_ignore_ascii_case(b"GT") => self.later = true,
            _ if option.eq_ignore_ascii_case(b"LT") => self.earlier = true,
            _ => return false,
        }
        true
    }
    pub fn count(&self) -> usize {
        [self.without, self.with, self.later, self.earlier].into_iter().map(usize::from).sum()
    }
    /// Whether the conditions allow replacing the `current` deadline with `moment`. A key without a deadline
    /// counts as expiring last.
    pub fn allow(&self, current: Stamp, moment: i64) -> bool {
        let current = (current != Stamp::ZERO).then_some(current.0 as i64);
        !(self.without && current.is_some()
            || self.with && current.is_none()
            || self.later && current.is_none_or(|c| moment <= c)
            || self.earlier && current.is_some_and(|c| c <= moment))
    }
}

/// EXPIRE key seconds, PEXPIRE key milliseconds, EXPIREAT and PEXPIREAT key time-since-the-epoch, each with [NX | XX | GT | LT].
pub(crate) fn expire(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (unit, name) = match op {
        Op::Expireat => (Unit::EXAT, "expireat"),
        Op::Pexpireat => (Unit::PXAT, "pexpireat"),
        Op::Pexpire => (Unit::PX, "pexpire"),
        _ => (Unit::EX, "expire"),
    };
    let (Some(key), Some(number)) = (args.next(), args.next()) else { return Err(CommandError::Syntax) };
    let conditions = Conditions::parse(args)?;
    let moment = unit.moment(integer(number)?, state.now, state.level);
    let moment = moment.ok_or(CommandError::ExpireTime(name))?;
    let now = state.now;
    let (place, found) = state.settle_unread(key);
    let effective = found.is_some_and(|record| conditions.allow(record.deadline(), moment));
    if effective && moment <= now.0 as i64 {
        state.table.remove(place, key);
        state.notify(Class::Generic, "del", key);
    } else if effective {
        state.put_deadline(place, key, Stamp(moment as u64));
        state.notify(Class::Generic, "expire", key);
    }
    reply.integer(i64::from(effective));
    Ok(())
}

/// TTL key, PTTL key, EXPIRETIME key, PEXPIRETIME key.
pub(crate) fn ttl(state: &State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.next().ok_or(CommandError::Syntax)?;
    reply.integer(match state.peek(key).map(|r| r.deadline()) {
        None => -2,
        Some(Stamp::ZERO) => -1,
        Some(deadline) => {
            let since = if matches!(op, Op::Ttl | Op::Pttl) { state.now.0 } else { 0 };
            let millis = (deadline.0 - since) as i64;
            if matches!(op, Op::Pttl | Op::Pexpiretime) { millis } else { millis.saturating_add(500) / 1000 }
        }
    });
    Ok(())
}

/// PERSIST key.
pub(crate) fn persist(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.next().ok_or(CommandError::Syntax)?;
    #[cfg(feature = "canaries")]
    crate::commands::canary::strike(key);
    let (place, found) = state.settle_unread(key);
    let had = found.is_some_and(|r| r.deadline() != Stamp::ZERO);
    if had {
        state.put_deadline(place, key, Stamp::ZERO);
        state.notify(Class::Generic, "persist", key);
    }
    reply.integer(i64::from(had));
    Ok(())
}
