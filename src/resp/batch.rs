//! The encoding of commands on their way from a front end (a thread that serves client connections) through
//! the log to every store. A command is encoded once, while the client's bytes are still in the CPU cache,
//! and is read in place from then on.
//!
//! Layout of a command, little endian, no padding: op `u8`, flags `u8`, number of arguments `u16`, length of
//! what follows `u32`, then for each argument its length `u32` and its bytes. The arguments do not include
//! the command's name. A command with more than 65,535 arguments has `FLAG_WIDE`, and its reader counts them.
//!
//! The commands with numbers above 255 share the opcode `EXTENDED`. Their number of arguments is a `u8`, so
//! they have `FLAG_WIDE` beyond 255 arguments. The byte after it is the command's number less 256.
//!
//! A store's *accounted* size is the number of bytes that it counts against its memory limit.

use super::Op;
use quorate_core::base::level;

/// The client speaks RESP3, so the reply must use it.
pub const FLAG_RESP3: u8 = 1;

/// The command has more arguments than its `u16` count can hold. The flag is ignored below feature level 3.
pub(crate) const FLAG_WIDE: u8 = 2;

/// Set on a read whose connection has no unanswered read in an earlier batch, so that it may overtake the
/// earlier batches.
pub const FLAG_OVERTAKES: u8 = 8;

/// These bits hold the selected database, from feature level 4 on.
pub const FLAGS_DATABASE: u8 = 0xf0;
/// The flags that describe the client's connection. When a command is split, its parts keep them.
pub const FLAGS_CONNECTION: u8 = FLAG_RESP3 | FLAGS_DATABASE;

const HEADER: usize = 8;

/// The opcode that the commands with numbers above 255 share, from feature level 6 on.
pub const EXTENDED: u8 = 234;

/// Says what a frame is: a command, or one of the internal messages that only have an opcode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Code {
    pub opcode: u8,
    /// Selects among the commands that share `EXTENDED`. It is 0 for any other opcode.
    pub extension: u8,
}

impl From<u8> for Code {
    #[inline]
    fn from(opcode: u8) -> Code {
        Code { opcode, extension: 0 }
    }
}

impl From<Op> for Code {
    #[inline]
    fn from(op: Op) -> Code {
        match (op as u16).to_le_bytes() {
            [opcode, 0] => opcode.into(),
            [extension, _] => Code { opcode: EXTENDED, extension },
        }
    }
}

impl Code {
    /// The command, if this build knows it.
    #[inline]
    pub fn op(self) -> Option<Op> {
        match self.opcode {
            EXTENDED => Op::from_number(256 + usize::from(self.extension)),
            opcode => Op::from_u8(opcode),
        }
    }

    /// The first bytes of a frame with `count` arguments.
    #[inline(always)]
    fn header(self, flags: u8, count: usize) -> [u8; 4] {
        let max = if self.opcode == EXTENDED { u8::MAX.into() } else { usize::from(u16::MAX) };
        let [low, high] = (count.min(max) as u16).to_le_bytes();
        [self.opcode, flags | if max < count { FLAG_WIDE } else { 0 }, low, high | self.extension]
    }
}

/// The size of a HyperLogLog in its dense encoding, to which one element can raise it.
pub const HYPERLOGLOG_BYTES: usize = 16 + 12 * 1024;

/// The text of a floating-point number is shorter than this, as in Redis. A few bytes of input (`1e4000`) can give a result near it.
pub const FLOAT_BYTES_MAX: usize = 5 * 1024;

/// The bytes that RENAME adds to the store's accounted size: the amount by which the new name is longer.
pub fn rename_growth<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> u64 {
    let [from, to] = [args.next(), args.next()].map(|key| key.map_or(0, <[u8]>::len));
    to.saturating_sub(from) as u64
}

/// The bytes that a command reads of sources with these sizes. An intersection or a difference goes through one source, and only searches
/// the others. Changing this needs a new feature level.
pub fn combined_bytes(op: Op, sizes: impl Iterator<Item = u64>) -> u64 {
    /// A search costs as much as reading this many members.
    const SEARCH_RATIO: u64 = 4;
    let (mut sum, mut count, mut read) = (0u64, 0, None);
    for size in sizes {
        (sum, count) = (sum.saturating_add(size), count + 1);
        read = match op {
            Op::Sintercard | Op::Sinterstore | Op::Zintercard | Op::Zinterstore => {
                Some(size.min(read.unwrap_or(size)))
            }
            Op::Sdiffstore | Op::Zdiffstore => read.or(Some(size)),
            _ => None,
        };
    }
    read.map_or(sum, |read| sum.min(read.saturating_mul(SEARCH_RATIO * count)))
}

