//! `XREAD` and `XREADGROUP`. They check `BLOCK` and otherwise ignore it.

use super::id::Id;
use super::layout::{Consumer, Group, PENDING_BYTES, Stream, Writer, id_of, owned_id, write_entries};
use super::{is, no_key_or_group};
use crate::commands::reply::Reply;
use crate::commands::state::{State, memory};
use crate::commands::types::strings::next;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::{integer, parse_i64};
use crate::table::collection::Entry;
use quorate_core::base::SortedMap;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// `XREADGROUP` delivers no further entry once it has delivered this many bytes. That bounds its work, and keeps its reply within the
/// limit. Changing these numbers needs a new feature level.
const DELIVERED_BYTES_MAX: usize = 8 << 20;
/// The bytes that an entry counts towards that limit in addition to its fields and values.
const DELIVERY_BYTES: usize = 512;
/// If reading an entry takes more work than this, its size is cached in `Delivery::weights`.
const REWEIGHED_WORK_MAX: u64 = 8 << 10;

struct Request<'a> {
    count: usize,
    /// The names of the group and the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    /// False with `NOACK`.
    needs_ack: bool,
    /// Each key with its id argument.
    streams: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Request<'a> {
    fn parse(op: Op, mut args: Args<'a>) -> Result<Request<'a>, CommandError> {
        let mut request = Request { count: usize::MAX, group: None, needs_ack: true, streams: Vec::new() };
        let only_in_group = |option: &str| match op {
            Op::Xreadgroup => Ok(()),
            _ => Err(CommandError::text(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        loop {
            let option = next(&mut args)?;
            if is(option, "STREAMS") {
                break;
            } else if is(option, "BLOCK") {
                match parse_i64(next(&mut args)?) {
                    None => return Err(CommandError::text("ERR timeout is not an integer or out of range")),
                    Some(..0) => return Err(CommandError::text("ERR timeout is negative")),
                    Some(_) => {}
                }
            } else if is(option, "COUNT") {
                let count = integer(next(&mut args)?)?;
                request.count = if 0 < count { count as usize } else { usize::MAX };
            } else if is(option, "GROUP") {
                request.group = Some((next(&mut args)?, next(&mut args)?));
                only_in_group("GROUP")?;
            } else if is(option, "NOACK") {
                only_in_group("NOACK")?;
                request.needs_ack = false;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        match args.clone().count() {
            0 => return Err(CommandError::Syntax),
            count if count % 2 == 0 => request.streams = args.clone().zip(args.skip(count / 2)).collect(),
            _ => {
                let (name, id) =
                    if op == Op::Xread { ("xread", ", '+', or '$'") } else { ("xreadgroup", " or '>'") };
                return Err(CommandError::text(format!(
                    "ERR Unbalanced '{name}' list of streams: for each stream key an ID{id} must be specified."
                )));
            }
        }
        Ok(request)
    }
}

/// RESP3 has a map of the streams, and RESP2 an array of pairs.
fn write_header(streams: usize, reply: &mut Reply<'_>) {
    match streams {
        0 => reply.null_array(),
        _ if reply.is_resp3() => reply.map(streams),
        _ => reply.array(streams),
    }
}

fn write_key(key: &[u8], reply: &mut Reply<'_>) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(quorate_resp::database::name(key));
}

/// XREAD [COUNT count] [BLOCK ms] STREAMS key... id...
pub(super) fn read(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = Request::parse(Op::Xread, args)?;
    let mut found = Vec::new();
    for (key, id) in request.streams {
        state.table.relieve();
        let stream = Stream::read(state, key)?;
        let ranks = match id {
            b"$" => None,
            b"+" => stream.map(|stream| stream.len().saturating_sub(1)..stream.len()),
            b">" => {
                return Err(CommandError::text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            _ => Id::parse(id).map(|id| stream.map(|stream| stream.after(id, request.count)))?,
        };
        found.extend(ranks.filter(|ranks| !ranks.is_empty()).map(|ranks| (key, ranks)));
    }
    write_header(found.len(), reply);
    for (key, ranks) in found {
        write_key(key, reply);
        write_entries(state, key, (ranks, false), reply);
    }
    Ok(())
}

/// The id after which a consumer reads its pending entries, or `Id::MAX` for new entries.
fn parse_group_id(id: &[u8]) -> Result<Id, CommandError> {
    match id {
        b">" => Ok(Id::MAX),
        [sign @ (b'$' | b'+')] => Err(CommandError::text(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set.",
            char::from(*sign)
        ))),
        _ => Id::parse(id),
    }
}

/// XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key... id...
pub(super) fn read_group(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = Request::parse(Op::Xreadgroup, args)?;
    let (name, consumer) =
        request.group.ok_or(CommandError::text("ERR Missing GROUP option for XREADGROUP"))?;
    let missing = |key| no_key_or_group(key, name, " in XREADGROUP with GROUP option");
    work::admit_repeated_name(state, name.len() + consumer.len(), request.streams.len())?;
    state.measure(crate::table::work::of_bytes(4 * (name.len() + consumer.len()) * request.streams.len()));
    let mut growth = 0;
    for &(key, id) in &request.streams {
        let stream = Stream::read(state, key)?.ok_or_else(|| missing(key))?;
        let group = stream.group(name).ok_or_else(|| missing(key))?;
        let adds_pending =
            parse_group_id(id)? == Id::MAX && request.needs_ack && group.last < stream.meta.last;
        growth += stream.consumer_growth(group, consumer) + if adds_pending { PENDING_BYTES } else { 0 };
    }
    memory::admit_within_margin(state, growth)?;
    let mut delivery = Delivery { request: &request, key: &[], bytes: 0, work: 0, weights: SortedMap::new() };
    let mut found = Vec::new();
    for &(key, id) in &request.streams {
        let (after, mut writer) = (parse_group_id(id)?, Writer::open(state, key)?);
        let group = writer.read().group(name).ok_or_else(|| missing(key))?;
        let mut consumer = writer.see_consumer(key, group, consumer);
        delivery.key = key;
        let ids = match after.next() {
            Some(first) => delivery.repeat(&mut writer, group, consumer, first),
            None => delivery.advance(&mut writer, (name, group), &mut consumer),
        };
        writer.measure(std::mem::take(&mut delivery.work));
        writer.put_consumer(group, consumer);
        if after != Id::MAX || !ids.is_empty() {
            found.push((key, ids));
        }
    }
    write_header(found.len(), reply);
    let is_wanted = reply.is_wanted();
    for (key, ids) in found.into_iter().filter(|_| is_wanted) {
        write_key(key, reply);
        reply.array(ids.len());
        for id in ids {
            let stream = Stream::reopen(state, key);
            if let Some(entry) = stream.entry(id) {
                stream.write_entry(entry, reply);
            } else {
                reply.array(2);
                id.write(reply);
                reply.null_array();
            }
        }
    }
    Ok(())
}

/// One `XREADGROUP`, and the bytes that it has delivered.
struct Delivery<'r, 'a> {
    request: &'r Request<'a>,
    /// The stream that is being read.
    key: &'a [u8],
    bytes: usize,
    /// The work that is not yet reported.
    work: u64,
    /// The cached sizes of entries with many fields, so that a repeated key does not sum them again.
    weights: SortedMap<(Id, &'a [u8]), usize>,
}

impl Delivery<'_, '_> {
    /// Counts an entry towards `DELIVERED_BYTES_MAX`. Returns false if that limit was already reached.
    fn admit<'s>(&mut self, stream: Stream<'s>, entry: Option<Entry<'s>>) -> bool {
        if DELIVERED_BYTES_MAX <= self.bytes {
            return false;
        }
        let entry_work = entry.map_or(0, |entry| stream.work(entry));
        self.work += 4 * crate::table::work::LOOKUP + entry_work;
        let weight = match entry {
            Some(entry) if entry_work <= REWEIGHED_WORK_MAX => stream.weight(entry),
            Some(entry) => {
                *self.weights.entry((id_of(entry), self.key)).or_insert_with(|| stream.weight(entry))
            }
            None => 0,
        };
        self.bytes += weight + DELIVERY_BYTES;
        true
    }

    /// Delivers the entries after the group's last one, and returns their ids.
    fn advance(
        &mut self,
        writer: &mut Writer<'_>,
        (name, group): (&[u8], Group),
        consumer: &mut Consumer<'_>,
    ) -> Vec<Id> {
        let (stream, now) = (writer.read(), writer.now());
        let entries = stream.entries().range(stream.after(group.last, self.request.count));
        let ids: Vec<Id> = entries.take_while(|entry| self.admit(stream, Some(*entry))).map(id_of).collect();
        let advanced = ids.iter().fold(group, |group, id| stream.advanced(group, *id));
        if advanced != group {
            writer.put_group(name, advanced);
        }
        for id in ids.iter().filter(|_| self.request.needs_ack) {
            writer.put_pending(group, *consumer, *id, (now, 1));
            consumer.active_at = Some(now);
        }
        ids
    }

    /// Delivers the consumer's pending entries from `first` on again, and returns their ids. Deleted entries are among them.
    fn repeat(
        &mut self,
        writer: &mut Writer<'_>,
        group: Group,
        consumer: Consumer<'_>,
        first: Id,
    ) -> Vec<Id> {
        let (mut ids, now) = (Vec::new(), writer.now());
        writer.scan(writer.read().owned_span(group, consumer, (first, Id::MAX)), |stream, owned| {
            let id = owned_id(owned);
            // An empty list of pending entries tells a consumer that it has caught up, so each stream returns
            // its first entry whatever the limit.
            let fits = self.admit(stream, stream.entry(id)) || ids.is_empty();
            ids.extend(fits.then_some(id));
            fits && ids.len() < self.request.count
        });
        for &id in &ids {
            writer.relieve();
            let stream = writer.read();
            if let Some(pending) = stream.entry(id).and_then(|_| stream.pending_entry(group, id)) {
                let deliveries = pending.deliveries.saturating_add(1);
                writer.put_pending(group, consumer, id, (now, deliveries));
            }
        }
        ids
    }
}

/// The id that `$` stands for. A key that is missing or has another type counts as an empty stream.
pub(crate) fn last_id(state: &State, key: &[u8]) -> String {
    Stream::read(state, key).ok().flatten().map_or(Id::MIN, |stream| stream.meta.last).to_string()
}

/// Whether `XREADGROUP` with `>` would return entries. `None` if it would fail.
pub(crate) fn has_unread(state: &State, key: &[u8], group: &[u8]) -> Option<bool> {
    let stream = Stream::read(state, key).ok()??;
    Some(!stream.after(stream.group(group)?.last, 1).is_empty())
}
