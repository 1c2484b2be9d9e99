//! `CLIENT`: describes the connections, and changes this connection's name and settings.

use super::{other_subcommand, read_mode, staleness};
use crate::arguments::Args;
use crate::session::{Identity, Replies, Session, SessionContext, deferred, wrong_number};
use quorate_core::base::ReadMode;
use quorate_resp::acl::DEFAULT;
use quorate_resp::acl::categories::subcommand;
use quorate_resp::reply::Version;
use std::fmt::Write;

/// The maximum length of a name, library name or library version, in bytes. These are kept for every
/// connection.
const NAME_BYTES_MAX: usize = 256;

/// This connection's entry in the front end's list of connections.
pub(crate) fn identity<'d>(session: &Session, context: &'d mut SessionContext) -> Option<&'d mut Identity> {
    context.directory.get_mut(session.conn_id as usize)?.as_mut()
}

/// Names the connection. An empty name removes the name.
pub(crate) fn set_name(session: &Session, context: &mut SessionContext, name: &[u8]) -> Result<(), String> {
    let name = checked("Client names", name)?;
    if let Some(identity) = identity(session, context) {
        identity.name = name;
    }
    Ok(())
}

/// Sets whether the connection's commands may overtake its earlier ones for other groups. With `None`, the
/// setting of its user applies, or else that of `default`.
pub(crate) fn set_relaxed(session: &mut Session, context: &mut SessionContext, chosen: Option<bool>) {
    let mut accounts = session.login.account.iter().chain(context.access.table.users.get(DEFAULT));
    let is_relaxed = chosen.or_else(|| accounts.find_map(|account| account.user.is_relaxed)) == Some(true);
    (session.settings.chosen_order, session.in_flight.sequence.is_relaxed) = (chosen, is_relaxed);
    if let Some(identity) = identity(session, context) {
        identity.is_relaxed = is_relaxed;
    }
}

/// Validates a name. `CLIENT LIST` separates its fields by spaces, so characters that would break a line are
/// refused, as in Redis.
fn checked(what: &str, name: &[u8]) -> Result<Vec<u8>, String> {
    if !name.iter().all(|b| b.is_ascii_graphic()) {
        return Err(format!("ERR {what} cannot contain spaces, newlines or special characters."));
    }
    if NAME_BYTES_MAX < name.len() {
        return Err(format!("ERR {what} cannot be longer than {NAME_BYTES_MAX} bytes."));
    }
    Ok(name.to_vec())
}

pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    let now = context.now;
    if let Some(identity) = identity(session, context) {
        // The asking connection is not idle.
        (identity.active, identity.command) = (now, "client");
    }
    if let Some(subcommand) = subcommand("client", args.at(1)).filter(|it| !it.accepts(args.len())) {
        return session.error(context, &wrong_number(&format!("client|{}", subcommand.name)));
    }
    if args.is(1, "SETNAME") {
        done(set_name(session, context, args.at(2)), session, context);
    } else if args.is(1, "GETNAME") {
        let name =
            identity(session, context).map(|identity| identity.name.clone()).filter(|name| !name.is_empty());
        session.reply(context, |out| out.bulk_or_null(name.as_deref()));
    } else if args.is(1, "SETINFO") {
        done(set_info(session, context, args), session, context);
    } else if args.is(1, "ID") {
        let id = identity(session, context).map_or(0, |identity| identity.id);
        session.reply(context, |out| out.integer(id as i64));
    } else if args.is(1, "INFO") {
        let line =
            identity(session, context).cloned().map(|identity| line(session.conn_id, &identity, context));
        session.reply(context, |out| out.verbatim(&line.unwrap_or_default()));
    } else if args.is(1, "LIST") {
        super::connections::list(session, context, args);
    } else if args.is(1, "KILL") {
        super::connections::kill(session, context, args);
    } else if args.is(1, "UNBLOCK") {
        super::connections::unblock(session, context, args);
    } else if args.is(1, "REPLY") {
        reply(session, context, args);
    } else if args.is(1, "READMODE") {
        read_mode::answer(session, context, args);
    } else if args.is(1, "STALENESS") {
        staleness::staleness(session, context);
    } else if args.is(1, "WRITEMODE") {
        deferred::write_mode(session, context, args);
    } else if args.is(1, "ORDER") {
        if !args.is(2, "RELAXED") && !args.is(2, "STRICT") {
            return session
                .error(context, "ERR syntax error; use CLIENT ORDER STRICT or CLIENT ORDER RELAXED");
        }
        set_relaxed(session, context, Some(args.is(2, "RELAXED")));
        session.reply(context, |out| out.ok());
    } else if args.is(1, "NO-EVICT") || args.is(1, "NO-TOUCH") {
        let known = args.is(2, "ON") || args.is(2, "OFF");
        done(if known { Ok(()) } else { Err("ERR syntax error".to_string()) }, session, context);
    } else if args.is(1, "TRACKING") {
        session.error(context, "ERR client-side caching is not supported by this server");
    } else if args.is(1, "GETREDIR") {
        session.reply(context, |out| out.integer(-1));
    } else {
        other_subcommand(session, context, args);
    }
}

fn done(result: Result<(), String>, session: &mut Session, context: &mut SessionContext) {
    match result {
        Ok(()) => session.reply(context, |out| out.ok()),
        Err(text) => session.error(context, &text),
    }
}

fn set_info(session: &Session, context: &mut SessionContext, args: Args) -> Result<(), String> {
    let library = args.is(2, "LIB-NAME");
    if !library && !args.is(2, "LIB-VER") {
        let option = String::from_utf8_lossy(&args.at(2)[..args.at(2).len().min(128)]).into_owned();
        return Err(format!("ERR Unrecognized option '{option}'"));
    }
    let value = checked(if library { "lib-name" } else { "lib-ver" }, args.at(3))?;
    if let Some(identity) = identity(session, context) {
        *if library { &mut identity.library } else { &mut identity.library_version } = value;
    }
    Ok(())
}

/// `CLIENT REPLY`. `ON` is answered, but `OFF` and `SKIP` are not. `SKIP` changes nothing while replies are
/// off.
fn reply(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(2, "ON") {
        session.output.replies = Replies::On;
        session.reply(context, |out| out.ok());
    } else if args.is(2, "OFF") {
        session.output.replies = Replies::Off;
        session.no_reply(context);
    } else if args.is(2, "SKIP") {
        session.no_reply(context);
        if session.output.replies == Replies::On {
            session.output.replies = Replies::SkipNext;
        }
    } else {
        session.error(context, "ERR syntax error");
    }
}

/// A line of CLIENT LIST. None of its names has a space.
pub(crate) fn line(conn_id: u32, identity: &Identity, context: &SessionContext) -> String {
    let (now, subscriptions) = (context.now, context.subscribers.counts(conn_id));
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
            None if context.waiters.is_shown(conn_id) => "b",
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
            false if context.groups.is_single() => "",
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
