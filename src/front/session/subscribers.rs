//! [`Subscribers`]: the subscriptions of one front end's connections, and the messages on their way to them.
//!
//! Messages come from the *hub*, which the node's front ends share. They are gathered per connection during a
//! *turn*, one pass of the front end's loop, and then become *plans*, the entries of the connection's reply
//! queue. So they keep their place among its replies.
//!
//! A subscriber's connection is closed in these cases:
//!
//! - A message would take its unread bytes above `client.subscriber_bytes_max`.
//! - It has more than `client.output_bytes_max` unread, and reads nothing for 30 s.
//! - It has over 1 MiB unread while all clients of the node have 128 MiB, or 128 MiB of messages wait for its
//!   front end.
//! - A message for it is too long to be relayed, or matching one of its patterns takes about 16 million
//!   steps.
//! - Its node has installed a snapshot, and so has skipped entries.
//!
//! The subscriptions of a shard may take 128 MiB; beyond that `SUBSCRIBE` gets `-OVERLOADED`.

use super::Identity;
use crate::options::Options;
use crate::replies::outbox::{COPIED_BYTES_MAX, SEND_BYTES_MAX};
use crate::replies::plan::{Flow, Plan};
use crate::shared::announcements::is_event_subscription;
use crate::shared::hub::{Hub, Message, Topic};
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, SortedSet};
use quorate_resp::acl::Budget;
use quorate_resp::glob::Pattern;
use quorate_resp::reply::{Version, Writer};
use quorate_runtime::config::units::show_size;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

/// The limit on the memory of all subscriptions of a front end. Each counts `SUBSCRIPTION_BYTES` in addition
/// to its name.
pub(crate) const SUBSCRIBED_BYTES_MAX: usize = 128 << 20;
const SUBSCRIPTION_BYTES: usize = 192;
/// A turn delivers no further message after this much work, in bytes copied or compared.
const WORK_PER_TURN: usize = 1 << 20;
/// The work of finding a subscriber or of trying a pattern.
const STEP_WORK: usize = 64;

struct Subscriber {
    flow: Arc<Flow>,
    /// The subscribed channels, patterns and shard channels, indexed by `Topic`. Invariant: not all are
    /// empty.
    names: [SortedSet<Bytes>; 3],
    /// Messages that are not yet plans: first `parts`, then `small`.
    parts: VecDeque<Bytes>,
    /// Short messages, copied into one buffer.
    small: Vec<u8>,
    /// The total length of `parts` and `small`.
    bytes: u64,
    /// The groups other than group 1 whose scripts or transactions have published to it.
    publishers: SortedSet<GroupId>,
}

impl Subscriber {
    fn push(&mut self, message: &Bytes) {
        self.bytes += message.len() as u64;
        if message.len() < COPIED_BYTES_MAX {
            return self.small.extend_from_slice(message);
        }
        self.close_small();
        self.parts.push_back(message.clone());
    }
    fn close_small(&mut self) {
        if !self.small.is_empty() {
            self.parts.push_back(std::mem::take(&mut self.small).into());
        }
    }

    /// Why a further message of `len` bytes would overflow this subscriber, if it would. `unsent` is the
    /// unsent bytes of all connections. A subscriber that has caught up accepts any message.
    fn overflow(&self, len: usize, options: &Options, unsent: u64) -> Option<String> {
        let behind = self.bytes + self.flow.queued() + self.flow.unsent();
        if 0 < behind && options.subscriber_bytes_max < behind + len as u64 {
            let limit = show_size(options.subscriber_bytes_max);
            return Some(format!("its unread messages exceed client.subscriber_bytes_max ({limit})"));
        }
        (options.unsent_bytes_total_max < unsent && (SEND_BYTES_MAX as u64) < behind).then(|| {
            let limit = show_size(options.unsent_bytes_total_max);
            format!("it is behind with its messages, and the unread replies of all clients exceed {limit}")
        })
    }
}

#[derive(Default)]
pub(crate) struct Subscribers {
    by_conn: SortedMap<u32, Subscriber>,
    /// The connections that subscribe to each name, by `Topic`.
    by_name: [SortedMap<Bytes, SortedSet<u32>>; 3],
    /// The memory that counts against `SUBSCRIBED_BYTES_MAX`.
    bytes: usize,
    /// Messages from the hub that are not yet delivered.
    pub messages: VecDeque<Message>,
    /// If the first message is partly delivered: the last pattern that was tried, and the message's
    /// `encode_tail`.
    progress: Option<(Bytes, Option<Bytes>)>,
    /// The connections that have messages which are not yet plans.
    pub ready: SortedSet<u32>,
    /// The connections that are to be closed, and why. They get no further message.
    pub failed: SortedMap<u32, String>,
}

