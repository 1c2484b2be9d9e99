//! Writes RDB values in their oldest encodings, which the widest range of servers can read. A server converts
//! small values to its compact encodings when it loads them. A *word* is one string, and a *node* is a
//! listpack that holds some entries of a stream.

use super::packed::back_length_bytes;
use super::{CRC, Collection, Consumer, Counters, Entry, Group, JSON_MODULE, Key, code};
use bytes::BufMut;

/// The first bytes of a file. `FILE_END` is the last before its checksum.
pub const FILE_HEADER: &[u8] = b"REDIS0010";
pub const FILE_END: &[u8] = &[code::END];
/// A node of a stream ends once it has this size, as in Redis.
const NODE_BYTES: usize = 4096;
/// Space for a string's type and length, and for the end of a payload.
const SPARE_BYTES: usize = 20;

/// An encoded value.
pub struct Value {
    /// The first byte is the type.
    bytes: Vec<u8>,
    /// Whether a listpack has an element of 2^14 - 1 or 2^21 - 1 bytes. Redis 8.8.0 and Valkey 9.1.0 expect a
    /// shorter trailer after such an element than earlier releases do, and each crashes on the other's form.
    /// No other encoding can hold such a string.
    pub has_ambiguous_trailer: bool,
}

impl Value {
    fn new(bytes: Vec<u8>) -> Value {
        Value { bytes, has_ambiguous_trailer: false }
    }

    /// An empty continuation of another value. It has no type byte.
    pub fn part() -> Value {
        Value::new(Vec::new())
    }

    pub fn append(&mut self, mut part: Value) {
        self.has_ambiguous_trailer |= part.has_ambiguous_trailer;
        self.bytes.append(&mut part.bytes);
    }

