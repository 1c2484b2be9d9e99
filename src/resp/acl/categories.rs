//! The ACL categories of commands and subcommands. They follow from the command table's flags and groups.

use crate::command::{Command, Flags, Group, Kind, Local, arity_allows};
use crate::{Op, table};

/// The categories, in Redis's order.
pub const NAMES: [&str; 24] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "json",
    "search",
    "model",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// A command's name, its ordinary subcommands, its administrative ones, and those that only Redis supports.
/// An ordinary or administrative subcommand that takes arguments is written as `name:arity`.
type Subcommands = (&'static str, &'static str, &'static str, &'static str);

/// The commands that have subcommands, which Redis calls containers.
const CONTAINERS: [Subcommands; 16] = [
    (
        "acl",
        "cat:-2 genpass:-2 help whoami",
        "deluser:-3 dryrun:-4 getuser:3 groups list load log:-2 save setgroup:-4 setuser:-3 users",
        "",
    ),
    (
        "client",
        "getname getredir help id info no-touch:3 order:3 readmode:-2 reply:3 setinfo:4 setname:3 staleness writemode:-2",
        "kill:-3 list:-2 no-evict:3 unblock:-3",
        "caching pause tracking trackinginfo unpause",
    ),
    (
        "cluster",
        "help info keyslot:3 myid myshardid nodes shards slots",
        "",
        "addslots countkeysinslot delslots failover forget getkeysinslot links meet replicas replicate reset setslot slaves",
    ),
    ("command", "count docs:-2 getkeys:-3 getkeysandflags:-3 help info:-2 list:-2", "", ""),
    ("config", "help", "get:-3 resetstat rewrite set:-4", ""),
    ("function", "", "", "delete dump flush help kill list load restore stats"),
    ("latency", "help", "histogram:-2 history:3 latest reset:-2", "doctor graph"),
    ("memory", "help usage:-3", "", "doctor malloc-stats purge stats"),
    ("module", "help", "list", "load loadex unload"),
    ("object", "", "", "encoding freq help idletime refcount"),
    ("pubsub", "channels:-2 help numpat numsub:-2 shardchannels:-2 shardnumsub:-2", "", ""),
    ("script", "exists:-3 flush:-2 help kill load:3", "", "debug"),
    (
        "sentinel",
        "ckquorum:3 get-master-addr-by-name:3 help master:3 masters myid replicas:3 sentinels:3 slaves:3",
        "",
        "config failover flushconfig info-cache is-master-down-by-addr monitor remove reset set",
    ),
    ("slowlog", "help", "get:-2 len reset", ""),
    ("xgroup", "create:-5 createconsumer:5 delconsumer:5 destroy:4 help setid:-5", "", ""),
    ("xinfo", "consumers:4 groups:3 help stream:-3", "", ""),
];

fn container(name: &str) -> Option<&'static Subcommands> {
    CONTAINERS.iter().find(|row| row.0 == name)
}

#[derive(Clone, Copy)]
pub struct Subcommand {
    pub name: &'static str,
    /// Like `Command::arity`. It counts the names of the command and of the subcommand.
    pub arity: i8,
}

impl Subcommand {
    pub fn accepts(self, count: usize) -> bool {
        arity_allows(self.arity, count)
    }
}

fn parse(list: &'static str) -> impl Iterator<Item = Subcommand> {
    list.split_whitespace().map(|word| {
        let (name, arity) = word.split_once(':').unwrap_or((word, "2"));
        Subcommand { name, arity: arity.parse().expect("the table has only valid arities") }
    })
}

fn lists(list: &'static str, name: &[u8]) -> bool {
    parse(list).any(|known| known.name.as_bytes().eq_ignore_ascii_case(name))
}

pub fn has_subcommands(command: &str) -> bool {
    container(command).is_some()
}

/// The subcommands that this server answers.
pub fn subcommands(command: &str) -> impl Iterator<Item = Subcommand> {
    container(command).into_iter().flat_map(|row| parse(row.1).chain(parse(row.2)))
}

/// The subcommands that only Redis runs, with spaces between them.
pub(crate) fn absent_subcommands(command: &str) -> &'static str {
    container(command).map_or("", |row| row.3)
}

pub fn subcommand(command: &str, name: &[u8]) -> Option<Subcommand> {
    subcommands(command).find(|known| known.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether a rule may name the command, or the command with the first argument `first`. `allows` says whether
/// the rule allows or denies. For a command without subcommands, Redis accepts any first argument, but only
/// in a rule that allows it.
pub(super) fn is_known(command: &str, first: Option<&str>, allows: bool) -> bool {
    match (container(command), first) {
        (Some(row), Some(first)) => [row.1, row.2, row.3].iter().any(|names| lists(names, first.as_bytes())),
        (_, Some(first)) if !allows || first.contains('|') => false,
        _ => {
            table::find(command.as_bytes()).is_some()
                || crate::support::refusal(command.as_bytes(), quorate_core::base::level::V3).is_some()
        }
    }
}

/// The bit of a category.
pub fn bit(name: &[u8]) -> Option<u32> {
    NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name)).map(|index| 1 << index)
}

/// The names of these bits.
pub fn names(bits: u32) -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().enumerate().filter(move |(index, _)| bits & 1 << index != 0).map(|(_, name)| name)
}

/// The categories of a command whose first argument is `first`, as bits.
pub fn of(command: &Command, first: Option<&[u8]>) -> u32 {
    let (has, group) = (|flag| command.flags.has(flag), command.group);
    let is_data = matches!(command.kind, Kind::Data(_));
    let is_admin = match first.filter(|_| !is_data).and_then(|first| Some((container(command.name)?, first)))
    {
        Some((row, first)) => lists(row.2, first) || has(Flags::ADMIN) && !lists(row.1, first),
        None => has(Flags::ADMIN) || command.kind == Kind::Local(Local::Role),
    };
    let is_sort = matches!(command.kind, Kind::Data(Op::Sort | Op::SortRo));
    let is_dangerous = matches!(
        command.kind,
        Kind::Data(Op::Flushall | Op::Flushdb | Op::Keys | Op::Restore) | Kind::Local(Local::Info)
    );
    let is_of_connection = matches!(
        command.kind,
        Kind::Local(Local::Command | Local::Wait | Local::Readonly | Local::Readwrite)
    );
    let applies: [bool; NAMES.len()] = [
        is_data
            && matches!(group, Group::Generic | Group::Server)
            && command.kind != Kind::Data(Op::Memory)
            && !is_sort,
        has(Flags::READONLY) && group != Group::Scripting,
        has(Flags::WRITE),
        group == Group::Set || is_sort,
        group == Group::SortedSet || is_sort,
        group == Group::List || is_sort,
        group == Group::Hash,
        group == Group::String,
        group == Group::Bitmap,
        group == Group::HyperLogLog,
        group == Group::Geo,
        group == Group::Stream,
        group == Group::Pubsub,
        group == Group::Json,
        group == Group::Search,
        group == Group::Model,
        is_admin,
        has(Flags::FAST),
        !has(Flags::FAST),
        has(Flags::BLOCKING),
        is_dangerous || is_admin || is_sort,
        is_of_connection || group == Group::Connection,
        group == Group::Transactions,
        group == Group::Scripting,
    ];
    applies.into_iter().rev().fold(0, |bits, applies| bits << 1 | u32::from(applies))
}