/// Whether a command that can grow the store is submitted even when the store is full, from feature level 4
/// on. Such a command checks the memory limit itself.
#[inline]
pub fn may_pass_limit<'a>(op: Op, args: impl Iterator<Item = &'a [u8]>) -> bool {
    const RENAME_GROWTH_MAX: u64 = 1024;
    matches!(op, Op::ModelPush | Op::Eval | Op::Evalsha)
        || matches!(op, Op::Rename | Op::Renamenx) && rename_growth(args) <= RENAME_GROWTH_MAX
}

/// Whether an `XGROUP` adds something. Its other subcommands must work when memory is full.
pub fn creates<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    args.next().and_then(|name| name.get(..6)).is_some_and(|start| start.eq_ignore_ascii_case(b"CREATE"))
}

/// An upper bound of the accounted bytes that a command can add to a store, assuming that every argument
/// becomes a record or a field of its own. `bytes` and `count` are the command's size and number of
/// arguments, including its name. `offset` is the offset argument of SETRANGE.
#[inline(always)]
pub fn growth_max(bytes: usize, count: usize, offset: Option<&[u8]>) -> u64 {
    /// More than the store accounts for the overhead of a record, a field, or a number in decimal.
    const EACH: u64 = 96;
    // The string is filled with zeros up to the offset. An invalid offset, or one beyond the size limit of a
    // value, fails later and adds nothing. The offset is capped because a client chose it, and sums of many
    // offsets must not overflow.
    #[inline(never)]
    fn padding(offset: &[u8]) -> u64 {
        let offset = std::str::from_utf8(offset).ok().and_then(|text| text.parse::<u64>().ok());
        offset.unwrap_or(0).min(u64::from(u32::MAX))
    }
    bytes as u64 + EACH * count as u64 + offset.map_or(0, padding)
}

/// Appends a command. `args` are those after the name.
pub fn write<'a>(out: &mut Vec<u8>, op: Op, flags: u8, args: impl Iterator<Item = &'a [u8]>) {
    write_frame(out, op, flags, args);
}

/// A batch of one command without flags.
pub fn encode(op: Op, args: &[&[u8]]) -> Vec<u8> {
    let mut body = Vec::new();
    write(&mut body, op, 0, args.iter().copied());
    body
}

/// Appends a command with any opcode.
#[inline]
pub fn write_frame<'a>(
    out: &mut Vec<u8>,
    code: impl Into<Code>,
    flags: u8,
    args: impl Iterator<Item = &'a [u8]>,
) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER]);
    let mut count = 0usize;
    for arg in args {
        out.extend_from_slice(&(arg.len() as u32).to_le_bytes());
        out.extend_from_slice(arg);
        count += 1;
    }
    let length = (out.len() - start - HEADER) as u32;
    out[start..start + 4].copy_from_slice(&code.into().header(flags, count));
    out[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
}

/// Appends the bytes in `range` of what `write_frame` would append, so that a large command can be copied in steps.
pub fn write_frame_part<'a>(
    out: &mut Vec<u8>,
    (code, flags): (impl Into<Code>, u8),
    args: impl Iterator<Item = &'a [u8]> + Clone,
    range: std::ops::Range<usize>,
) {
    let (count, length) =
        args.clone().fold((0usize, 0), |(count, sum), arg| (count + 1, sum + 4 + arg.len()));
    let mut at = 0;
    let mut put = |bytes: &[u8]| {
        let within = |position: usize| position.saturating_sub(at).min(bytes.len());
        out.extend_from_slice(&bytes[within(range.start)..within(range.end)]);
        at += bytes.len();
    };
    put(&code.into().header(flags, count));
    put(&(length as u32).to_le_bytes());
    for arg in args {
        put(&(arg.len() as u32).to_le_bytes());
        put(arg);
    }
}

/// A command, read in place from a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Command<'a> {
    pub op: Op,
    /// A combination of the `FLAG_*` bits.
    pub flags: u8,
    /// Number of arguments, unless it has `FLAG_WIDE`.
    pub count: u16,
    args: &'a [u8],
}