impl Subscribers {
    /// Whether a turn has nothing to do here.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.messages.is_empty() && self.ready.is_empty() && self.failed.is_empty()
    }
    /// The number of a connection's subscriptions, by `Topic`.
    pub fn counts(&self, conn_id: u32) -> [usize; 3] {
        self.by_conn
            .get(&conn_id)
            .map_or([0; 3], |subscriber| subscriber.names.each_ref().map(SortedSet::len))
    }
    pub fn names(&self, conn_id: u32, topic: Topic) -> Vec<Bytes> {
        let names = self.by_conn.get(&conn_id).map(|subscriber| &subscriber.names[topic as usize]);
        names.into_iter().flatten().cloned().collect()
    }
    pub fn has_space<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> bool {
        self.bytes + names.map(|name| name.len() + SUBSCRIPTION_BYTES).sum::<usize>() <= SUBSCRIBED_BYTES_MAX
    }

    pub fn add(
        &mut self,
        (hub, shard): (&Hub, u8),
        (conn_id, flow): (u32, &Arc<Flow>),
        topic: Topic,
        name: &[u8],
    ) {
        let subscriber = self.by_conn.entry(conn_id).or_insert_with(|| Subscriber {
            flow: flow.clone(),
            names: Default::default(),
            parts: VecDeque::new(),
            small: Vec::new(),
            bytes: 0,
            publishers: SortedSet::new(),
        });
        let name = Bytes::copy_from_slice(name);
        if subscriber.names[topic as usize].insert(name.clone()) {
            self.bytes += name.len() + SUBSCRIPTION_BYTES;
            self.by_name[topic as usize].entry(name.clone()).or_default().insert(conn_id);
            hub.count_subscriber(topic, name, true);
            hub.set_has_subscribers(shard, true);
        }
    }

    pub fn remove(&mut self, (hub, shard): (&Hub, u8), conn_id: u32, topic: Topic, name: &[u8]) {
        let Some(subscriber) = self.by_conn.get_mut(&conn_id) else { return };
        if !subscriber.names[topic as usize].remove(name) {
            return;
        }
        if subscriber.names.iter().all(SortedSet::is_empty) {
            self.by_conn.remove(&conn_id);
            self.ready.remove(&conn_id);
            hub.set_has_subscribers(shard, !self.by_conn.is_empty());
        }
        self.bytes -= name.len() + SUBSCRIPTION_BYTES;
        let conn_ids = &mut self.by_name[topic as usize];
        if conn_ids.get_mut(name).is_some_and(|conn_ids| conn_ids.remove(&conn_id) && conn_ids.is_empty()) {
            conn_ids.remove(name);
        }
        hub.count_subscriber(topic, Bytes::copy_from_slice(name), false);
    }

    pub fn remove_all(&mut self, hub: (&Hub, u8), conn_id: u32) {
        for topic in Topic::ALL {
            self.names(conn_id, topic).iter().for_each(|name| self.remove(hub, conn_id, topic, name));
        }
    }

    /// Marks all subscribers for disconnection, because they have missed messages.
    pub fn fail_all(&mut self) {
        self.messages.clear();
        self.progress = None;
        let why = "this node has skipped messages, because it fell behind or installed a snapshot";
        self.failed.extend(self.by_conn.keys().map(|conn_id| (*conn_id, why.to_string())));
    }

    /// Marks for disconnection the subscribers of the names that `is_affected` selects.
    pub fn fail_if(&mut self, is_affected: impl Fn(Topic, &[u8]) -> bool, why: &str) {
        for topic in Topic::ALL {
            let affected = self.by_name[topic as usize].iter().filter(|(name, _)| is_affected(topic, name));
            self.failed.extend(
                affected.flat_map(|(_, conn_ids)| conn_ids).map(|conn_id| (*conn_id, why.to_string())),
            );
        }
    }

    /// Marks for disconnection the subscribers to which a group that `is_affected` selects has published.
    pub fn fail_by_publisher(&mut self, is_affected: impl Fn(&GroupId) -> bool, why: &str) {
        for (conn_id, _) in self.by_conn.iter().filter(|(_, it)| it.publishers.iter().any(&is_affected)) {
            self.failed.insert(*conn_id, why.into());
        }
    }

    /// Hands a turn's share of `messages` to their subscribers. Returns how many messages it has worked on.
    pub fn deliver(&mut self, directory: &[Option<Identity>], options: &Options, unsent: u64) -> usize {
        let Subscribers { by_conn, by_name, messages, progress, ready, failed, .. } = self;
        let mut delivery =
            Delivery { by_conn, ready, failed, directory, options, unsent, work: 0, tail: None };
        let mut count = 0;
        while delivery.work < WORK_PER_TURN
            && let Some(message) = messages.front()
        {
            let (after, tail) = progress.take().unzip();
            (count, delivery.work, delivery.tail) = (count + 1, delivery.work + STEP_WORK, tail.flatten());
            if let Some(conn_ids) =
                by_name[message.topic as usize].get(&message.channel).filter(|_| after.is_none())
            {
                delivery.send(message, None, conn_ids);
            }
            let patterns = by_name[Topic::Pattern as usize]
                .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            for (name, conn_ids) in patterns.take_while(|_| message.topic == Topic::Channel) {
                delivery.try_pattern(message, name, conn_ids);
                if WORK_PER_TURN <= delivery.work {
                    *progress = Some((name.clone(), delivery.tail));
                    return count;
                }
            }
            messages.pop_front();
        }
        count
    }

    /// The next plan of a connection in `ready`. The caller must pass it to the `Reply` agent.
    pub fn next_plan(&mut self, conn_id: u32) -> Option<Plan> {
        let subscriber = self.by_conn.get_mut(&conn_id)?;
        subscriber.close_small();
        let bytes = subscriber.parts.pop_front()?;
        if subscriber.parts.is_empty() {
            self.ready.remove(&conn_id);
        }
        subscriber.bytes -= bytes.len() as u64;
        subscriber.flow.add_queued(bytes.len() as u64);
        Some(Plan::Local { bytes, count: 0 })
    }
}

