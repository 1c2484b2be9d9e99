//! [`Hub`]: carries events from the stores of a node to the front ends of all its shards. An *event* is a published message or a change of a key. Its *class* (`Class`) is its kind, as in Redis's keyspace notifications. Each front end has an *inbox*.
//!
//! Every replica sees the same entries, so each node delivers messages to its own subscribers and wakes its
//! own blocked clients. Clients that are blocked in a pop wait in `queues`. A node without a replica of a
//! group gets that group's messages through group 1 (`relay`). Nodes tell each other how many subscribers
//! they have (`peers`).
//!
//! A store never waits for the hub. If an inbox overflows or a replica skips entries, subscribers are
//! disconnected, so that they know that they have missed messages.

mod notifications;
mod peers;
mod queues;
mod relay;
mod subscriptions;

pub(crate) use notifications::{KEYEVENT_PREFIX, KEYSPACE_PREFIX, Notifications, after_database};
pub(crate) use queues::{GRACE, QueueId, Queues, Turn};
pub(crate) use subscriptions::Counts;

use super::announcements::is_event_channel;
use super::caller::Caller;
use bytes::Bytes;
use quorate_core::base::{GroupId, SharedCounter, Slot, SortedSet, Stamp, lock};
use quorate_resp::events::{Class, Event, Events, RelayHeader};
use quorate_resp::waiting::{CONSUMERS, LIST, NOTICE_HEADER, Notice, SORTED_SET, hash};
use quorate_runtime::io::driver::Doorbell;
use relay::Relay;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// An inbox takes no further message once it holds this many bytes.
const INBOX_BYTES_MAX: usize = 128 << 20;
/// With more changed keys than this in an inbox, all blocked reads are woken instead.
const CHANGED_KEYS_MAX: usize = 64 << 10;
/// The number of counters in the filters `Inbox::awaited` and `Shared::queued`, which are indexed by a key's
/// hash.
const CELLS: usize = 1024;
/// The classes of events that stores always record.
const MESSAGES: u64 = Class::Message as u64 | Class::ShardMessage as u64 | Class::Relayed as u64;
/// The classes of events that can end a wait.
const WAKING: u64 = Class::Generic as u64
    | Class::List as u64
    | Class::SortedSet as u64
    | Class::Stream as u64
    | Class::Round as u64;
/// The events of those classes that never end a wait.
const NOT_WAKING: [&[u8]; 16] = [
    b"expire",
    b"persist",
    b"lpop",
    b"rpop",
    b"lrem",
    b"ltrim",
    b"zrem",
    b"zpopmin",
    b"zpopmax",
    b"xdel",
    b"xtrim",
    b"xsetid",
    b"xgroup-setid",
    b"xgroup-create",
    b"xgroup-delconsumer",
    b"xgroup-createconsumer",
];

/// What a client can subscribe to. The numbers are on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Topic {
    Channel = 0,
    Pattern = 1,
    ShardChannel = 2,
}

impl Topic {
    pub const ALL: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Message {
    /// Never `Topic::Pattern`.
    pub topic: Topic,
    pub channel: Bytes,
    /// `None` if it was too long to be relayed.
    pub payload: Option<Bytes>,
    /// The group that published it. For a notification it is not needed, because the channel identifies the
    /// group.
    pub group: GroupId,
}

impl Message {
    /// Whether it is on a channel where only the node itself publishes.
    pub fn is_announcement(&self) -> bool {
        self.topic == Topic::Channel && is_event_channel(&self.channel)
    }
    /// The memory that it takes in a queue.
    pub fn weight(&self) -> usize {
        size_of::<Message>() + self.channel.len() + self.payload.as_ref().map_or(0, Bytes::len)
    }
}

/// The entry that some events come from.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The entry's group.
    pub group: GroupId,
    /// Its slot.
    pub slot: Slot,
    /// Its time.
    pub timestamp: Stamp,
    /// Whether some node has no replica of the group.
    pub needs_relay: bool,
}

