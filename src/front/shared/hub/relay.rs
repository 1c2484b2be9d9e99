//! [`Relay`]: sends the messages of a group through group 1's log, for the nodes that have no replica of that group.
//!
//! Every replica relays, so that the loss of one loses no message. A receiver keeps the newest position of each group, and drops repeats.

use super::{Message, Source, Topic};
use crate::shared::caller::Caller;
use bytes::{BufMut, Bytes};
use quorate_core::base::{GROUP_ONE, GroupId, Slot, SortedMap, lock};
use quorate_core::wire::hop::Failure;
use quorate_resp::events::RelayHeader;
use quorate_resp::{Op, batch};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// The maximum size of a batch, and of a relayed message with its channel.
const PART_BYTES_MAX: usize = 512 << 10;
/// Further messages are dropped while this many bytes wait.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of attempts to send a batch while group 1 has no leader. Each attempt waits for a
/// leader.
const ATTEMPTS_MAX: u32 = 8;

/// The flags in a message's first byte: it is for a shard channel, or its payload was too long and is left
/// out.
const IS_SHARDED: u8 = 1;
const IS_OMITTED: u8 = 2;

#[derive(Default)]
pub(super) struct Relay {
    outgoing: Mutex<Outgoing>,
    /// The slot and part of the last `RELAY` of each group.
    received: Mutex<SortedMap<GroupId, (Slot, u32)>>,
}

#[derive(Default)]
struct Outgoing {
    caller: Option<Caller>,
    batches: VecDeque<Vec<u8>>,
    bytes: usize,
    /// One batch is in flight at a time, which keeps their order.
    is_sending: bool,
}

impl Relay {
    pub fn connect(&self, caller: Option<Caller>) {
        lock(&self.outgoing).caller = caller;
    }

    pub fn send(self: &Arc<Relay>, Source { group, slot, timestamp, .. }: Source, messages: &[Message]) {
        if messages.is_empty() {
            return;
        }
        let mut outgoing = lock(&self.outgoing);
        for (part, body) in (0..).zip(encode(messages)) {
            if QUEUED_BYTES_MAX <= outgoing.bytes {
                break;
            }
            let has_space =
                outgoing.batches.back().is_some_and(|last| last.len() + body.len() <= PART_BYTES_MAX);
            let mut batch = has_space.then(|| outgoing.batches.pop_back()).flatten().unwrap_or_default();
            let (header, before) = (RelayHeader { group, slot, part, timestamp }.encode(), batch.len());
            batch::write(&mut batch, Op::Relay, 0, [&header[..], &body].into_iter());
            outgoing.bytes += batch.len() - before;
            outgoing.batches.push_back(batch);
        }
        let was_sending = std::mem::replace(&mut outgoing.is_sending, true);
        drop(outgoing);
        if !was_sending {
            self.send_next();
        }
    }

    fn send_next(self: &Arc<Relay>) {
        let mut outgoing = lock(&self.outgoing);
        let next = outgoing.batches.pop_front();
        outgoing.bytes -= next.as_ref().map_or(0, Vec::len);
        let next = next.zip(outgoing.caller.clone());
        outgoing.is_sending = next.is_some();
        drop(outgoing);
        if let Some((batch, caller)) = next {
            self.attempt(caller, batch.into(), 1);
        }
    }

    fn attempt(self: &Arc<Relay>, caller: Caller, batch: Bytes, attempt: u32) {
        let relay = Arc::downgrade(self);
        caller.clone().call(GROUP_ONE, batch.clone(), true, move |outcome| {
            let Some(relay) = relay.upgrade() else { return };
            match outcome {
                Err(Failure::NoLeader | Failure::Indeterminate) if attempt < ATTEMPTS_MAX => {
                    relay.attempt(caller, batch, attempt + 1);
                }
                _ => relay.send_next(),
            }
        });
    }

    /// Appends the messages of a `RELAY` to `out`, unless it is a repeat.
    pub fn receive(&self, header: RelayHeader, mut body: &[u8], out: &mut Vec<Message>) {
        let mut received = lock(&self.received);
        let newest = received.entry(header.group).or_insert((Slot(0), 0));
        if *newest < (header.slot, header.part) {
            *newest = (header.slot, header.part);
            out.extend(std::iter::from_fn(|| decode(&mut body, header.group)));
        }
    }
}

/// The bodies of the `RELAY` commands for these messages.
fn encode(messages: &[Message]) -> Vec<Vec<u8>> {
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for Message { topic, channel, payload, .. } in
        messages.iter().filter(|m| m.channel.len() <= PART_BYTES_MAX)
    {
        let payload = payload.as_deref().filter(|payload| channel.len() + payload.len() <= PART_BYTES_MAX);
        let texts = [&channel[..], payload.unwrap_or_default()];
        let has_space = |part: &mut Vec<u8>| part.len() + texts[0].len() + texts[1].len() <= PART_BYTES_MAX;
        let mut part = parts.pop_if(has_space).unwrap_or_default();
        let sharded = if *topic == Topic::ShardChannel { IS_SHARDED } else { 0 };
        part.put_u8(sharded | if payload.is_none() { IS_OMITTED } else { 0 });
        for text in texts {
            part.put_u32_le(text.len() as u32);
            part.put_slice(text);
        }
        parts.push(part);
    }
    parts
}

fn decode(body: &mut &[u8], group: GroupId) -> Option<Message> {
    let flags = *body.split_off_first()?;
    let mut text = || {
        let len = u32::from_le_bytes(body.split_off(..4)?.try_into().ok()?);
        body.split_off(..len as usize).map(Bytes::copy_from_slice)
    };
    let (channel, payload) = (text()?, text()?);
    let topic = if flags & IS_SHARDED == 0 { Topic::Channel } else { Topic::ShardChannel };
    Some(Message { topic, channel, payload: (flags & IS_OMITTED == 0).then_some(payload), group })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Stamp;

    fn message(topic: Topic, bytes: usize) -> Message {
        Message {
            topic,
            channel: Bytes::from_static(b"c"),
            payload: Some(vec![7; bytes].into()),
            group: GroupId(2),
        }
    }

    #[test]
    fn messages_arrive_once_in_parts_and_one_that_is_too_long_is_marked() {
        let mut messages =
            [3, 400 << 10, 400 << 10, PART_BYTES_MAX].map(|bytes| message(Topic::Channel, bytes)).to_vec();
        messages.push(message(Topic::ShardChannel, 0));
        let (relay, parts, mut received) = (Relay::default(), encode(&messages), Vec::new());
        for (part, body) in (0..).zip(&parts).chain((0..).zip(&parts)) {
            let header = RelayHeader { group: GroupId(2), slot: Slot(5), part, timestamp: Stamp(9) };
            relay.receive(header, body, &mut received);
        }
        messages[3].payload = None;
        assert!(parts.len() == 2 && received == messages);
    }

    #[test]
    fn the_format_is_fixed() {
        let header = RelayHeader { group: GroupId(2), slot: Slot(5), part: 1, timestamp: Stamp(9) };
        assert_eq!(header.encode(), b"\x02\0\0\0\x05\0\0\0\0\0\0\0\x01\0\0\0\x09\0\0\0\0\0\0\0");
        assert_eq!(RelayHeader::decode(&header.encode()), Some(header));
        let body = encode(&[message(Topic::ShardChannel, 2)]).remove(0);
        assert_eq!(body, b"\x01\x01\0\0\0c\x02\0\0\0\x07\x07");
        assert!((0..body.len()).all(|cut| decode(&mut &body[..cut], header.group).is_none()));
    }
}
