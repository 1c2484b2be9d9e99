//! Commands that concern the connection or this node alone: answered here and now, in their place among the others.

pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod connections;
pub(crate) mod help;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod pubsub;
pub(crate) mod read_mode;
pub(crate) mod sentinel;
pub(crate) mod staleness;
pub(crate) mod wait;

use super::{Burst, Desk, Replies, Session, Taken, wrong_number};
use crate::arguments::Args;
use crate::shared::view;
use quorate_resp::acl::DEFAULT;
use quorate_resp::command::Local;
use quorate_resp::reply::{Version, Writer};

/// Answers a command of the node's own.
pub(crate) fn answer(what: Local, session: &mut Session, desk: &mut Desk, args: Args) {
    desk.fronts.statistics().count_local(what);
    session.login.held_since = None;
    match what {
        Local::Acl => super::acl::commands::answer(session, desk, args),
        Local::Auth => auth(session, desk, args),
        Local::Client => client::answer(session, desk, args),
        Local::Cluster => cluster::answer(session, desk, args),
        Local::Command => command::answer(session, desk, args),
        Local::Config => config::answer(session, desk, args),
        Local::Echo => session.reply(desk, |out| out.bulk(args.at(1))),
        Local::Hello => hello(session, desk, args),
        Local::Ifversion | Local::Receipt => unreachable!("they wait for the queue, so `take` handles them"),
        Local::Info => info::answer(session, desk, args),
        Local::Latency => latency::latency(session, desk, args),
        Local::Module => module(session, desk, args),
        Local::Ping => ping(session, desk, args),
        Local::Quit => {
            session.reply(desk, |out| out.ok());
            session.input.is_closing = true;
        }
        // Cluster clients send READONLY by themselves, so it must not weaken reads.
        Local::Readonly | Local::Readwrite => session.reply(desk, |out| out.ok()),
        Local::Reset => reset(session, desk),
        Local::Role => info::role(session, desk),
        Local::Select => session.select(desk, args),
        Local::Sentinel => sentinel::answer(session, desk, args),
        Local::Slowlog => latency::slowlog(session, desk, args),
        Local::Subscribe
        | Local::Unsubscribe
        | Local::Psubscribe
        | Local::Punsubscribe
        | Local::Ssubscribe
        | Local::Sunsubscribe
        | Local::Pubsub => pubsub::answer(what, session, desk, args),
        Local::Time => time(session, desk),
        Local::Wait => wait::answer(session, desk, args),
        Local::Multi => session.multi(desk),
        Local::Discard => session.discard(desk),
        Local::Unwatch => {
            session.watch.token = 0;
            session.reply(desk, |out| out.ok());
        }
    }
}

/// Writes a reply that tells of what is on the desk.
pub(crate) fn compose(session: &mut Session, desk: &mut Desk, write: impl FnOnce(&Desk, &mut Writer)) {
    let mut bytes = Vec::new();
    write(desk, &mut Writer::new(&mut bytes, session.settings.version));
    session.reply(desk, |out| out.raw(&bytes));
}

/// HELP, and Redis's text for a subcommand that there is not.
pub(crate) fn other_subcommand(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "HELP")
        && args.len() == 2
        && let Some(lines) = help::of(args.at(0))
    {
        return session.reply(desk, |out| {
            out.array(lines.clone().count());
            lines.for_each(|line| out.simple(&line));
        });
    }
    let quoted = |index: usize| {
        let arg = args.at(index);
        String::from_utf8_lossy(&arg[..arg.len().min(128)]).into_owned()
    };
    let text = format!("ERR unknown subcommand '{}'. Try {} HELP.", quoted(1), quoted(0).to_uppercase());
    session.error(desk, &text);
}

/// A decimal number, as Redis reads arguments.
pub(crate) fn integer(arg: &[u8]) -> Option<i64> {
    std::str::from_utf8(arg).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

pub(crate) const COSTLY_PATTERN: &str = "ERR comparing this pattern takes too long; use a shorter one";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
const NO_PASSWORD_SET: &str = "ERR AUTH <password> called without any password configured for the default user. Are \
                               you sure your configuration is correct?";
const HELLO_NEEDS_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
                                <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
                                RESP protocol version at the same time";

/// Takes `AUTH` or `HELLO`, which wait if they carry a password that cannot be checked yet.
#[inline(never)]
pub(crate) fn log_in(
    what: Local,
    session: &mut Session,
    desk: &mut Desk,
    args: Args,
    burst: &Burst,
) -> Taken {
    if what == Local::Hello
        && args.len() == 4
        && args.is(2, "CONSOLE")
        && desk.fronts.is_console_secret(args.at(3))
    {
        session.login.is_console = true;
        session.reply(desk, |out| out.ok());
        return Taken::Yes;
    }
    let given = if what == Local::Auth {
        credentials(args)
    } else {
        greeting(args).ok().and_then(|it| it.credentials)
    };
    let outcome = match given {
        Some(given) => session.await_login(desk, given, burst),
        None => session.await_certificate_user(desk, burst),
    };
    if let Err(stop) = outcome {
        return Taken::Not(stop);
    }
    answer(what, session, desk, args);
    Taken::Yes
}

/// The user and the password of `AUTH`.
fn credentials<'a>(args: Args<'a>) -> Option<(&'a [u8], &'a [u8])> {
    match args.len() {
        2 => Some((DEFAULT.as_bytes(), args.at(1))),
        3 => Some((args.at(1), args.at(2))),
        _ => None,
    }
}