/// The events that one front end has yet to collect.
#[derive(Default)]
pub(crate) struct Mail {
    pub messages: VecDeque<Message>,
    bytes: usize,
    /// The hashes of changed keys that reads may wait for.
    pub changed: SortedSet<u64>,
    /// The connections that `Queues` has woken, in order.
    pub called: Vec<u32>,
    /// Messages are missing.
    pub has_lost_messages: bool,
    /// Any key may have changed.
    pub has_lost_changes: bool,
}

struct Inbox {
    mail: Mutex<Mail>,
    /// Spares the front end the lock while there is no mail.
    has_mail: AtomicBool,
    has_subscribers: AtomicBool,
    /// The number of blocked reads, indexed by some bits of a key's hash.
    awaited: Box<[AtomicU32]>,
}

/// What the clients of all shards are interested in.
#[derive(Default)]
pub(crate) struct Interests {
    /// This node's numbers of subscribers.
    pub subscribed: Counts,
    peers: peers::Peers,
    /// The number of blocking commands in progress.
    pub blocking: usize,
    /// How many of them have found nothing, and so are reported as blocked.
    pub blocked: usize,
    /// `None` until the configuration or `CONFIG SET` has set it.
    pub notifications: Option<Notifications>,
}

struct Shared {
    interests: Mutex<Interests>,
    /// The mask of the event classes that stores must record, and the bits of `Interests::notifications`.
    /// Both are set under the lock of `interests`.
    wanted: SharedCounter,
    notifications: SharedCounter,
    /// To avoid deadlock, never lock it while holding the lock of `interests` or of an inbox.
    queues: Mutex<Queues>,
    /// These let commands and events skip the lock of `queues`: whether there are queues, and their number by
    /// some bits of a key's hash.
    has_queues: AtomicBool,
    queued: Box<[AtomicU32]>,
    inboxes: Box<[Inbox]>,
    doorbells: OnceLock<Vec<Arc<dyn Doorbell>>>,
    relay: Arc<Relay>,
    sharing: subscriptions::Sharing,
}

/// The hub of a node. All clones are the same hub.
#[derive(Clone)]
pub struct Hub(Arc<Shared>);

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hub")
    }
}

/// The locked queues. Dropping the guard updates the filters, and wakes the connections whose turn has come.
pub(crate) struct QueuesGuard<'a>(&'a Hub, MutexGuard<'a, Queues>);

impl Deref for QueuesGuard<'_> {
    type Target = Queues;
    fn deref(&self) -> &Queues {
        &self.1
    }
}

impl DerefMut for QueuesGuard<'_> {
    fn deref_mut(&mut self) -> &mut Queues {
        &mut self.1
    }
}

impl Drop for QueuesGuard<'_> {
    fn drop(&mut self) {
        let QueuesGuard(hub, queues) = self;
        queues.changed.drain(..).for_each(|(key, is_added)| count(&hub.0.queued, key, is_added));
        if hub.has_queues() == queues.is_empty() {
            hub.change(|_| hub.0.has_queues.store(!queues.is_empty(), Ordering::Release));
        }
        for (shard, conn_id) in queues.woken.drain(..) {
            hub.post(shard.into(), |mail| mail.called.push(conn_id));
        }
    }
}

fn count(cells: &[AtomicU32], hash: u64, is_added: bool) {
    cells[hash as usize % CELLS].fetch_add(if is_added { 1 } else { 1u32.wrapping_neg() }, Ordering::AcqRel);
}

