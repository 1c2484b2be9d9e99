//! Redis's serialization: RDB files, and the payload of `DUMP` and `RESTORE`. It reads Redis 2.6 to 8.10 and
//! Valkey, and writes for Redis 7.0.
//!
//! - `input` reads lengths and strings, `packed` the compact encodings within a string (ziplists, listpacks
//!   and intsets), and `cbor` JSON documents.
//! - `value` and `stream` pass a value on in [`Piece`]s, so that memory does not grow with the size of a
//!   collection. [`File`] finds the keys.
//! - [`mod@write`] writes the format.
//!
//! The crate `rdb` skips streams, and `librdb` reads neither Valkey 9 nor a lone payload. Replicas run this
//! code for `RESTORE`, so a change to what it accepts needs a new feature level.

mod cbor;
mod file;
mod input;
mod packed;
mod stream;
#[cfg(test)]
mod tests;
mod value;
pub mod write;

pub use file::{File, Key, Next};
pub use input::Input;
use quorate_core::base::level;

pub static CRC: crc::Crc<u64, crc::Table<16>> = crc::Crc::<u64, crc::Table<16>>::new(&crc::CRC_64_REDIS);

/// The id of the module type `ReJSON-RL`, without its version in the low 10 bits.
const JSON_MODULE: u64 = 0x45e2_5238_df91_2c00;

/// The first byte of a value, or of any other record in a file.
mod code {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const SORTED_SET_TEXT: u8 = 3;
    pub const HASH: u8 = 4;
    pub const SORTED_SET: u8 = 5;
    pub const MODULE: u8 = 7;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const INTSET: u8 = 11;
    pub const SORTED_SET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_ZIPLISTS: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const SORTED_SET_LISTPACK: u8 = 17;
    pub const LIST_LISTPACKS: u8 = 18;
    pub const STREAM_COUNTERS: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_ACTIVITY: u8 = 21;
    pub const HASH_EXPIRING_VALKEY: u8 = 22;
    pub const HASH_EXPIRING: u8 = 24;
    pub const HASH_EXPIRING_LISTPACK: u8 = 25;
    pub const STREAM_PRODUCERS: u8 = 26;
    pub const STREAM_RELEASED: u8 = 27;
    pub const ARRAY: u8 = 28;
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_ID_LISTPACK: u8 = 30;
    pub const HASH_TEMPLATE: u8 = 31;
    pub const HASH_TEMPLATE_ID: u8 = 32;
    pub const TEMPLATE: u8 = 242;
    /// In Valkey, a slot that is being imported.
    pub const KEY_METADATA: u8 = 243;
    pub const SLOT: u8 = 244;
    pub const FUNCTION: u8 = 245;
    pub const MODULE_STATE: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const PROPERTY: u8 = 250;
    pub const SIZES: u8 = 251;
    pub const DEADLINE_MS: u8 = 252;
    pub const DEADLINE_SECONDS: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// The first of Valkey's own RDB version numbers.
const VALKEY_VERSION: u16 = 80;

fn is_known_version(version: u16, level: u64) -> bool {
    matches!(version, 1..=14 | VALKEY_VERSION) || version == 15 && level::V5 <= level
}

/// Whether a payload ends with a version that this feature level knows, and its checksum.
pub fn is_intact(payload: &[u8], level: u64) -> bool {
    payload.split_last_chunk().is_some_and(|(body, sum)| {
        body.last_chunk().is_some_and(|version| is_known_version(u16::from_le_bytes(*version), level))
            && CRC.checksum(body) == u64::from_le_bytes(*sum)
    })
}

/// Why bytes cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("at offset {offset}: {what}")]
pub struct Damage {
    pub offset: u64,
    pub what: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Collection {
    List,
    Set,
    SortedSet,
    Hash,
}

impl Collection {
    /// The command that adds `Piece::Elements`.
    pub fn command(self) -> crate::Op {
        match self {
            Collection::List => crate::Op::Rpush,
            Collection::Set => crate::Op::Sadd,
            Collection::SortedSet => crate::Op::Zadd,
            Collection::Hash => crate::Op::Hset,
        }
    }

    /// The number of strings in one element.
    pub fn width(self) -> usize {
        if matches!(self, Collection::List | Collection::Set) { 1 } else { 2 }
    }
}

/// A value, or a part of one.
#[derive(Clone, PartialEq, Debug)]
pub enum Piece {
    String(Vec<u8>),
    Json(Vec<u8>),
    /// The arguments of `Collection::command` after the key.
    Elements(Collection, Vec<Word>),
    /// The fields of a hash that have a deadline, from feature level 5 on. The others come as `Elements`.
    ExpiringFields(Vec<ExpiringField>),
    /// Entries of a stream, by rising id.
    Entries(Vec<Entry>),
    /// The counters of a stream. They follow its last entries.
    Counters(Counters),
    /// A consumer group. It comes first alone, and then once with each consumer. A consumer with many pending
    /// entries comes several times.
    Group(Group, Option<Consumer>),
    /// A description of data that was skipped because no other variant can hold it.
    Omitted(String),
}

/// The latest expiry time that Redis allows for a hash field, in the year 4199. A later one from Valkey is
/// clamped to this.
pub const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;

#[derive(Clone, PartialEq, Debug)]
pub struct ExpiringField {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    /// In milliseconds since the Unix epoch.
    pub deadline: u64,
}

/// One string of an element. A short one needs no allocation.
pub type Word = smallvec::SmallVec<[u8; 16]>;

/// An id, and fields alternating with values.
pub type Entry = (u128, Vec<Word>);

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Counters {
    /// The id of the last entry that was added.
    pub last: u128,
    /// The highest id that was deleted.
    pub deleted_max: u128,
    /// The number of entries that were ever added.
    pub added: u64,
}

/// A consumer group of a stream.
#[derive(Clone, PartialEq, Debug)]
pub struct Group {
    pub name: Vec<u8>,
    /// The id of the last entry that was delivered to the group.
    pub last: u128,
    /// The number of entries that the group has read, if it is known.
    pub read: Option<u64>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Consumer {
    pub name: Vec<u8>,
    /// The time of the consumer's last attempt to read or claim, in milliseconds since the Unix epoch.
    pub seen_at: u64,
    /// The time of its last successful attempt.
    pub active_at: Option<u64>,
    pub pending: Vec<Pending>,
}

/// An entry that was delivered to a consumer but not acknowledged.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Pending {
    pub id: u128,
    pub delivered_at: u64,
    pub deliveries: u64,
}

pub type Sink<'a> = &'a mut dyn FnMut(Piece);

/// A `Piece` ends once it has this weight, which approximates its memory in bytes.
const PIECE_WEIGHT: usize = 64 << 10;
/// The weight that each string adds beyond its length.
const WORD_WEIGHT: usize = 48;
