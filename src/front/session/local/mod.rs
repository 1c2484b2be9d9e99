//! Commands that concern only the connection or this node. The front end answers them itself, in order with
//! the other replies.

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

use super::{CommandCounts, Replies, Session, SessionContext, Taken, wrong_number};
use crate::arguments::Args;
use crate::shared::view;
use quorate_resp::acl::DEFAULT;
use quorate_resp::command::Local;
use quorate_resp::reply::{Version, Writer};

/// Answers a local command.
pub(crate) fn answer(what: Local, session: &mut Session, context: &mut SessionContext, args: Args) {
    context.front_ends.statistics().count_local(what);
    session.login.held_since = None;
    match what {
        Local::Acl => super::acl::commands::answer(session, context, args),
        Local::Auth => auth(session, context, args),
        Local::Client => client::answer(session, context, args),
        Local::Cluster => cluster::answer(session, context, args),
        Local::Command => command::answer(session, context, args),
        Local::Config => config::answer(session, context, args),
        Local::Echo => session.reply(context, |out| out.bulk(args.at(1))),
        Local::Hello => hello(session, context, args),
        Local::Ifversion | Local::Receipt => unreachable!("they wait for the queue, so `take` handles them"),
        Local::Info => info::answer(session, context, args),
        Local::Latency => latency::latency(session, context, args),
        Local::Module => module(session, context, args),
        Local::Ping => ping(session, context, args),
        Local::Quit => {
            session.reply(context, |out| out.ok());
            session.input.is_closing = true;
        }
        // Cluster clients send READONLY by themselves, so it must not weaken reads.
        Local::Readonly | Local::Readwrite => {
            session.cluster_client.iter_mut().for_each(|it| it.reads_anywhere = what == Local::Readonly);
            session.reply(context, |out| out.ok());
        }
        Local::Reset => reset(session, context),
        Local::Role => info::role(session, context),
        Local::Select => session.select(context, args),
        Local::Sentinel => sentinel::answer(session, context, args),
        Local::Slowlog => latency::slowlog(session, context, args),
        Local::Subscribe
        | Local::Unsubscribe
        | Local::Psubscribe
        | Local::Punsubscribe
        | Local::Ssubscribe
        | Local::Sunsubscribe
        | Local::Pubsub => pubsub::answer(what, session, context, args),
        Local::Time => time(session, context),
        Local::Wait => wait::answer(session, context, args),
        Local::Multi => session.multi(context),
        Local::Discard => session.discard(context),
        Local::Unwatch => {
            session.watch.token = 0;
            session.reply(context, |out| out.ok());
        }
    }
}

/// Writes a reply that needs to read the `SessionContext`.
pub(crate) fn compose(
    session: &mut Session,
    context: &mut SessionContext,
    write: impl FnOnce(&SessionContext, &mut Writer),
) {
    let mut bytes = Vec::new();
    write(context, &mut Writer::new(&mut bytes, session.settings.version));
    session.reply(context, |out| out.raw(&bytes));
}