impl Hub {
    pub(crate) fn new(shards: u8) -> Hub {
        let inbox = |_| Inbox {
            mail: Mutex::default(),
            has_mail: AtomicBool::new(false),
            has_subscribers: AtomicBool::new(false),
            awaited: (0..CELLS).map(|_| AtomicU32::new(0)).collect(),
        };
        Hub(Arc::new(Shared {
            interests: Mutex::default(),
            wanted: SharedCounter::new(MESSAGES),
            notifications: SharedCounter::default(),
            queues: Mutex::default(),
            has_queues: AtomicBool::new(false),
            queued: (0..CELLS).map(|_| AtomicU32::new(0)).collect(),
            inboxes: (0..shards).map(inbox).collect(),
            doorbells: OnceLock::new(),
            relay: Arc::default(),
            sharing: Default::default(),
        }))
    }
    /// Makes it the hub of a node with stores. `doorbells` wake the front ends, and `caller` reaches group 1.
    pub(crate) fn connect(&self, doorbells: &[Arc<dyn Doorbell>], caller: Option<Caller>) {
        self.0.doorbells.get_or_init(|| doorbells.to_vec());
        self.0.relay.connect(caller);
    }
    /// False in a native client, which has no store.
    pub(crate) fn is_connected(&self) -> bool {
        self.0.doorbells.get().is_some()
    }

    // ---- stores -------------------------------------------------------------------------------------------------

    /// The mask of the event classes that stores must record, for [`Events::listen`].
    pub fn wanted(&self) -> SharedCounter {
        self.0.wanted.clone()
    }

    /// Passes on the events of one entry. Call it before the entry's replies are sent, so that later commands
    /// wait for the blocked clients that it has woken. `is_remote` tells whether a group exists without a
    /// replica on this node.
    pub fn forward(&self, events: &Events, source: Source, is_remote: impl Fn(GroupId) -> bool) {
        let has_subscribers = |inbox: &Inbox| inbox.has_subscribers.load(Ordering::Acquire);
        let wants_messages = source.needs_relay || self.0.inboxes.iter().any(has_subscribers);
        let notifications = Notifications::from_bits(self.0.notifications.get());
        let mut messages = Vec::new();
        for (position, event) in events.iter().enumerate() {
            if event.class as u64 & WAKING != 0
                && !NOT_WAKING.contains(&event.body)
                && !events.is_undone(position)
            {
                self.wake(event);
            }
            match event.class {
                Class::Relayed if RelayHeader::decode(event.subject) == Some(NOTICE_HEADER) => {
                    if let Some(notice) = Notice::decode(event.body) {
                        self.queues().observe(source.group, &notice);
                    }
                }
                _ if !wants_messages => {}
                Class::Message => messages.push(message(Topic::Channel, event, source.group)),
                Class::ShardMessage => messages.push(message(Topic::ShardChannel, event, source.group)),
                Class::Relayed => {
                    if let Some(header) =
                        RelayHeader::decode(event.subject).filter(|header| is_remote(header.group))
                    {
                        self.0.relay.receive(header, event.body, &mut messages);
                    }
                }
                _ => notifications.announce(event, &mut messages),
            }
        }
        if source.needs_relay {
            self.0.relay.send(source, &messages);
        }
        messages.retain(|message| !message.is_announcement());
        self.deliver(&messages);
        if events.has_lost() {
            self.report_gap();
        }
    }

    /// Hands messages to the shards that have subscribers.
    pub(crate) fn deliver(&self, messages: &[Message]) {
        let bytes: usize = messages.iter().map(Message::weight).sum();
        let has_subscribers = |shard: &usize| self.0.inboxes[*shard].has_subscribers.load(Ordering::Acquire);
        for shard in (0..self.0.inboxes.len()).filter(|shard| 0 < bytes && has_subscribers(shard)) {
            self.post(shard, |mail| {
                if mail.bytes < INBOX_BYTES_MAX {
                    mail.messages.extend(messages.iter().cloned());
                    mail.bytes += bytes;
                } else {
                    mail.has_lost_messages = true;
                }
            });
        }
    }

    /// Reports that events are missing, for example because a snapshot has replaced some entries.
    pub fn report_gap(&self) {
        self.queues().reset();
        for shard in 0..self.0.inboxes.len() {
            self.post(shard, |mail| (mail.has_lost_messages, mail.has_lost_changes) = (true, true));
        }
    }

