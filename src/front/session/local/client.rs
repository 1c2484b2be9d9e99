//! CLIENT: who is connected, and what this connection is called and sent.

use super::{other_subcommand, read_mode, staleness};
use crate::arguments::Args;
use crate::session::{Desk, Identity, Replies, Session, deferred, wrong_number};
use quorate_core::base::ReadMode;
use quorate_resp::acl::DEFAULT;
use quorate_resp::acl::categories::subcommand;
use quorate_resp::reply::Version;
use std::fmt::Write;

/// Longest name, library name and library version, in bytes: all connections' are kept.
const NAME_BYTES_MAX: usize = 256;

/// What is known of the connection itself.
pub(crate) fn identity<'d>(session: &Session, desk: &'d mut Desk) -> Option<&'d mut Identity> {
    desk.directory.get_mut(session.seat as usize)?.as_mut()
}

/// Names the connection; an empty name takes the name away.
pub(crate) fn set_name(session: &Session, desk: &mut Desk, name: &[u8]) -> Result<(), String> {
    let name = checked("Client names", name)?;
    if let Some(identity) = identity(session, desk) {
        identity.name = name;
    }
    Ok(())
}

/// Sets whether the connection's commands may overtake its earlier ones for other groups. With `None`, its user decides.
pub(crate) fn set_relaxed(session: &mut Session, desk: &mut Desk, chosen: Option<bool>) {
    let mut accounts = session.login.account.iter().chain(desk.access.table.users.get(DEFAULT));
    let is_relaxed = chosen.or_else(|| accounts.find_map(|account| account.user.is_relaxed)) == Some(true);
    (session.settings.chosen_order, session.in_flight.sequence.is_relaxed) = (chosen, is_relaxed);
    if let Some(identity) = identity(session, desk) {
        identity.is_relaxed = is_relaxed;
    }
}

/// Names stand in lines that are split at spaces: letters that would break a line are refused, as in Redis.
fn checked(what: &str, name: &[u8]) -> Result<Vec<u8>, String> {
    if !name.iter().all(|b| b.is_ascii_graphic()) {
        return Err(format!("ERR {what} cannot contain spaces, newlines or special characters."));
    }
    if NAME_BYTES_MAX < name.len() {
        return Err(format!("ERR {what} cannot be longer than {NAME_BYTES_MAX} bytes."));
    }
    Ok(name.to_vec())
}

pub(crate) fn answer(session: &mut Session, desk: &mut Desk, args: Args) {
    let now = desk.now;
    if let Some(identity) = identity(session, desk) {
        // Whoever asks is not idle.
        (identity.active, identity.command) = (now, "client");
    }
    if let Some(subcommand) = subcommand("client", args.at(1)).filter(|it| !it.accepts(args.len())) {
        return session.error(desk, &wrong_number(&format!("client|{}", subcommand.name)));
    }
    if args.is(1, "SETNAME") {
        done(set_name(session, desk, args.at(2)), session, desk);
    } else if args.is(1, "GETNAME") {
        let name =
            identity(session, desk).map(|identity| identity.name.clone()).filter(|name| !name.is_empty());
        session.reply(desk, |out| out.bulk_or_null(name.as_deref()));
    } else if args.is(1, "SETINFO") {
        done(set_info(session, desk, args), session, desk);
    } else if args.is(1, "ID") {
        let id = identity(session, desk).map_or(0, |identity| identity.id);
        session.reply(desk, |out| out.integer(id as i64));
    } else if args.is(1, "INFO") {
        let line = identity(session, desk).cloned().map(|identity| line(session.seat, &identity, desk));
        session.reply(desk, |out| out.verbatim(&line.unwrap_or_default()));
    } else if args.is(1, "LIST") {
        super::connections::list(session, desk, args);
    } else if args.is(1, "KILL") {
        super::connections::kill(session, desk, args);
    } else if args.is(1, "REPLY") {
        reply(session, desk, args);
    } else if args.is(1, "READMODE") {
        read_mode::answer(session, desk, args);
    } else if args.is(1, "STALENESS") {
        staleness::staleness(session, desk);
    } else if args.is(1, "WRITEMODE") {
        deferred::write_mode(session, desk, args);
    } else if args.is(1, "ORDER") {
        if !args.is(2, "RELAXED") && !args.is(2, "STRICT") {
            return session.error(desk, "ERR syntax error; use CLIENT ORDER STRICT or CLIENT ORDER RELAXED");
        }
        set_relaxed(session, desk, Some(args.is(2, "RELAXED")));
        session.reply(desk, |out| out.ok());
    } else if args.is(1, "NO-EVICT") || args.is(1, "NO-TOUCH") {
        let known = args.is(2, "ON") || args.is(2, "OFF");
        done(if known { Ok(()) } else { Err("ERR syntax error".to_string()) }, session, desk);
    } else if args.is(1, "TRACKING") {
        session.error(desk, "ERR client-side caching is not supported by this server");
    } else if args.is(1, "GETREDIR") {
        session.reply(desk, |out| out.integer(-1));
    } else {
        other_subcommand(session, desk, args);
    }
}