    /// Whether it has at least this many bytes.
    pub fn has(&self, bytes: usize) -> bool {
        bytes <= self.bytes.len()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn string(bytes: &[u8]) -> Value {
        let mut value = Value::new(Vec::with_capacity(bytes.len() + SPARE_BYTES));
        value.bytes.push(code::STRING);
        value.word(bytes);
        value
    }

    /// A JSON document in version 3 of RedisJSON's encoding, which is one string.
    pub fn json(text: &[u8]) -> Value {
        let mut value = Value::new(vec![code::MODULE]);
        value.lengths([JSON_MODULE | 3, 5]);
        value.word(text);
        value.lengths([0]);
        value
    }

    /// Begins a collection. The caller then adds `len` elements. A score follows its member.
    pub fn collection(collection: Collection, len: usize) -> Value {
        let mut value = Value::new(vec![match collection {
            Collection::List => code::LIST,
            Collection::Set => code::SET,
            Collection::SortedSet => code::SORTED_SET,
            Collection::Hash => code::HASH,
        }]);
        value.lengths([len as u64]);
        value
    }

    /// Begins a hash of `len` fields, of which the first expires at `earliest`. It needs Redis 7.4. For each
    /// field, the caller then writes `field_deadline`, the name and the value.
    pub fn expiring_hash(earliest: u64, len: usize) -> Value {
        let mut value = Value::new(vec![code::HASH_EXPIRING]);
        value.bytes.put_u64_le(earliest);
        value.lengths([len as u64]);
        value
    }

    /// Writes a field's expiry time, as the `delay` after the hash's earliest one.
    pub fn field_deadline(&mut self, delay: Option<u64>) {
        self.lengths([delay.map_or(0, |delay| delay + 1)]);
    }

    pub fn has_field_deadlines(&self) -> bool {
        self.bytes[0] == code::HASH_EXPIRING
    }

    #[inline]
    pub fn word(&mut self, bytes: &[u8]) {
        self.lengths([bytes.len() as u64]);
        self.bytes.extend_from_slice(bytes);
    }

    pub fn score(&mut self, score: f64) {
        self.bytes.put_f64_le(score);
    }

    fn lengths<const N: usize>(&mut self, numbers: [u64; N]) {
        for number in numbers {
            match number {
                ..0x40 => self.bytes.push(number as u8),
                0x40..0x4000 => self.bytes.put_u16(0x4000 | number as u16),
                0x4000..0x1_0000_0000 => self.bytes.put_uint(0x80 << 32 | number, 5),
                _ => self.bytes.extend([0x81].into_iter().chain(number.to_be_bytes())),
            }
        }
    }

    fn id(&mut self, id: u128) {
        self.lengths([(id >> 64) as u64, id as u64]);
    }

    /// Encodes a whole stream. With `has_activity`, it includes `Consumer::active_at` and needs Redis 7.2.
    pub fn stream(
        entries: &mut dyn Iterator<Item = Entry>,
        counters: Counters,
        groups: &[(Group, Vec<Consumer>)],
        has_activity: bool,
    ) -> Value {
        let (mut entries, mut nodes, mut len) = (entries.peekable(), Value::part(), 0);
        let first = entries.peek().map_or(0, |entry| entry.0);
        let count = nodes.stream_nodes(entries.inspect(|_| len += 1), usize::MAX);
        let mut value = Value::stream_header(count, has_activity);
        value.append(nodes);
        value.stream_tail((len, first), counters, groups, has_activity);
        value
    }

    /// Begins a stream. The caller then adds `nodes` nodes with `stream_nodes`, and calls `stream_tail`.
    pub fn stream_header(nodes: u64, has_activity: bool) -> Value {
        let mut value =
            Value::new(vec![if has_activity { code::STREAM_ACTIVITY } else { code::STREAM_COUNTERS }]);
        value.lengths([nodes]);
        value
    }

    /// Adds nodes until the value is at least `bytes` long or the entries run out. Returns the number of
    /// nodes.
    pub fn stream_nodes<W: AsRef<[u8]>>(
        &mut self,
        mut entries: impl Iterator<Item = (u128, impl AsRef<[W]>)>,
        bytes: usize,
    ) -> u64 {
        let mut count = 0;
        while !self.has(bytes)
            && let Some(first) = entries.next()
        {
            let (mut node, mut len) = (Listpack::default(), 1);
            node.bytes.reserve(2 * NODE_BYTES);
            node.entry(first.0, first.0, first.1.as_ref());
            while node.bytes.len() < NODE_BYTES
                && let Some(entry) = entries.next()
            {
                node.entry(first.0, entry.0, entry.1.as_ref());
                len += 1;
            }
            self.has_ambiguous_trailer |= node.has_ambiguous_trailer;
            self.word(&first.0.to_be_bytes());
            self.word(&node.finish(len));
            count += 1;
        }
        count
    }

    /// Ends a stream with its counters and consumer groups. `len` is the number of entries, and `first` is
    /// the id of the first entry.
    pub fn stream_tail(
        &mut self,
        (len, first): (u64, u128),
        counters: Counters,
        groups: &[(Group, Vec<Consumer>)],
        has_activity: bool,
    ) {
        self.lengths([len]);
        [counters.last, first, counters.deleted_max].into_iter().for_each(|id| self.id(id));
        self.lengths([counters.added, groups.len() as u64]);
        groups.iter().for_each(|(group, consumers)| self.group(group, consumers, has_activity));
    }

    fn group(&mut self, group: &Group, consumers: &[Consumer], has_activity: bool) {
        let mut all = Vec::from_iter(consumers.iter().flat_map(|consumer| &consumer.pending));
        all.sort_unstable_by_key(|pending| pending.id);
        self.word(&group.name);
        self.id(group.last);
        self.lengths([group.read.unwrap_or(u64::MAX), all.len() as u64]);
        for pending in all {
            self.bytes.put_u128(pending.id);
            self.bytes.put_u64_le(pending.delivered_at);
            self.lengths([pending.deliveries]);
        }
        self.lengths([consumers.len() as u64]);
        for consumer in consumers {
            self.word(&consumer.name);
            self.bytes.put_u64_le(consumer.seen_at);
            if has_activity {
                self.bytes.put_u64_le(consumer.active_at.unwrap_or(u64::MAX));
            }
            self.lengths([consumer.pending.len() as u64]);
            consumer.pending.iter().for_each(|pending| self.bytes.put_u128(pending.id));
        }
    }

    /// The reply to `DUMP`, marked with the lowest RDB version that has the value's type.
    pub fn payload(self) -> Vec<u8> {
        let mut bytes = self.bytes;
        bytes.put_u16_le(match bytes[0] {
            code::HASH_EXPIRING => 12,
            code::STREAM_ACTIVITY => 11,
            code::STREAM_COUNTERS => 10,
            _ => 9,
        });
        bytes.put_u64_le(CRC.checksum(&bytes));
        bytes
    }

    /// Encodes the key and this value as a record of an RDB file.
    pub fn record(self, key: &Key) -> Vec<u8> {
        let mut header = Value::new(Vec::with_capacity(key.name.len() + self.bytes.len() + 2 * SPARE_BYTES));
        header.bytes.push(code::DATABASE);
        header.lengths([key.database]);
        if let Some(deadline) = key.deadline {
            header.bytes.put_u8(code::DEADLINE_MS);
            header.bytes.put_u64_le(deadline);
        }
        header.bytes.put_u8(self.bytes[0]);
        header.word(&key.name);
        header.bytes.extend_from_slice(&self.bytes[1..]);
        header.bytes
    }
}

/// A node of a stream, without shared fields.
#[derive(Default)]
struct Listpack {
    bytes: Vec<u8>,
    elements: usize,
    has_ambiguous_trailer: bool,
}

impl Listpack {
    /// Appends an element, followed by the trailer that repeats its length.
    #[inline]
    fn element<const N: usize>(&mut self, header: [u8; N], body: &[u8]) {
        let len = N + body.len();
        self.bytes.extend_from_slice(&header);
        self.bytes.extend_from_slice(body);
        self.elements += 1;
        if len < 0x80 { self.bytes.push(len as u8) } else { self.long_trailer(len) }
    }

