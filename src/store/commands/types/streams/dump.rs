//! Converts streams to and from Redis's serialization format (RDB).

use super::id::Id;
use super::layout::{Stream, Writer, id_of};
use crate::commands::state::State;
use crate::error::Outcome;
use crate::table::collection::Reader;
use quorate_resp::rdb::{self, Counters, Piece, write};
use smallvec::SmallVec;
use std::borrow::Cow;

/// The cap on imported counters. It leaves space for commands to increase them and to return them as signed
/// integers.
const COUNT_MAX: u64 = 1 << 62;

/// Encodes the entries from index `rank` on, until `out` has `bytes` bytes. Returns the next index and the
/// number of RDB nodes written. `load` gives the bytes of a stored value.
pub(crate) fn encode_entries<'a>(
    reader: Reader<'a>,
    (mut rank, bytes): (usize, usize),
    load: &dyn Fn(&'a [u8]) -> Cow<'a, [u8]>,
    out: &mut write::Value,
) -> (usize, u64) {
    let stream = Stream::of(reader);
    let entries = stream.entries().range(rank..stream.len()).inspect(|_| rank += 1);
    let entries =
        entries.map(|entry| (id_of(entry).0, SmallVec::<[_; 8]>::from_iter(stream.words(entry).map(load))));
    let nodes = out.stream_nodes(entries, bytes);
    (rank, nodes)
}

/// Encodes the part that follows the entries: the counters and the consumer groups.
pub(crate) fn encode_tail(reader: Reader<'_>, out: &mut write::Value) {
    let stream = Stream::of(reader);
    let mut groups = Vec::new();
    for (name, group) in stream.groups() {
        let consumers = stream.consumers(group).map(|consumer| {
            let owned = stream
                .owned(group, consumer, (Id::MIN, Id::MAX))
                .filter_map(|id| stream.pending_entry(group, id));
            let pending = owned.map(|it| rdb::Pending {
                id: it.id.0,
                delivered_at: it.delivered_at,
                deliveries: it.deliveries,
            });
            rdb::Consumer {
                name: consumer.name.into(),
                seen_at: consumer.seen_at,
                active_at: consumer.active_at,
                pending: pending.collect(),
            }
        });
        groups.push((
            rdb::Group { name: name.into(), last: group.last.0, read: group.read },
            consumers.collect(),
        ));
    }
    let counters = Counters {
        last: stream.meta.last.0,
        deleted_max: stream.meta.deleted_max.0,
        added: stream.meta.added,
    };
    let first = stream.entries().at(0).map_or(0, |entry| id_of(entry).0);
    out.stream_tail((stream.len() as u64, first), counters, &groups, false);
}

/// Merges one decoded part of a serialized stream into the stream at `key`. It is idempotent.
pub(crate) fn merge(state: &mut State, key: &[u8], piece: &Piece) -> Outcome {
    let mut writer = Writer::open(state, key)?;
    let (now, last, len) = (writer.now(), writer.read().meta.last, writer.read().len() as u64);
    match piece {
        Piece::Entries(entries) => {
            let (repeated, new) = entries.split_at(entries.partition_point(|(id, _)| Id(*id) <= last));
            for (id, words) in repeated {
                writer.remove_entries(Id(*id), Id(*id));
                writer.put_entry(Id(*id), words.iter().map(rdb::Word::as_slice));
            }
            writer.put_entries(new);
        }
        Piece::Counters(counters) => writer.change_meta(|meta| {
            meta.last = last.max(Id(counters.last));
            meta.deleted_max = meta.deleted_max.max(Id(counters.deleted_max));
            meta.added = meta.added.max(counters.added.min(COUNT_MAX)).max(len);
        }),
        Piece::Group(given, consumer) => {
            if writer.read().group(&given.name).is_none() {
                writer.create_group(&given.name, Id(given.last), given.read.map(|read| read.min(COUNT_MAX)));
            }
            let Some((group, given)) = writer.read().group(&given.name).zip(consumer.as_ref()) else {
                return Ok(());
            };
            let mut consumer = writer.see_consumer(key, group, &given.name);
            (consumer.seen_at, consumer.active_at) =
                (given.seen_at.min(now), given.active_at.map(|at| at.min(now)));
            writer.put_consumer(group, consumer);
            for it in &given.pending {
                writer.put_pending(
                    group,
                    consumer,
                    Id(it.id),
                    (it.delivered_at.min(now), it.deliveries.min(COUNT_MAX)),
                );
            }
        }
        _ => {}
    }
    Ok(())
}