impl<'a> Command<'a> {
    /// The arguments, in order. Stops early where the bytes are damaged.
    pub fn args(&self) -> Args<'a> {
        Args { rest: self.args }
    }
    /// The number of arguments.
    #[inline]
    pub fn argument_count(&self) -> usize {
        if self.flags & FLAG_WIDE == 0 { usize::from(self.count) } else { self.args().count() }
    }
    /// The arguments that are keys.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut args = self.args();
        if self.op == Op::Watch {
            // The front end has put the watch's `Ticket` (connection and token) before the keys.
            args.next();
        }
        self.op.keys(args)
    }
    /// Whether it is a `SORT` that reads keys which it does not name.
    pub fn has_patterns(&self) -> bool {
        self.op.pattern_prefixes(self.args()).next().is_some()
    }
    /// The same command without its first argument.
    pub fn without_first_argument(&self) -> Command<'a> {
        let mut args = self.args();
        args.next();
        Command { count: self.count.saturating_sub(1), args: args.rest, ..*self }
    }
    /// The same command with another opcode and other flags. It keeps its database.
    pub fn as_op(&self, op: Op, flags: u8) -> Command<'a> {
        Command { op, flags: flags | self.flags & (FLAG_WIDE | FLAGS_DATABASE), ..*self }
    }
    /// An upper bound of the accounted bytes that the command can add to a store. It excludes the record that
    /// COPY copies, and the commands inside an EXEC.
    #[inline(always)]
    pub fn growth(&self) -> u64 {
        if !self.op.may_grow() {
            return 0;
        }
        let offset = if self.op == Op::Setrange { self.args().nth(1) } else { None };
        let growth = growth_max(HEADER + self.args.len(), 1 + self.argument_count(), offset);
        match self.op {
            Op::Rename | Op::Renamenx => rename_growth(self.args()),
            Op::VersionPublish | Op::VersionMerge => growth + super::versions::GROWTH_MAX,
            Op::Xgroup if !creates(self.args()) => 0,
            // A sorted set stores each member twice, and a stream each consumer's name.
            Op::Zadd | Op::Zincrby | Op::Geoadd | Op::Xgroup => growth + self.args.len() as u64,
            Op::Pfadd | Op::Pfmerge => self.key_growth() + HYPERLOGLOG_BYTES as u64,
            Op::Hsetex => growth + 2 * self.non_value_bytes(),
            Op::Incrbyfloat | Op::Hincrbyfloat => growth + FLOAT_BYTES_MAX as u64,
            _ => growth,
        }
    }
    /// An upper bound of the accounted bytes of an empty record under the first argument.
    fn key_growth(&self) -> u64 {
        growth_max(self.args().next().map_or(0, <[u8]>::len), 2, None)
    }
    /// The total length of the arguments that are not values. `growth` counts it twice more, because a
    /// field's expiry time stores the field's name twice more.
    #[inline(never)]
    fn non_value_bytes(&self) -> u64 {
        let others = super::blob::mark_values(self.op, self.args()).filter(|(_, is_value)| !is_value);
        others.map(|(arg, _)| arg.len() as u64).sum()
    }
}

/// Iterates over arguments.
#[derive(Clone, Debug)]
pub struct Args<'a> {
    rest: &'a [u8],
}
impl<'a> Iterator for Args<'a> {
    type Item = &'a [u8];
    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.rest.split_first_chunk::<4>()?;
        let (arg, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.rest = rest;
        Some(arg)
    }
}

/// Iterates over the commands of a batch. Stops at the first malformed or unknown command. `is_clean` then
/// returns false.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}
impl<'a> Reader<'a> {
    /// Starts reading the commands encoded in `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }
    /// Whether all bytes have been read.
    #[cfg(test)]
    pub(crate) fn is_clean(&self) -> bool {
        self.rest.is_empty()
    }
}
impl<'a> Iterator for Reader<'a> {
    type Item = Command<'a>;
    #[inline]
    fn next(&mut self) -> Option<Command<'a>> {
        let mut frames = Frames::new(self.rest);
        let command = frames.next()?.command()?;
        self.rest = frames.rest;
        Some(command)
    }
}

/// A command whose opcode this build may not know.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    pub opcode: u8,
    pub flags: u8,
    count: u16,
    args: &'a [u8],
}

