//! `CLIENT READMODE`, and whether a connection's reads go through the log under each mode. The replica
//! enforces the modes' guarantees.

use super::client::identity;
use crate::arguments::Args;
use crate::session::groups::Group;
use crate::session::{Refusal, Session, SessionContext, Stop, wrong_number};
use quorate_core::base::ReadMode;
use quorate_resp::Op;

/// Without arguments it returns the mode.
pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    if 4 < args.len() {
        return session.error(context, &wrong_number("client|readmode"));
    }
    let text = |index| args.get(index).map(|arg| String::from_utf8_lossy(&arg[..arg.len().min(128)]));
    let Some(name) = text(2) else {
        let mode = session.settings.read_mode.to_string();
        return session.reply(context, |out| out.bulk(mode.as_bytes()));
    };
    // The mode and its bound may also come as one argument, which is the form that the command returns.
    match text(3).map_or_else(|| name.parse(), |bound| ReadMode::parse(&name, Some(&bound))) {
        Ok(mode) => {
            set(session, context, mode);
            session.reply(context, |out| out.ok());
        }
        Err(why) => session.error(context, &format!("ERR {why}")),
    }
}

pub(crate) fn set(session: &mut Session, context: &mut SessionContext, mode: ReadMode) {
    if std::mem::replace(&mut session.settings.read_mode, mode) != mode {
        session.settings.read_mode_after = session.in_flight.sequence.last();
        session.fallback.last_read.begin(context.now);
        session.review_fallback();
    }
    if let Some(identity) = identity(session, context) {
        identity.read_mode = mode;
    }
}

/// Whether the reply has a remaining or an idle time. The store's time advances only with the log, so such a read
/// goes through it. Otherwise the time would stand still while nothing is written.
#[inline(always)]
pub(crate) fn tells_time<'a>(op: Op, args: &(impl Iterator<Item = &'a [u8]> + Clone)) -> bool {
    match op {
        Op::Ttl | Op::Pttl | Op::Httl | Op::Hpttl => true,
        Op::Xpending => args.clone().nth(2).is_some(),
        Op::Xinfo => args.clone().next().is_some_and(|it| it.eq_ignore_ascii_case(b"CONSUMERS")),
        _ => false,
    }
}

impl Session {
    /// Returns the read mode for a command in `group`, and whether the command must go through the log. Fails
    /// if it must wait for earlier commands. `answered` is the number of the connection's commands that are
    /// answered.
    #[inline]
    pub(crate) fn choose_read_path(
        &mut self,
        group: &Group,
        op: Op,
        is_logged: bool,
        answered: u64,
    ) -> Result<(ReadMode, bool), Refusal> {
        // The replica keeps the order of reads only within a mode.
        if answered < self.settings.read_mode_after {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        let is_routed = || {
            matches!(self.settings.read_mode, ReadMode::Bounded(_) | ReadMode::Local)
                && group.view.tuning.as_ref().is_some_and(|tuning| tuning.routes_reads)
        };
        if self.settings.read_mode == ReadMode::Linearizable
            || group.reads_in_log
            || !(group.view.is_member || is_routed())
        {
            return Ok((ReadMode::Linearizable, is_logged));
        }
        if self.settings.read_mode.allows_stale()
            && op.is_read()
            && (!is_logged || group.view.leader.get() == 0)
        {
            self.fallback.last_read.note(group, self.settings.read_mode);
        }
        if !self.settings.read_mode.allows_stale() || group.view.leader.get() != 0 {
            return Ok((self.settings.read_mode, is_logged));
        }
        // Without a leader, a read that joined the connection's writes in the log would fail with them.
        let is_logged = is_logged && !(op.is_read() && self.settings.read_mode == ReadMode::Local);
        let newest = &self.in_flight.sequence.newest;
        match answered < if is_logged { newest.read } else { newest.write } {
            true => Err(Refusal::Wait(Stop::Waiting)),
            false => Ok((self.settings.read_mode, is_logged)),
        }
    }
}

#[cfg(test)]
mod tests;
