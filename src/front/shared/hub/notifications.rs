//! [`Notifications`]: the value of `notify-keyspace-events`, and the messages that an event produces under it.

use super::{Message, Topic};
use bytes::Bytes;
use quorate_resp::events::{Class, Event};

/// The flags `K` and `E`, in bits above those of the event classes.
const KEYSPACE: u64 = 1 << 32;
const KEYEVENT: u64 = 1 << 33;
pub(crate) const KEYSPACE_PREFIX: &[u8] = b"__keyspace@";
pub(crate) const KEYEVENT_PREFIX: &[u8] = b"__keyevent@";

/// The rest of a channel after one of those prefixes and the database number. It also accepts a pattern for
/// any database.
pub(crate) fn after_database<'a>(channel: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let rest = channel.strip_prefix(prefix)?;
    rest[rest.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'*').count()..]
        .strip_prefix(b"__:")
}

impl Message {
    /// The key that the message is about, if it is a keyspace notification.
    pub fn notified_key(&self) -> Option<&[u8]> {
        let in_payload = self.payload.as_deref().filter(|_| self.channel.starts_with(KEYEVENT_PREFIX));
        in_payload.or_else(|| after_database(&self.channel, KEYSPACE_PREFIX))
    }
}

/// The flags in Redis's order. `A` stands for all but the last two.
const FLAGS: [(u8, u64); 12] = [
    (b'g', Class::Generic as u64),
    (b'$', Class::String as u64),
    (b'l', Class::List as u64),
    (b's', Class::Set as u64),
    (b'h', Class::Hash as u64),
    (b'z', Class::SortedSet as u64),
    (b'x', Class::Expired as u64),
    (b'e', Class::Evicted as u64),
    (b't', Class::Stream as u64),
    (b'd', Class::Module as u64),
    (b'K', KEYSPACE),
    (b'E', KEYEVENT),
];

fn all_classes() -> u64 {
    FLAGS.iter().map(|(_, bit)| bit).sum::<u64>() & !(KEYSPACE | KEYEVENT)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Notifications(u64);

impl Notifications {
    /// Fails with the first flag that is not supported.
    pub fn parse(flags: &[u8]) -> Result<Notifications, u8> {
        let bits_of = |flag: u8| match FLAGS.iter().find(|(known, _)| *known == flag) {
            Some((_, bit)) => Ok(*bit),
            None if flag == b'A' => Ok(all_classes()),
            None => Err(flag),
        };
        flags.iter().try_fold(0, |bits, flag| Ok(bits | bits_of(*flag)?)).map(Notifications)
    }
    pub fn text(self) -> String {
        let (head, rest) = match self.0 & all_classes() == all_classes() {
            true => ("A", self.0 & !all_classes()),
            false => ("", self.0),
        };
        let flags = FLAGS.iter().filter(|(_, bit)| rest & bit != 0).map(|(flag, _)| char::from(*flag));
        head.chars().chain(flags).collect()
    }

    pub(super) fn from_bits(bits: u64) -> Notifications {
        Notifications(bits)
    }
    pub(super) fn bits(self) -> u64 {
        self.0
    }
    /// The classes of events that are announced.
    pub(super) fn classes(self) -> u64 {
        if self.0 & (KEYSPACE | KEYEVENT) == 0 { 0 } else { self.0 & all_classes() }
    }

    /// Appends the keyspace and keyevent messages that the flags ask for.
    pub(super) fn announce(
        self,
        Event { class, subject: key, body: name }: Event<'_>,
        out: &mut Vec<Message>,
    ) {
        let (key, database) = quorate_resp::database::split(key);
        let forms = [(KEYSPACE, KEYSPACE_PREFIX, key, name), (KEYEVENT, KEYEVENT_PREFIX, name, key)];
        for (form, prefix, suffix, payload) in forms {
            if self.0 & form != 0 && self.0 & class as u64 != 0 {
                let channel = Bytes::from([prefix, format!("{database}__:").as_bytes(), suffix].concat());
                out.push(Message {
                    group: quorate_core::base::GROUP_ONE,
                    topic: Topic::Channel,
                    channel,
                    payload: Some(Bytes::copy_from_slice(payload)),
                });
            }
        }
    }
}