/// One turn of delivering messages.
struct Delivery<'a> {
    by_conn: &'a mut SortedMap<u32, Subscriber>,
    ready: &'a mut SortedSet<u32>,
    failed: &'a mut SortedMap<u32, String>,
    directory: &'a [Option<Identity>],
    options: &'a Options,
    unsent: u64,
    work: usize,
    /// `encode_tail` of the current message, once it has been encoded for some subscriber.
    tail: Option<Bytes>,
}

impl Delivery<'_> {
    fn try_pattern(&mut self, message: &Message, name: &[u8], conn_ids: &SortedSet<u32>) {
        let pattern = Pattern::new(name);
        // An application that subscribes to `*` expects only its own messages, not the node's announcements.
        let wants_announcements = || name.starts_with(b"+") || is_event_subscription(Topic::Pattern, name);
        if pattern.matches(&message.channel) && (!message.is_announcement() || wants_announcements()) {
            self.send(message, Some(name), conn_ids);
        } else if pattern.is_too_costly() {
            let why = "comparing one of its patterns with a channel takes too long; use a shorter pattern";
            self.failed.extend(conn_ids.iter().map(|conn_id| (*conn_id, why.to_string())));
        }
        self.work += STEP_WORK + pattern.steps();
    }

    fn send(&mut self, message: &Message, pattern: Option<&[u8]>, conn_ids: &SortedSet<u32>) {
        let (key, mut headers) = (message.notified_key(), [None, None]);
        for conn_id in conn_ids {
            self.work += STEP_WORK;
            let Some(subscriber) =
                self.by_conn.get_mut(conn_id).filter(|_| !self.failed.contains_key(conn_id))
            else {
                continue;
            };
            let Some(payload) = &message.payload else {
                self.failed.insert(
                    *conn_id,
                    "a message for it was too long to be relayed from another group".into(),
                );
                continue;
            };
            if message.group != GROUP_ONE && !message.channel.starts_with(super::outages::NOTIFICATION_PREFIX)
            {
                subscriber.publishers.insert(message.group);
            }
            let identity = self.directory[*conn_id as usize].as_ref();
            let account = identity.and_then(|identity| identity.account.as_ref());
            if key.zip(account).is_some_and(|(key, account)| !account.user.may_read(key, &Budget::default()))
            {
                continue;
            }
            let version = identity.map_or(Version::Resp2, |identity| identity.version);
            let header = headers[version as usize]
                .get_or_insert_with(|| encode_header(message.topic, pattern, version));
            let tail = self.tail.get_or_insert_with(|| encode_tail(&message.channel, payload));
            self.work += header.len() + tail.len();
            if let Some(why) = subscriber.overflow(header.len() + tail.len(), self.options, self.unsent) {
                self.failed.insert(*conn_id, why);
            } else {
                subscriber.push(header);
                subscriber.push(tail);
                self.ready.insert(*conn_id);
            }
        }
    }
}

fn encode_header(topic: Topic, pattern: Option<&[u8]>, version: Version) -> Bytes {
    let mut bytes = Vec::with_capacity(48 + pattern.map_or(0, <[u8]>::len));
    let mut out = Writer::new(&mut bytes, version);
    out.push(3 + usize::from(pattern.is_some()));
    out.bulk(match (pattern, topic) {
        (Some(_), _) => b"pmessage",
        (None, Topic::ShardChannel) => b"smessage",
        (None, _) => b"message",
    });
    pattern.into_iter().for_each(|pattern| out.bulk(pattern));
    bytes.into()
}

/// Encodes the channel and the payload, which end a message. All subscribers share this part, so a long
/// message takes its memory once however many patterns match it.
fn encode_tail(channel: &[u8], payload: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(48 + channel.len() + payload.len());
    let mut out = Writer::new(&mut bytes, Version::Resp2);
    out.bulk(channel);
    out.bulk(payload);
    bytes.into()
}