    /// Wakes the blocked pops and reads that a change of a key may satisfy.
    fn wake(&self, event: Event<'_>) {
        let hash = hash(event.subject);
        let (kinds, wakes_reads) = match (event.class, event.body) {
            (Class::Stream, _) => (CONSUMERS..=u64::MAX, true),
            (Class::List, _) => (LIST..=LIST, false),
            (Class::SortedSet, _) => (SORTED_SET..=SORTED_SET, false),
            (_, b"del" | b"rename_from") if self.may_have_queue(hash) => return self.queues().delete(hash),
            (_, b"del" | b"rename_from") => return,
            _ => (0..=u64::MAX, true),
        };
        if self.may_have_queue(hash) {
            self.queues().change(hash, kinds);
        }
        for (shard, inbox) in self.0.inboxes.iter().enumerate() {
            if wakes_reads && inbox.awaited[hash as usize % CELLS].load(Ordering::Acquire) != 0 {
                self.post(shard, |mail| match mail.changed.len() {
                    CHANGED_KEYS_MAX => mail.has_lost_changes = true,
                    _ => _ = mail.changed.insert(hash),
                });
            }
        }
    }

    fn post(&self, shard: usize, write: impl FnOnce(&mut Mail)) {
        let inbox = &self.0.inboxes[shard];
        let mut mail = lock(&inbox.mail);
        write(&mut mail);
        inbox.has_mail.store(true, Ordering::Release);
        drop(mail);
        self.ring(shard as u8);
    }

    /// Wakes a shard's front end.
    pub(crate) fn ring(&self, shard: u8) {
        if let Some(doorbell) = self.0.doorbells.get().and_then(|doorbells| doorbells.get(usize::from(shard)))
        {
            doorbell.ring();
        }
    }

    // ---- front ends ---------------------------------------------------------------------------------------------

    /// Takes a shard's mail. Its messages stay unless `with_messages`.
    #[inline]
    pub(crate) fn collect(&self, shard: u8, with_messages: bool) -> Option<Mail> {
        let inbox = &self.0.inboxes[usize::from(shard)];
        if !inbox.has_mail.load(Ordering::Acquire) {
            return None;
        }
        let mut mail = lock(&inbox.mail);
        let mut taken = std::mem::take(&mut *mail);
        if !with_messages && !taken.has_lost_messages {
            (mail.messages, mail.bytes) = (std::mem::take(&mut taken.messages), taken.bytes);
        }
        inbox.has_mail.store(!mail.messages.is_empty(), Ordering::Release);
        Some(taken)
    }

    pub(crate) fn set_has_subscribers(&self, shard: u8, has_subscribers: bool) {
        self.0.inboxes[usize::from(shard)].has_subscribers.store(has_subscribers, Ordering::Release);
    }
    /// Records that a shard begins or ceases to wait for a key.
    pub(crate) fn set_awaited(&self, shard: u8, hash: u64, is_awaited: bool) {
        count(&self.0.inboxes[usize::from(shard)].awaited, hash, is_awaited);
    }

    pub(crate) fn queues(&self) -> QueuesGuard<'_> {
        QueuesGuard(self, lock(&self.0.queues))
    }
    #[inline]
    pub(crate) fn has_queues(&self) -> bool {
        self.0.has_queues.load(Ordering::Acquire)
    }
    pub(crate) fn may_have_queue(&self, hash: u64) -> bool {
        self.0.queued[hash as usize % CELLS].load(Ordering::Acquire) != 0
    }

    pub(crate) fn interests(&self) -> MutexGuard<'_, Interests> {
        lock(&self.0.interests)
    }
    /// Changes the number of blocked clients or the notifications, and updates the classes of events that the
    /// stores record.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Interests)) {
        let mut interests = self.interests();
        change(&mut interests);
        let waking = if interests.blocking == 0 && !self.has_queues() { 0 } else { WAKING };
        let notifications = interests.notifications.unwrap_or_default();
        self.0.notifications.set(notifications.bits());
        self.0.wanted.set(MESSAGES | waking | notifications.classes());
    }
}

fn message(topic: Topic, event: Event<'_>, group: GroupId) -> Message {
    let (channel, payload) = (Bytes::copy_from_slice(event.subject), Bytes::copy_from_slice(event.body));
    Message { topic, channel, payload: Some(payload), group }
}