/// Answers `HELP`, or gives Redis's error for an unknown subcommand.
pub(crate) fn other_subcommand(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(1, "HELP")
        && args.len() == 2
        && let Some(lines) = help::of(args.at(0))
    {
        return session.reply(context, |out| {
            out.array(lines.clone().count());
            lines.for_each(|line| out.simple(&line));
        });
    }
    let quoted = |index: usize| {
        let arg = args.at(index);
        String::from_utf8_lossy(&arg[..arg.len().min(128)]).into_owned()
    };
    let text = format!("ERR unknown subcommand '{}'. Try {} HELP.", quoted(1), quoted(0).to_uppercase());
    session.error(context, &text);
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
    context: &mut SessionContext,
    args: Args,
    counts: &CommandCounts,
) -> Taken {
    if what == Local::Hello
        && args.len() == 4
        && args.is(2, "CONSOLE")
        && context.front_ends.is_console_secret(args.at(3))
    {
        session.login.is_console = true;
        session.reply(context, |out| out.ok());
        return Taken::Yes;
    }
    let given = if what == Local::Auth {
        credentials(args)
    } else {
        greeting(args).ok().and_then(|it| it.credentials)
    };
    let outcome = match given {
        Some(given) => session.await_login(context, given, counts),
        None => session.await_certificate_user(context, counts),
    };
    if let Err(stop) = outcome {
        return Taken::Not(stop);
    }
    answer(what, session, context, args);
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

fn auth(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.len() == 2 && session.is_default_open(context) {
        return session.error(context, NO_PASSWORD_SET);
    }
    let Some((user, password)) = credentials(args) else { return session.error(context, "ERR syntax error") };
    match session.log_in(context, user, password) {
        Ok(()) => session.reply(context, |out| out.ok()),
        Err(error) => session.error(context, &error),
    }
}

/// What a HELLO asks for, beyond its version.
#[derive(Default)]
struct Greeting<'a> {
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

/// Parses the options of `HELLO`. The error is the position of an invalid one.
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

fn hello(session: &mut Session, context: &mut SessionContext, args: Args) {
    let version = match args.get(1).map(integer) {
        None => session.settings.version,
        Some(Some(2)) => Version::Resp2,
        Some(Some(3)) => Version::Resp3,
        Some(Some(_)) => return session.error(context, "NOPROTO unsupported protocol version"),
        Some(None) => {
            return session.error(context, "ERR Protocol version is not an integer or out of range");
        }
    };
    let greeting = match greeting(args) {
        Ok(greeting) => greeting,
        Err(at) => {
            let option = String::from_utf8_lossy(&args.at(at)[..args.at(at).len().min(128)]).into_owned();
            return session.error(context, &format!("ERR Syntax error in HELLO option '{option}'"));
        }
    };
    if let Some((user, password)) = greeting.credentials
        && let Err(error) = session.log_in(context, user, password)
    {
        return session.error(context, &error);
    }
    if !session.login.is_authenticated {
        return session.error(context, HELLO_NEEDS_AUTH);
    }
    if let Some(name) = greeting.name
        && let Err(text) = client::set_name(session, context, name)
    {
        return session.error(context, &text);
    }
    session.settings.version = version;
    let id = client::identity(session, context).map_or(0, |identity| {
        identity.version = version;
        identity.id
    });
    compose(session, context, |context, out| {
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
        out.bulk(if context.is_master() { b"master" } else { b"replica" });
        out.bulk(b"modules");
        write_modules(out);
    });
}

fn ping(session: &mut Session, context: &mut SessionContext, args: Args) {
    match args.len() {
        1 | 2 if session.is_listening_only() => session.reply(context, |out| {
            out.array(2);
            out.bulk(b"pong");
            out.bulk(args.get(1).unwrap_or_default());
        }),
        1 => session.reply(context, |out| out.simple("PONG")),
        2 => session.reply(context, |out| out.bulk(args.at(1))),
        _ => session.error(context, &wrong_number("ping")),
    }
}

fn reset(session: &mut Session, context: &mut SessionContext) {
    session.end_transaction();
    session.unsubscribe_all(context);
    session.settings.version = Version::Resp2;
    session.output.replies = Replies::On;
    client::set_relaxed(session, context, None);
    read_mode::set(session, context, Default::default());
    session.set_deferring(false);
    session.cluster_client.iter_mut().for_each(|it| it.reads_anywhere = false);
    session.set_database(context, 0);
    session.log_out(context);
    if let Some(identity) = client::identity(session, context) {
        identity.name.clear();
        identity.version = Version::Resp2;
    }
    session.reply(context, |out| out.simple("RESET"));
}

fn time(session: &mut Session, context: &mut SessionContext) {
    let millis = context.clock.0;
    session.reply(context, |out| out.time(millis));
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

fn module(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(1, "LIST") && args.len() == 2 {
        return session.reply(context, write_modules);
    }
    if ["LOAD", "LOADEX", "UNLOAD"].iter().any(|name| args.is(1, name)) {
        return session
            .error(context, "ERR modules are not supported; the JSON and FT commands are built in");
    }
    other_subcommand(session, context, args);
}

#[cfg(test)]
mod tests;
