//! COMMAND: describes the supported commands to clients.

use super::local::{compose, other_subcommand};
use super::session::{Args, Desk, Session, wrong_number};
use crate::resp::Op;
use crate::resp::command::{Command, Flags, Group, Keys, Kind, Local};
use crate::resp::glob::Pattern;
use crate::resp::reply::Writer;
use crate::resp::table::{self, COMMANDS};

pub(super) fn answer(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.len() == 1 {
        compose(session, desk, |_, out| all(out));
    } else if args.is(1, "COUNT") {
        if args.len() != 2 {
            return session.error(desk, &wrong_number("command|count"));
        }
        session.reply(desk, |out| out.integer(COMMANDS.len() as i64));
    } else if args.is(1, "LIST") {
        session.reply(desk, |out| list(args, out));
    } else if args.is(1, "GETKEYS") || args.is(1, "GETKEYSANDFLAGS") {
        session.reply(desk, |out| keys_of(args, out));
    } else if args.is(1, "INFO") {
        compose(session, desk, |_, out| if args.len() == 2 { all(out) } else { some(args, out) });
    } else if args.is(1, "DOCS") {
        compose(session, desk, |_, out| docs(args, out));
    } else {
        other_subcommand(session, desk, args);
    }
}

fn all(out: &mut Writer) {
    out.array(COMMANDS.len());
    COMMANDS.iter().for_each(|command| row(command, out));
}

fn some(args: Args, out: &mut Writer) {
    out.array(args.len() - 2);
    for name in args.from(2) {
        match table::find(name) {
            Some(command) => row(command, out),
            None => out.null(),
        }
    }
}

/// COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern].
fn list(args: Args, out: &mut Writer) {
    let by = |filter: &str| args.len() == 5 && args.is(2, "FILTERBY") && args.is(3, filter);
    let chosen: Vec<&Command> = if args.len() == 2 {
        COMMANDS.iter().collect()
    } else if by("PATTERN") {
        let lowercase = args.at(4).to_ascii_lowercase();
        let pattern = Pattern::new(&lowercase);
        COMMANDS.iter().filter(|command| pattern.matches(command.name.as_bytes())).collect()
    } else if by("ACLCAT") {
        COMMANDS.iter().filter(|command| categories(command).any(|name| args.is(4, name))).collect()
    } else if by("MODULE") {
        Vec::new()
    } else {
        return out.error("ERR syntax error");
    };
    out.array(chosen.len());
    chosen.iter().for_each(|command| out.bulk(command.name.as_bytes()));
}

/// COMMAND GETKEYS command arg..., COMMAND GETKEYSANDFLAGS command arg...
fn keys_of(args: Args, out: &mut Writer) {
    let with_flags = !args.is(1, "GETKEYS");
    let Some(name) = args.get(2) else {
        return out.error(&wrong_number(if with_flags {
            "command|getkeysandflags"
        } else {
            "command|getkeys"
        }));
    };
    let (command, count) = match table::find(name) {
        None => return out.error("ERR Invalid command specified"),
        Some(command) if command.keys.first == 0 => return out.error("ERR The command has no key arguments"),
        Some(command) if command.accepts(args.len() - 2) => (command, args.len() - 2),
        Some(_) => return out.error("ERR Invalid number of arguments specified for command"),
    };
    let Keys { first, last, step } = command.keys;
    let last = usize::try_from(last).unwrap_or(count - 1);
    let places = (first as usize..last + 1).step_by(step as usize);
    let specs = key_flags(command);
    out.array(places.len());
    for (index, place) in places.enumerate() {
        if with_flags {
            out.array(2);
        }
        out.bulk(args.at(2 + place));
        if with_flags && command.kind == Kind::Data(Op::Set) {
            let gets = (5..args.len()).any(|at| args.is(at, "GET"));
            words(if gets { "RW access update" } else { "OW update" }, out);
        } else if with_flags {
            words(specs[index.min(specs.len() - 1)], out);
        }
    }
}

fn words(text: &str, out: &mut Writer) {
    out.set(text.split(' ').count());
    text.split(' ').for_each(|word| out.simple(word));
}

/// A command's ten elements, of which tips and subcommands are left empty.
fn row(command: &Command, out: &mut Writer) {
    out.array(10);
    out.bulk(command.name.as_bytes());
    out.integer(i64::from(command.arity));
    let flags = Flags::NAMES.iter().filter(|(flag, _)| command.flags.has(*flag));
    out.set(flags.clone().count());
    flags.for_each(|(_, name)| out.simple(name));
    let Keys { first, last, step } = command.keys;
    [first, last, step].into_iter().for_each(|place| out.integer(i64::from(place)));
    out.set(categories(command).count());
    categories(command).for_each(|name| out.simple(&format!("@{name}")));
    out.array(0);
    let specs = key_flags(command);
    // Redis sends a set of maps here, which some RESP3 decoders refuse.
    out.array(specs.len());
    for (index, flags) in specs.iter().enumerate() {
        key_spec(flags, i64::from(first) + index as i64, command.keys, out);
    }
    out.array(0);
}

