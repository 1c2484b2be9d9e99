//! Command definitions: [`Op`], the opcodes that reach the store, and the properties that the
//! [table](super::table) lists for every client command.
//!
//! The front end checks only that a command exists and has the right number of arguments. Syntax, types and
//! values are validated where the command is executed.

use quorate_core::base::level;

macro_rules! ops {
    ($($(#[$doc:meta])* $name:ident = $number:literal $text:literal,)*) => {
        /// A command that the store carries out. The number is in every log: never reuse one.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        #[repr(u8)]
        #[allow(missing_docs)]
        pub enum Op { $($name = $number,)* }
        impl Op {
            /// Every opcode, in order of declaration.
            pub const ALL: &'static [Op] = &[$(Op::$name,)*];
            /// The op of a number, if there is one.
            pub fn from_u8(number: u8) -> Option<Op> {
                match number { $($number => Some(Op::$name),)* _ => None }
            }
            /// The command's name, in capitals.
            pub fn name(self) -> &'static str {
                match self { $(Op::$name => $text,)* }
            }
        }
    };
}

ops! {
    // Strings
    Get = 1 "GET", Set = 2 "SET", Append = 3 "APPEND", Strlen = 4 "STRLEN", Getrange = 5 "GETRANGE", Setrange = 6 "SETRANGE",
    Getdel = 7 "GETDEL", Getex = 8 "GETEX", Mget = 9 "MGET", Mset = 10 "MSET", Msetnx = 11 "MSETNX",
    Incr = 12 "INCR", Incrby = 13 "INCRBY", Decr = 14 "DECR", Decrby = 15 "DECRBY",
    // Keys
    Del = 20 "DEL", Unlink = 21 "UNLINK", Exists = 22 "EXISTS", Type = 23 "TYPE", Expire = 24 "EXPIRE", Pexpire = 25 "PEXPIRE",
    Expireat = 26 "EXPIREAT", Ttl = 27 "TTL", Pttl = 28 "PTTL", Persist = 29 "PERSIST", Scan = 30 "SCAN",
    Randomkey = 31 "RANDOMKEY", Dbsize = 32 "DBSIZE", Flushall = 33 "FLUSHALL",
    // Hashes
    Hset = 40 "HSET", Hsetnx = 41 "HSETNX", Hget = 42 "HGET", Hmget = 43 "HMGET", Hgetall = 44 "HGETALL", Hdel = 45 "HDEL",
    Hexists = 46 "HEXISTS", Hkeys = 47 "HKEYS", Hvals = 48 "HVALS", Hlen = 49 "HLEN", Hincrby = 50 "HINCRBY", Hscan = 51 "HSCAN",
    // Feature level 2
    Watch = 64 "WATCH", Exec = 65 "EXEC",
    Setex = 66 "SETEX", Psetex = 67 "PSETEX", Setnx = 68 "SETNX", Getset = 69 "GETSET", Incrbyfloat = 70 "INCRBYFLOAT",
    Flushdb = 71 "FLUSHDB", Keys = 72 "KEYS", Pexpireat = 73 "PEXPIREAT", Expiretime = 74 "EXPIRETIME", Pexpiretime = 75 "PEXPIRETIME",
    Rename = 76 "RENAME", Renamenx = 77 "RENAMENX", Copy = 78 "COPY", Touch = 79 "TOUCH",
    Hmset = 80 "HMSET", Hstrlen = 81 "HSTRLEN", Hincrbyfloat = 82 "HINCRBYFLOAT",
    // Feature level 3
    Once = 83 "ONCE",
    Stage = 84 "STAGE", Staged = 85 "STAGED", Fetch = 86 "FETCH", Hold = 87 "HOLD",
    ModelCreate = 100 "MODEL.CREATE", ModelPush = 101 "MODEL.PUSH", ModelAggregate = 102 "MODEL.AGGREGATE",
    ModelParams = 103 "MODEL.PARAMS", ModelInfo = 104 "MODEL.INFO",
    VersionPublish = 110 "VERSION.PUBLISH", VersionMerge = 111 "VERSION.MERGE", VersionCompare = 112 "VERSION.COMPARE",
    VersionHeads = 113 "VERSION.HEADS", VersionGet = 114 "VERSION.GET", VersionList = 115 "VERSION.LIST",
    // 240 to 243 are taken by `routing::commands`, and 254 and 255 by `transaction`.
}

/// The error for a command that the cluster's feature level does not allow yet.
#[cold]
pub(crate) fn level_error(name: &str, needed: u64, current: u64) -> String {
    format!(
        "ERR '{}' needs feature level {needed}, but the cluster is at level {current}; upgrade every member \
         (`quorate ctl feature-level` shows which are missing)",
        name.to_ascii_lowercase()
    )
}

impl Op {
    /// The lowest feature level at which a replica executes it.
    #[inline]
    pub(crate) fn level(self) -> u64 {
        if self < Op::Watch {
            level::FIRST
        } else if self < Op::Once {
            level::TRANSACTIONS
        } else {
            level::GROUPS
        }
    }
    /// Whether it changes nothing.
    pub fn is_read(self) -> bool {
        use Op::*;
        matches!(
            self,
            Get | Strlen
                | Getrange
                | Mget
                | Exists
                | Type
                | Ttl
                | Pttl
                | Scan
                | Randomkey
                | Dbsize
                | Hget
                | Hmget
                | Hgetall
                | Hexists
                | Hkeys
                | Hvals
                | Hlen
                | Hscan
                | Keys
                | Expiretime
                | Pexpiretime
                | Touch
                | Hstrlen
                | Fetch
                | ModelAggregate
                | ModelParams
                | ModelInfo
                | VersionCompare
                | VersionHeads
                | VersionGet
                | VersionList
        )
    }
    /// Whether it can make the store grow.
    pub fn may_grow(self) -> bool {
        use Op::*;
        matches!(
            self,
            Set | Append
                | Setrange
                | Mset
                | Msetnx
                | Incr
                | Incrby
                | Decr
                | Decrby
                | Hset
                | Hsetnx
                | Hincrby
                | Setex
                | Psetex
                | Setnx
                | Getset
                | Incrbyfloat
                | Rename
                | Renamenx
                | Copy
                | Hmset
                | Hincrbyfloat
                | ModelCreate
                | ModelPush
                | VersionPublish
                | VersionMerge
        )
    }
}

/// A command that the node a client talks to answers itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Local {
    Acl,
    Auth,
    Client,
    Cluster,
    Command,
    Config,
    Echo,
    Hello,
    Info,
    Latency,
    Module,
    Ping,
    Quit,
    Readonly,
    Readwrite,
    Reset,
    Role,
    Select,
    Slowlog,
    Time,
    Wait,
    Multi,
    Discard,
    Unwatch,
}

/// Who carries a command out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The store, by way of the log or of a read index.
    Data(Op),
    /// The front end, without the store.
    Local(Local),
}

/// Where a command's documentation puts it.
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
    pub const READONLY: Flags = Flags(2);
    /// Can make the store grow: refused when memory is used up.
    pub const DENYOOM: Flags = Flags(4);
    /// In constant or logarithmic time.
    pub const FAST: Flags = Flags(8);
    /// Answered while the node loads its state.
    pub const LOADING: Flags = Flags(16);
    /// Answered before the client has authenticated.
    pub const NO_AUTH: Flags = Flags(32);
    /// An administrative command.
    pub const ADMIN: Flags = Flags(64);

    /// Each flag with its name in COMMAND.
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
    /// Place of the first; 0 for none. The name is at place 0.
    pub first: i8,
    /// Place of the last; negative counts from the end.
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
    /// Since which version of Redis the command is known.
    pub since: &'static str,
    /// What it does, in a sentence.
    pub summary: &'static str,
}

impl Command {
    /// Whether it may have `count` arguments, its name included.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        if self.arity < 0 {
            self.arity.unsigned_abs() as usize <= count
        } else {
            count == self.arity as usize
        }
    }
}
