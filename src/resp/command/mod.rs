//! Command definitions: [`Op`], the opcodes that reach the store, and the properties that the
//! [table](super::table) lists for every client command.
//!
//! The front end checks only that a command exists and has the right number of arguments. Syntax, types and
//! values are validated where the command is executed.

pub(crate) mod define;
pub mod keys;
pub(crate) mod rows;

use quorate_core::base::level;
pub use rows::{Local, Op};

/// The error for a command that the cluster's feature level does not allow yet.
#[cold]
pub fn level_error(name: &str, needed: u64, current: u64) -> String {
    format!(
        "ERR '{}' needs feature level {needed}, but the cluster is at level {current}; upgrade every member \
         (`quorate ctl feature-level` shows which are missing)",
        name.to_ascii_lowercase()
    )
}

impl Op {
    /// The lowest feature level at which a replica executes the command.
    #[inline]
    pub fn level(self) -> u64 {
        match self as u16 {
            ..=15 | 20..=33 | 40..=51 => level::V1,
            64..=82 => level::V2,
            34..=37 | 52..=61 | 89..=96 => level::V4,
            16..=19 | 38 | 39 | 62 | 63 | 97 | 105..=109 => level::V5,
            256.. => level::V6,
            _ => level::V3,
        }
    }

    /// Whether the command changes nothing.
    #[inline]
    pub fn is_read(self) -> bool {
        self.flags().has(Flags::READONLY)
    }
    /// Whether the command can make the store grow.
    #[inline]
    pub fn may_grow(self) -> bool {
        // Redis does not flag these two, but a longer name takes memory.
        self.flags().has(Flags::DENYOOM) || matches!(self, Op::Rename | Op::Renamenx)
    }
    /// Whether the command may have `count` arguments in a batch. Front ends check the arity too; this check
    /// keeps a forged batch harmless.
    #[inline(always)]
    pub fn accepts(self, count: usize) -> bool {
        match self {
            // The front end rewrites the arguments of these five commands, so their arity differs from the
            // client's.
            Op::Exec => count == 2,
            Op::Once => 1 <= count,
            Op::Watch => 2 <= count,
            Op::Publish | Op::Spublish => matches!(count, 2 | 3),
            Op::Mset | Op::Msetnx => 2 <= count && count.is_multiple_of(2),
            Op::Hset | Op::Hmset => 3 <= count && !count.is_multiple_of(2),
            _ => arity_allows(self.arity(), count + 1),
        }
    }
}

/// Whether `count` arguments fit a Redis arity, of which a negative one is a minimum.
#[inline]
pub(super) fn arity_allows(arity: i8, count: usize) -> bool {
    if arity < 0 { usize::from(arity.unsigned_abs()) <= count } else { count == arity as usize }
}

/// The component that executes a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The store, through the log or through a read index.
    Data(Op),
    /// The front end, without the store.
    Local(Local),
}

/// A command's category in the documentation. It is unrelated to consensus groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// Commands on keys of any type.
    Generic,
    /// Commands on strings.
    String,
    /// Commands on hashes.
    Hash,
    /// Commands that manage the connection.
    Connection,
    /// Commands that inspect or manage the server.
    Server,
    /// Redis Cluster commands.
    Cluster,
    /// Transaction commands.
    Transactions,
    /// Commands on models and their version histories.
    Model,
    /// Commands on lists.
    List,
    /// Commands on sets.
    Set,
    /// Commands on sorted sets.
    SortedSet,
    /// Commands on the bits of strings.
    Bitmap,
    /// Commands on strings that estimate a number of distinct elements.
    HyperLogLog,
    /// Commands on sorted sets of positions.
    Geo,
    /// Commands on streams.
    Stream,
    /// Commands on channels.
    Pubsub,
    /// Commands on Lua scripts.
    Scripting,
    /// Commands on JSON documents.
    Json,
    /// Commands on search indexes.
    Search,
}

impl Group {
    /// As COMMAND DOCS names it.
    pub fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Hash => "hash",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Cluster => "cluster",
            Group::Transactions => "transactions",
            Group::Model => "module",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Bitmap => "bitmap",
            Group::HyperLogLog => "hyperloglog",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Pubsub => "pubsub",
            Group::Scripting => "scripting",
            Group::Json => "json",
            Group::Search => "search",
        }
    }
}

/// What a command does, as COMMAND shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flags(pub u16);

impl Flags {
    /// The command may change data.
    pub const WRITE: Flags = Flags(1);
    /// The command only reads data.
    pub(crate) const READONLY: Flags = Flags(2);
    /// Can make the store grow: refused when memory is used up.
    pub const DENYOOM: Flags = Flags(4);
    /// Runs in constant or logarithmic time.
    pub(crate) const FAST: Flags = Flags(8);
    /// Answered while the node loads its state.
    pub const LOADING: Flags = Flags(16);
    /// Answered before the client has authenticated.
    pub const NO_AUTH: Flags = Flags(32);
    /// An administrative command.
    pub const ADMIN: Flags = Flags(64);
    /// The command can wait for data.
    pub const BLOCKING: Flags = Flags(128);
    /// A script cannot call it.
    pub const NOSCRIPT: Flags = Flags(256);
    /// The command publishes or subscribes.
    pub const PUBSUB: Flags = Flags(512);

    /// Each public flag with its name in COMMAND.
    pub const NAMES: [(Flags, &'static str); 7] = [
        (Flags::WRITE, "write"),
        (Flags::READONLY, "readonly"),
        (Flags::DENYOOM, "denyoom"),
        (Flags::FAST, "fast"),
        (Flags::LOADING, "loading"),
        (Flags::NO_AUTH, "no_auth"),
        (Flags::ADMIN, "admin"),
    ];

    /// Whether it has all flags of `other`.
    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }
    /// The flags of both.
    pub const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }
}

/// The positions of the keys among a command's arguments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keys {
    /// The position of the first key, or 0 for none. The command's name is at position 0.
    pub first: i8,
    /// The position of the last key. A negative one counts from the end.
    pub last: i8,
    /// Distance between keys.
    pub step: i8,
}

/// A command of the table.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Command {
    /// The command's name, in lower case.
    pub name: &'static str,
    /// The component that executes the command.
    pub kind: Kind,
    /// Number of arguments, the name included; negative for at least that many.
    pub arity: i8,
    /// The command's properties, such as whether it writes.
    pub flags: Flags,
    /// The positions of its keys among the arguments.
    pub keys: Keys,
    /// The command's category in the documentation.
    pub group: Group,
    /// The version of Redis that introduced the command.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
}

impl Command {
    /// Whether it may have `count` arguments, its name included.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        arity_allows(self.arity, count)
    }
}
