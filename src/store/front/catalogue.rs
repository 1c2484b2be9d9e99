//! COMMAND: describes the supported commands to clients.

use super::local::{compose, other_subcommand};
use super::session::{Args, Desk, Session, wrong_number};
use crate::resp::command::{Command, Flags, Group, Keys, Kind};
use crate::resp::glob::Pattern;
use crate::resp::keys::{self, KeyLayout};
use crate::resp::reply::Writer;
use crate::resp::table::{self, COMMANDS};
use crate::resp::{Op, acl};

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
    let (op, has_arity) = match table::find(name) {
        None => return out.error("ERR Invalid command specified"),
        Some(command) => match command.kind {
            Kind::Data(op) if !op.key_access().is_empty() => (op, command.accepts(args.len() - 2)),
            _ => return out.error("ERR The command has no key arguments"),
        },
    };
    if !has_arity {
        return out.error("ERR Invalid number of arguments specified for command");
    }
    let keys: Vec<&[u8]> = op.keys(args.from(3)).collect();
    if keys.is_empty() && op.group() != Group::Scripting {
        return out.error("ERR Invalid arguments specified for command");
    }
    let specs: Vec<&str> = op.key_access().split(", ").collect();
    out.array(keys.len());
    for (index, key) in keys.into_iter().enumerate() {
        if with_flags {
            out.array(2);
        }
        out.bulk(key);
        if with_flags && op == Op::Set {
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
    let (layout, access) = match command.kind {
        Kind::Data(op) => (op.key_layout(), op.key_access()),
        Kind::Local(_) => (keys::NONE, ""),
    };
    let more = [(Flags::PUBSUB, "pubsub"), (Flags::NOSCRIPT, "noscript"), (Flags::BLOCKING, "blocking")];
    let flags = Flags::NAMES.iter().chain(&more).filter(|(flag, _)| command.flags.has(*flag));
    let is_movable = matches!(layout, KeyLayout::Counted { .. } | KeyLayout::Streams);
    let flags = flags.map(|(_, name)| *name).chain(is_movable.then_some("movablekeys"));
    out.set(flags.clone().count());
    flags.for_each(|name| out.simple(name));
    let Keys { first, last, step } = command.keys;
    [first, last, step].into_iter().for_each(|place| out.integer(i64::from(place)));
    out.set(categories(command).count());
    categories(command).for_each(|name| out.simple(&format!("@{name}")));
    out.array(0);
    let specs: Vec<&str> = access.split_terminator(", ").collect();
    // Redis sends a set of maps here, which some RESP3 decoders refuse.
    out.array(specs.len());
    for (index, flags) in specs.iter().enumerate() {
        out.map(3);
        out.bulk(b"flags");
        words(flags, out);
        key_spec(layout, index as i64, index + 1 == specs.len(), out);
    }
    out.array(0);
}

/// How to find the key at `index`. The last specification also covers the remaining keys.
fn key_spec(layout: KeyLayout, index: i64, is_last: bool, out: &mut Writer) {
    let head = |out: &mut Writer, name: &str, kind: &str, pairs: usize| {
        out.bulk(name.as_bytes());
        out.map(2);
        ["type", kind, "spec"].iter().for_each(|word| out.bulk(word.as_bytes()));
        out.map(pairs);
    };
    let numbers = |out: &mut Writer, pairs: &[(&str, i64)]| {
        for (name, value) in pairs {
            out.bulk(name.as_bytes());
            out.integer(*value);
        }
    };
    let range =
        |last: i8, step: i8, limit| [("lastkey", last.into()), ("keystep", step.into()), ("limit", limit)];
    let Keys { first, last, step } = layout.fixed();
    let (begin, kind, find) = match layout {
        KeyLayout::Streams => (None, "range", range(-1, 1, 2)),
        KeyLayout::Counted { at, .. } if is_last => {
            (Some(at.into()), "keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])
        }
        _ => (Some(i64::from(first) + index), "range", range(if is_last { last.min(0) } else { 0 }, step, 0)),
    };
    if let Some(position) = begin {
        head(out, "begin_search", "index", 1);
        numbers(out, &[("index", position)]);
    } else {
        head(out, "begin_search", "keyword", 2);
        ["keyword", "STREAMS"].iter().for_each(|word| out.bulk(word.as_bytes()));
        numbers(out, &[("startfrom", 1)]);
    }
    head(out, "find_keys", kind, 3);
    numbers(out, &find);
}

/// The ACL categories that Redis gives the command, in its order.
fn categories(command: &Command) -> impl Iterator<Item = &'static str> {
    acl::categories::names(acl::categories::of(command, None))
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