    fn long_trailer(&mut self, len: usize) {
        let count = back_length_bytes(len);
        self.has_ambiguous_trailer |= count != len.ilog2() as usize / 7 + 1;
        self.bytes.extend(
            (0..count).rev().map(|at| (len >> (7 * at)) as u8 & 0x7f | u8::from(at + 1 < count) << 7),
        );
    }

    #[inline]
    fn integer(&mut self, number: u64) {
        match number {
            ..0x80 => self.element([number as u8], &[]),
            _ => self.element([0xf4], &number.to_le_bytes()),
        }
    }

    /// Appends a stream entry, with its id relative to `base`, the node's id.
    fn entry(&mut self, base: u128, id: u128, words: &[impl AsRef<[u8]>]) {
        let (ms, sequence) = (((id >> 64) - (base >> 64)) as u64, (id as u64).wrapping_sub(base as u64));
        [0, ms, sequence, words.len() as u64 / 2].into_iter().for_each(|number| self.integer(number));
        for word in words.iter().map(AsRef::as_ref) {
            match (word.len() as u32).to_le_bytes() {
                [len @ ..0x40, 0, 0, 0] => self.element([0x80 | len], word),
                [a, b, c, d] => self.element([0xf0, a, b, c, d], word),
            }
        }
        self.integer(4 + words.len() as u64);
    }

    /// Returns the complete listpack of a node with this many entries.
    fn finish(self, entries: u64) -> Vec<u8> {
        let mut header = Listpack::default();
        [entries, 0, 0, 0].into_iter().for_each(|number| header.integer(number));
        let len = (7 + header.bytes.len() + self.bytes.len()) as u32;
        let elements = u16::try_from(header.elements + self.elements).unwrap_or(u16::MAX);
        [&len.to_le_bytes()[..], &elements.to_le_bytes(), &header.bytes, &self.bytes, &[0xff]].concat()
    }
}

/// A file that ends with the checksum of all that was written to it.
pub struct Summing<W> {
    file: W,
    checksum: crc::Digest<'static, u64, crc::Table<16>>,
}

impl<W: std::io::Write> Summing<W> {
    pub fn new(file: W) -> Summing<W> {
        Summing { file, checksum: CRC.digest() }
    }
    /// Appends the checksum.
    pub fn finish(&mut self) -> std::io::Result<&mut W> {
        self.file.write_all(&self.checksum.clone().finalize().to_le_bytes()).map(|()| &mut self.file)
    }
}

impl<W: std::io::Write> std::io::Write for Summing<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.file.write(bytes).inspect(|count| self.checksum.update(&bytes[..*count]))
    }
    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}
