//! COMMAND: describes the supported commands to clients.

use super::{COSTLY_PATTERN, compose, help, other_subcommand};
use crate::arguments::Args;
use crate::session::{Session, SessionContext, wrong_number};
use quorate_resp::Op;
use quorate_resp::acl::categories::{self, Subcommand};
use quorate_resp::command::keys::{self, KeyLayout};
use quorate_resp::command::{Command, Flags, Group, Keys, Kind};
use quorate_resp::glob::Pattern;
use quorate_resp::reply::Writer;
use quorate_resp::table::{self, COMMANDS};

/// The maximum number of names in one request, because a name of a few bytes yields kilobytes of description.
/// It exceeds the number of commands.
const NAMES_MAX: usize = 1024;

/// A command, or one of its subcommands.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    command: &'static Command,
    subcommand: Option<Subcommand>,
}

impl Entry {
    fn commands() -> impl Iterator<Item = Entry> {
        COMMANDS.iter().map(|command| Entry { command, subcommand: None })
    }
    /// Finds `get` or `config|get`.
    fn named(name: &[u8]) -> Option<Entry> {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        Entry::find(table::find(parts.next()?)?, parts.next())
    }
    /// The entry of the command line that begins at `at`.
    pub fn called(args: Args, at: usize) -> Option<Entry> {
        let command = table::find(args.at(at))?;
        Entry::find(command, args.get(at + 1).filter(|_| categories::has_subcommands(command.name)))
    }
    fn find(command: &'static Command, name: Option<&[u8]>) -> Option<Entry> {
        let subcommand = name.and_then(|name| categories::subcommand(command.name, name));
        (subcommand.is_some() == name.is_some()).then_some(Entry { command, subcommand })
    }
    fn children(self) -> impl Iterator<Item = Entry> {
        let all = categories::subcommands(self.command.name).take_while(move |_| self.subcommand.is_none());
        all.map(move |subcommand| Entry { subcommand: Some(subcommand), ..self })
    }
    pub fn name(self) -> String {
        self.subcommand.map_or(self.command.name.into(), |it| format!("{}|{}", self.command.name, it.name))
    }
    pub fn accepts(self, count: usize) -> bool {
        self.subcommand.map_or(self.command.accepts(count), |it| it.accepts(count))
    }
    /// The opcode that describes its keys.
    fn keyed_op(self) -> Option<Op> {
        let Kind::Data(op) = self.command.kind else { return None };
        self.subcommand.is_none_or(|it| it.name != "help").then_some(op)
    }
    /// Its ACL categories, in the order of Redis.
    fn categories(self) -> impl Iterator<Item = &'static str> {
        categories::names(categories::of(self.command, self.subcommand.map(|it| it.name.as_bytes())))
    }
    fn has(self, flag: Flags) -> bool {
        match (self.subcommand, flag) {
            (Some(_), Flags::ADMIN) => self.categories().any(|name| name == "admin"),
            (Some(it), Flags::DENYOOM) if !it.name.starts_with("create") => false,
            _ => self.command.flags.has(flag),
        }
    }
}

pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.len() == 1 {
        compose(session, context, |_, out| all(out));
    } else if args.is(1, "COUNT") {
        if args.len() != 2 {
            return session.error(context, &wrong_number("command|count"));
        }
        session.reply(context, |out| out.integer(COMMANDS.len() as i64));
    } else if args.is(1, "LIST") {
        list(session, context, args);
    } else if args.is(1, "GETKEYS") || args.is(1, "GETKEYSANDFLAGS") {
        session.reply(context, |out| keys_of(args, out));
    } else if NAMES_MAX + 2 < args.len() && (args.is(1, "INFO") || args.is(1, "DOCS")) {
        let error = format!(
            "ERR {} names exceed the limit of {NAMES_MAX}; name none to get all commands",
            args.len() - 2
        );
        session.error(context, &error);
    } else if args.is(1, "INFO") {
        compose(session, context, |_, out| if args.len() == 2 { all(out) } else { some(args, out) });
    } else if args.is(1, "DOCS") {
        compose(session, context, |_, out| docs(args, out));
    } else {
        other_subcommand(session, context, args);
    }
}

fn all(out: &mut Writer) {
    out.array(COMMANDS.len());
    Entry::commands().for_each(|entry| row(entry, out));
}

fn some(args: Args, out: &mut Writer) {
    out.array(args.len() - 2);
    for name in args.from(2) {
        match Entry::named(name) {
            Some(entry) => row(entry, out),
            None => out.null(),
        }
    }
}

/// COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern].
fn list(session: &mut Session, context: &mut SessionContext, args: Args) {
    let by = |filter: &str| args.len() == 5 && args.is(2, "FILTERBY") && args.is(3, filter);
    let all = Entry::commands().flat_map(|entry| std::iter::once(entry).chain(entry.children()));
    context.composed += 32 * COMMANDS.len();
    let names: Vec<String> = if args.len() == 2 {
        all.map(Entry::name).collect()
    } else if by("PATTERN") {
        let lowercase = args.at(4).to_ascii_lowercase();
        let pattern = Pattern::new(&lowercase);
        let names = all.map(Entry::name).filter(|name| pattern.matches(name.as_bytes())).collect();
        context.composed += pattern.steps();
        if pattern.is_too_costly() {
            return session.error(context, COSTLY_PATTERN);
        }
        names
    } else if by("ACLCAT") {
        all.filter(|entry| entry.categories().any(|name| args.is(4, name))).map(Entry::name).collect()
    } else if by("MODULE") {
        Vec::new()
    } else {
        return session.error(context, "ERR syntax error");
    };
    session.reply(context, |out| {
        out.array(names.len());
        names.iter().for_each(|name| out.bulk(name.as_bytes()));
    });
}

/// COMMAND GETKEYS command arg..., COMMAND GETKEYSANDFLAGS command arg...
fn keys_of(args: Args, out: &mut Writer) {
    let with_flags = !args.is(1, "GETKEYS");
    if args.len() < 3 {
        return out.error(&wrong_number(if with_flags {
            "command|getkeysandflags"
        } else {
            "command|getkeys"
        }));
    }
    let Some(entry) = Entry::called(args, 2) else { return out.error("ERR Invalid command specified") };
    let Some(op) = entry.keyed_op().filter(|op| !op.key_access().is_empty()) else {
        return out.error("ERR The command has no key arguments");
    };
    if !entry.accepts(args.len() - 2) {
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

/// Writes the ten elements that describe a command in `COMMAND INFO`. The element with Redis's command tips
/// is left empty.
fn row(entry: Entry, out: &mut Writer) {
    out.array(10);
    out.bulk(entry.name().as_bytes());
    out.integer(entry.subcommand.map_or(entry.command.arity, |it| it.arity).into());
    let (layout, access) = entry.keyed_op().map_or((keys::NONE, ""), |op| (op.key_layout(), op.key_access()));
    let more = [(Flags::PUBSUB, "pubsub"), (Flags::NOSCRIPT, "noscript"), (Flags::BLOCKING, "blocking")];
    let flags = Flags::NAMES.iter().chain(&more).filter(|(flag, _)| entry.has(*flag));
    let is_movable =
        matches!(layout, KeyLayout::Counted { .. } | KeyLayout::Streams | KeyLayout::StoreOption { .. });
    let flags = flags.map(|(_, name)| *name).chain(is_movable.then_some("movablekeys"));
    out.set(flags.clone().count());
    flags.for_each(|name| out.simple(name));
    let Keys { first, last, step } = layout.fixed();
    [first, last, step].into_iter().for_each(|place| out.integer(i64::from(place)));
    out.set(entry.categories().count());
    entry.categories().for_each(|name| out.simple(&format!("@{name}")));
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
    out.array(entry.children().count());
    entry.children().for_each(|child| row(child, out));
}

/// Writes Redis's key specification for the key at `index`. The last specification also covers the remaining
/// keys.
fn key_spec(layout: KeyLayout, index: i64, is_last: bool, out: &mut Writer) {
    let header = |out: &mut Writer, name: &str, kind: &str, pairs: usize| {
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
        KeyLayout::Streams => (Err(("STREAMS", 1)), "range", range(-1, 1, 2)),
        KeyLayout::StoreOption { from } if is_last => (Err(("STORE", from)), "range", range(0, 1, 0)),
        KeyLayout::Counted { at, .. } if is_last => {
            (Ok(at.into()), "keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])
        }
        _ => (Ok(i64::from(first) + index), "range", range(if is_last { last.min(0) } else { 0 }, step, 0)),
    };
    match begin {
        Ok(position) => {
            header(out, "begin_search", "index", 1);
            numbers(out, &[("index", position)]);
        }
        Err((keyword, from)) => {
            header(out, "begin_search", "keyword", 2);
            ["keyword", keyword].iter().for_each(|word| out.bulk(word.as_bytes()));
            numbers(out, &[("startfrom", from.into())]);
        }
    }
    header(out, "find_keys", kind, 3);
    numbers(out, &find);
}

/// `COMMAND DOCS`. An unknown name is left out.
fn docs(args: Args, out: &mut Writer) {
    let chosen: Vec<Entry> = match args.len() {
        2 => Entry::commands().collect(),
        _ => args.from(2).filter_map(Entry::named).collect(),
    };
    write_docs(&chosen, out);
}

fn write_docs(entries: &[Entry], out: &mut Writer) {
    out.map(entries.len());
    for entry in entries {
        let (command, children) = (entry.command, Vec::from_iter(entry.children()));
        let summary =
            entry.subcommand.and_then(|it| help::summary(command.name, it.name)).unwrap_or(command.summary);
        out.bulk(entry.name().as_bytes());
        out.map(3 + usize::from(!children.is_empty()));
        for word in ["summary", summary, "since", command.since, "group", command.group.name()] {
            out.bulk(word.as_bytes());
        }
        if !children.is_empty() {
            out.bulk(b"subcommands");
            write_docs(&children, out);
        }
    }
}