/// The key at `index`, or all keys from there on.
fn key_spec(flags: &str, index: i64, keys: Keys, out: &mut Writer) {
    out.map(3);
    out.bulk(b"flags");
    words(flags, out);
    let range = [("lastkey", i64::from(keys.last.min(0))), ("keystep", i64::from(keys.step)), ("limit", 0)];
    for (name, kind, spec) in
        [("begin_search", "index", &[("index", index)][..]), ("find_keys", "range", &range)]
    {
        out.bulk(name.as_bytes());
        out.map(2);
        ["type", kind, "spec"].iter().for_each(|word| out.bulk(word.as_bytes()));
        out.map(spec.len());
        for (name, value) in spec {
            out.bulk(name.as_bytes());
            out.integer(*value);
        }
    }
}

/// The ACL categories that Redis gives the command, in its order.
fn categories(command: &Command) -> impl Iterator<Item = &'static str> {
    let has = |flag| command.flags.has(flag);
    let is_data = matches!(command.kind, Kind::Data(_));
    let is_dangerous = matches!(
        command.kind,
        Kind::Data(Op::Flushall | Op::Flushdb | Op::Keys) | Kind::Local(Local::Info | Local::Role)
    );
    let all = [
        ("keyspace", is_data && matches!(command.group, Group::Generic | Group::Server)),
        ("read", has(Flags::READONLY)),
        ("write", has(Flags::WRITE)),
        ("hash", command.group == Group::Hash),
        ("string", command.group == Group::String),
        ("admin", has(Flags::ADMIN)),
        ("fast", has(Flags::FAST)),
        ("slow", !has(Flags::FAST)),
        ("dangerous", is_dangerous || has(Flags::ADMIN)),
        ("connection", command.group == Group::Connection),
        ("transaction", command.group == Group::Transactions),
    ];
    all.into_iter().filter_map(|(name, applies)| applies.then_some(name))
}

/// The flags of each of the command's key specifications in Redis.
fn key_flags(command: &Command) -> &'static [&'static str] {
    use Op::*;
    let Kind::Data(op) = command.kind else { return &[] };
    match op {
        Scan | Randomkey | Dbsize | Flushall | Flushdb | Keys | Exec | Once => &[],
        Stage | Staged | Fetch | Hold => &[],
        Strlen | Exists | Type | Hexists | Hlen | Hstrlen | Touch | Watch => &["RO"],
        Get | Getrange | Mget | Ttl | Pttl | Expiretime | Pexpiretime | Hget | Hmget | Hgetall | Hkeys
        | Hvals | Hscan => &["RO access"],
        Set => &["RW access update variable_flags"],
        Getex | Getset | Incr | Incrby | Decr | Decrby | Incrbyfloat | Hincrby | Hincrbyfloat => {
            &["RW access update"]
        }
        Setrange | Expire | Pexpire | Expireat | Pexpireat | Persist | Hset | Hmset => &["RW update"],
        ModelAggregate | ModelParams | ModelInfo | VersionCompare | VersionHeads | VersionGet
        | VersionList => &["RO access"],
        ModelCreate | ModelPush | VersionPublish | VersionMerge => &["RW insert"],
        Append | Hsetnx => &["RW insert"],
        Getdel => &["RW access delete"],
        Hdel => &["RW delete"],
        Del | Unlink => &["RM delete"],
        Mset | Setex | Psetex => &["OW update"],
        Msetnx | Setnx => &["OW insert"],
        Rename => &["RW access delete", "OW update"],
        Renamenx => &["RW access delete", "OW insert"],
        Copy => &["RO access", "OW update"],
    }
}

/// A name that is not known is left out.
fn docs(args: Args, out: &mut Writer) {
    let chosen: Vec<&Command> = match args.len() {
        2 => COMMANDS.iter().collect(),
        _ => args.from(2).filter_map(table::find).collect(),
    };
    out.map(chosen.len());
    for command in chosen {
        out.bulk(command.name.as_bytes());
        out.map(3);
        for (key, value) in
            [("summary", command.summary), ("since", command.since), ("group", command.group.name())]
        {
            out.bulk(key.as_bytes());
            out.bulk(value.as_bytes());
        }
    }
}