fn done(result: Result<(), String>, session: &mut Session, desk: &mut Desk) {
    match result {
        Ok(()) => session.reply(desk, |out| out.ok()),
        Err(text) => session.error(desk, &text),
    }
}

fn set_info(session: &Session, desk: &mut Desk, args: Args) -> Result<(), String> {
    let library = args.is(2, "LIB-NAME");
    if !library && !args.is(2, "LIB-VER") {
        let option = String::from_utf8_lossy(&args.at(2)[..args.at(2).len().min(128)]).into_owned();
        return Err(format!("ERR Unrecognized option '{option}'"));
    }
    let value = checked(if library { "lib-name" } else { "lib-ver" }, args.at(3))?;
    if let Some(identity) = identity(session, desk) {
        *if library { &mut identity.library } else { &mut identity.library_version } = value;
    }
    Ok(())
}

/// ON is answered; OFF and SKIP are not, and SKIP changes nothing while replies are off.
fn reply(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(2, "ON") {
        session.output.replies = Replies::On;
        session.reply(desk, |out| out.ok());
    } else if args.is(2, "OFF") {
        session.output.replies = Replies::Off;
        session.no_reply(desk);
    } else if args.is(2, "SKIP") {
        session.no_reply(desk);
        if session.output.replies == Replies::On {
            session.output.replies = Replies::SkipNext;
        }
    } else {
        session.error(desk, "ERR syntax error");
    }
}

/// A line of CLIENT LIST. None of its names has a space.
pub(crate) fn line(seat: u32, identity: &Identity, desk: &Desk) -> String {
    let (now, subscriptions) = (desk.now, desk.subscribers.counts(seat));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let version = if identity.version == Version::Resp3 { 3 } else { 2 };
    let mut line = String::new();
    let written = writeln!(
        line,
        "id={} addr={} laddr={} name={} age={} idle={} flags={} db={} sub={} psub={} multi={} cmd={} user={} redir=-1 \
         resp={} lib-name={} lib-ver={}{}{}",
        identity.id,
        identity.peer,
        identity.local,
        text(&identity.name),
        now.since(identity.since).as_secs(),
        now.since(identity.active).as_secs(),
        match identity.queued {
            Some(_) => "x",
            None if desk.waiters.is_shown(seat) => "b",
            None if subscriptions != [0; 3] => "P",
            None => "N",
        },
        identity.database,
        subscriptions[0],
        subscriptions[1],
        identity.queued.map_or(-1, |queued| queued as i64),
        if identity.command.is_empty() { "NULL" } else { identity.command },
        identity.account.as_ref().map_or("default", |account| &account.user.name),
        version,
        text(&identity.library),
        text(&identity.library_version),
        match identity.is_relaxed {
            true => " order=relaxed",
            // With one group the line stays as Redis clients know it.
            false if desk.groups.is_single() => "",
            false => " order=strict",
        },
        // Some client libraries reject a field that they do not know.
        match identity.read_mode {
            ReadMode::Linearizable => String::new(),
            mode => format!(" read-mode={mode}"),
        },
    );
    written.expect("a string takes whatever is written");
    line
}