fn auth(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.len() == 2 && session.is_default_open(desk) {
        return session.error(desk, NO_PASSWORD_SET);
    }
    let Some((user, password)) = credentials(args) else { return session.error(desk, "ERR syntax error") };
    match session.log_in(desk, user, password) {
        Ok(()) => session.reply(desk, |out| out.ok()),
        Err(error) => session.error(desk, &error),
    }
}

/// What a HELLO asks for, beyond its version.
#[derive(Default)]
struct Greeting<'a> {
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

fn greeting<'a>(args: Args<'a>) -> Result<Greeting<'a>, usize> {
    let mut greeting = Greeting::default();
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "AUTH") && at + 2 < args.len() {
            greeting.credentials = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if args.is(at, "SETNAME") && at + 1 < args.len() {
            greeting.name = Some(args.at(at + 1));
            at += 2;
        } else {
            return Err(at);
        }
    }
    Ok(greeting)
}

fn hello(session: &mut Session, desk: &mut Desk, args: Args) {
    let version = match args.get(1).map(integer) {
        None => session.settings.version,
        Some(Some(2)) => Version::Resp2,
        Some(Some(3)) => Version::Resp3,
        Some(Some(_)) => return session.error(desk, "NOPROTO unsupported protocol version"),
        Some(None) => return session.error(desk, "ERR Protocol version is not an integer or out of range"),
    };
    let greeting = match greeting(args) {
        Ok(greeting) => greeting,
        Err(at) => {
            let option = String::from_utf8_lossy(&args.at(at)[..args.at(at).len().min(128)]).into_owned();
            return session.error(desk, &format!("ERR Syntax error in HELLO option '{option}'"));
        }
    };
    if let Some((user, password)) = greeting.credentials
        && let Err(error) = session.log_in(desk, user, password)
    {
        return session.error(desk, &error);
    }
    if !session.login.is_authenticated {
        return session.error(desk, HELLO_NEEDS_AUTH);
    }
    if let Some(name) = greeting.name
        && let Err(text) = client::set_name(session, desk, name)
    {
        return session.error(desk, &text);
    }
    session.settings.version = version;
    let id = client::identity(session, desk).map_or(0, |identity| {
        identity.version = version;
        identity.id
    });
    compose(session, desk, |desk, out| {
        out.map(7);
        out.bulk(b"server");
        out.bulk(b"redis");
        out.bulk(b"version");
        out.bulk(view::REDIS_VERSION.as_bytes());
        out.bulk(b"proto");
        out.integer(if version == Version::Resp3 { 3 } else { 2 });
        out.bulk(b"id");
        out.integer(id as i64);
        out.bulk(b"mode");
        out.bulk(b"standalone");
        out.bulk(b"role");
        out.bulk(if desk.is_master() { b"master" } else { b"replica" });
        out.bulk(b"modules");
        write_modules(out);
    });
}

fn ping(session: &mut Session, desk: &mut Desk, args: Args) {
    match args.len() {
        1 | 2 if session.is_listening_only() => session.reply(desk, |out| {
            out.array(2);
            out.bulk(b"pong");
            out.bulk(args.get(1).unwrap_or_default());
        }),
        1 => session.reply(desk, |out| out.simple("PONG")),
        2 => session.reply(desk, |out| out.bulk(args.at(1))),
        _ => session.error(desk, &wrong_number("ping")),
    }
}

fn reset(session: &mut Session, desk: &mut Desk) {
    session.end_transaction();
    session.unsubscribe_all(desk);
    session.settings.version = Version::Resp2;
    session.output.replies = Replies::On;
    client::set_relaxed(session, desk, None);
    read_mode::set(session, desk, Default::default());
    session.set_deferring(false);
    session.set_database(desk, 0);
    session.log_out(desk);
    if let Some(identity) = client::identity(session, desk) {
        identity.name.clear();
        identity.version = Version::Resp2;
    }
    session.reply(desk, |out| out.simple("RESET"));
}

fn time(session: &mut Session, desk: &mut Desk) {
    let millis = desk.clock.0;
    session.reply(desk, |out| out.time(millis));
}

/// The modules of Redis whose commands are built in, with the versions that libraries may assume.
const MODULES: [(&str, i64); 2] = [("search", 21_000), ("ReJSON", 20_800)];

fn write_modules(out: &mut Writer) {
    out.array(MODULES.len());
    for (name, version) in MODULES {
        out.map(4);
        ["name", name, "ver"].iter().for_each(|word| out.bulk(word.as_bytes()));
        out.integer(version);
        ["path", "", "args"].iter().for_each(|word| out.bulk(word.as_bytes()));
        out.array(0);
    }
}

fn module(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "LIST") && args.len() == 2 {
        return session.reply(desk, write_modules);
    }
    if ["LOAD", "LOADEX", "UNLOAD"].iter().any(|name| args.is(1, name)) {
        return session.error(desk, "ERR modules are not supported; the JSON and FT commands are built in");
    }
    other_subcommand(session, desk, args);
}

#[cfg(test)]
mod tests;