impl<'a> Frame<'a> {
    pub fn args(&self) -> Args<'a> {
        Args { rest: self.args }
    }
    /// Pass this, and not `opcode`, to `write_frame` to copy the frame.
    #[inline]
    pub fn code(&self) -> Code {
        Code {
            opcode: self.opcode,
            extension: if self.opcode == EXTENDED { (self.count >> 8) as u8 } else { 0 },
        }
    }
    /// `None` for an unknown opcode.
    #[inline]
    pub fn command(&self) -> Option<Command<'a>> {
        let Frame { opcode, flags, count, args } = *self;
        match Op::from_u8(opcode) {
            Some(op) => Some(Command { op, flags, count, args }),
            None => {
                std::hint::cold_path();
                Some(Command { op: self.code().op()?, flags, count: count & 0xff, args })
            }
        }
    }
    /// Like `command`, but also `None` for an opcode above the feature level, because an older replica of the
    /// same group may not know it.
    #[inline]
    pub fn command_at(&self, level: u64) -> Option<Command<'a>> {
        let flags = if level < level::V3 { self.flags & !FLAG_WIDE } else { self.flags };
        Frame { flags, ..*self }.command().filter(|command| command.op.level() <= level)
    }
}

/// Like [`Reader`], but continues after an unknown opcode.
#[derive(Clone, Debug)]
pub struct Frames<'a> {
    rest: &'a [u8],
}
impl<'a> Frames<'a> {
    pub fn new(bytes: &'a [u8]) -> Frames<'a> {
        Frames { rest: bytes }
    }
    /// The bytes that have not been read.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
    /// Iterates with prefetching, for reading only the command headers of a batch that is no longer in the
    /// CPU cache. It assumes that neighbouring commands have the same length, as they mostly do.
    #[inline]
    pub fn prefetching(mut self) -> impl Iterator<Item = Frame<'a>> {
        const COMMANDS_AHEAD: usize = 12;
        std::iter::from_fn(move || {
            let rest = self.rest;
            let frame = self.next()?;
            prefetch_index::prefetch_index(rest, COMMANDS_AHEAD * (rest.len() - self.rest.len()));
            Some(frame)
        })
    }
    /// Whether all bytes have been read.
    pub fn is_clean(&self) -> bool {
        self.rest.is_empty()
    }
}
impl<'a> Iterator for Frames<'a> {
    type Item = Frame<'a>;
    #[inline]
    fn next(&mut self) -> Option<Frame<'a>> {
        let (header, rest) = self.rest.split_first_chunk::<HEADER>()?;
        let count = u16::from_le_bytes([header[2], header[3]]);
        let (args, rest) =
            rest.split_at_checked(u32::from_le_bytes([header[4], header[5], header[6], header[7]]) as usize)?;
        self.rest = rest;
        Some(Frame { opcode: header[0], flags: header[1], count, args })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_keeps_its_identity_and_its_arguments_when_its_frame_is_copied() {
        for (op, count) in Op::ALL.iter().flat_map(|op| [0, 255, 256].map(|count| (*op, count))) {
            let (bytes, mut copy) = (encode(op, &vec![&b"a"[..]; count]), Vec::new());
            let frame = Frames::new(&bytes).next().unwrap();
            write_frame_part(&mut copy, (frame.code(), 0), frame.args(), 0..usize::MAX);
            assert_eq!(copy, bytes);
            assert_eq!(frame.command().map(|it| (it.op, it.argument_count())), Some((op, count)));
        }
        assert_eq!(encode(Op::Getbit, &[b"k"]), b"\xea\0\x01\x01\x05\0\0\0\x01\0\0\0k");
    }

    #[test]
    fn what_was_written_is_read_and_damage_stops_the_reader() {
        let mut bytes = Vec::new();
        write(&mut bytes, Op::Set, 0, [&b"key"[..], b"value"].into_iter());
        write(&mut bytes, Op::Dbsize, FLAG_RESP3, std::iter::empty());
        let mut reader = Reader::new(&bytes);
        let first = reader.next().unwrap();
        assert_eq!((first.op, first.count), (Op::Set, 2));
        assert_eq!(first.args().collect::<Vec<_>>(), [&b"key"[..], b"value"]);
        assert_eq!(reader.next().unwrap().flags, FLAG_RESP3);
        assert!(reader.next().is_none() && reader.is_clean());
        for cut in 1..bytes.len() {
            let mut reader = Reader::new(&bytes[..cut]);
            assert!(reader.by_ref().count() < 2 || reader.is_clean());
        }
    }
}
