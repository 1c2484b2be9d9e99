//! The commands of publish and subscribe. `hub` brings messages to a front end, and `subscribers` delivers them.

use super::{COSTLY_PATTERN, other_subcommand};
use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::session::groups::Handle;
use crate::session::subscribers::SUBSCRIBED_BYTES_MAX;
use crate::session::{Burst, Desk, Session, Taken, wrong_number};
use crate::shared::discovery::is_event_channel;
use crate::shared::hub::{Notifications, Topic};
use bytes::Bytes;
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::acl::Budget;
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::glob::Pattern;
use quorate_resp::reply::{Version, Writer};
use std::iter::once;

const NO_STORE: &str =
    "ERR a native client has no replica, and receives no messages; subscribe at a node's client port";

/// The topic of a command that changes subscriptions, and whether it adds them.
pub(crate) fn change_of(what: Local) -> Option<(Topic, bool)> {
    Some(match what {
        Local::Subscribe => (Topic::Channel, true),
        Local::Unsubscribe => (Topic::Channel, false),
        Local::Psubscribe => (Topic::Pattern, true),
        Local::Punsubscribe => (Topic::Pattern, false),
        Local::Ssubscribe => (Topic::ShardChannel, true),
        Local::Sunsubscribe => (Topic::ShardChannel, false),
        _ => return None,
    })
}

/// The number of this node's receivers of a `PUBLISH` or `SPUBLISH`, in decimal.
pub(crate) fn receivers(desk: &mut Desk, op: Op, channel: &[u8]) -> String {
    let topic = if op == Op::Publish { Topic::Channel } else { Topic::ShardChannel };
    let (receivers, steps) = desk.fronts.hub().receivers(topic, channel);
    desk.composed += steps;
    receivers.to_string()
}

/// The arguments of `PUBLISH` or `SPUBLISH` for the store, which end with the number of this node's receivers.
pub(crate) fn counted<'a>(
    desk: &mut Desk,
    op: Op,
    args: Args<'a>,
    count: &'a mut String,
) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
    *count = receivers(desk, op, args.at(1));
    let count: &'a str = count;
    args.from(1).chain(once(count.as_bytes()))
}

impl Session {
    /// In RESP2 a subscriber could not tell replies from messages, so it may send only a few commands.
    #[inline]
    pub(crate) fn is_listening_only(&self) -> bool {
        self.is_subscriber && self.settings.version == Version::Resp2
    }

    /// Refuses a command that such a subscriber may not send. Returns whether it did.
    #[cold]
    pub(crate) fn refuse_while_listening(&mut self, desk: &mut Desk, command: &Command) -> bool {
        let is_allowed = match command.kind {
            Kind::Local(what) => {
                change_of(what).is_some() || matches!(what, Local::Ping | Local::Quit | Local::Reset)
            }
            Kind::Data(_) => false,
        };
        if !is_allowed {
            let error = format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name
            );
            self.error(desk, &error);
        }
        !is_allowed
    }

    /// Takes `PUBLISH` or `SPUBLISH` outside a transaction.
    #[inline(never)]
    pub(crate) fn publish(
        &mut self,
        desk: &mut Desk,
        (handle, op): (Handle, Op),
        args: Args,
        burst: &Burst,
    ) -> Taken {
        let mut count = String::new();
        let arguments = counted(desk, op, args, &mut count);
        let submission = desk.submission(handle, op, arguments.clone());
        let outcome = self.submit(desk, submission, arguments, burst);
        self.taken(desk, outcome)
    }

    /// Ends all subscriptions of the connection.
    pub(crate) fn unsubscribe_all(&mut self, desk: &mut Desk) {
        self.is_subscriber = false;
        desk.subscribers.remove_all((desk.fronts.hub(), desk.shard), self.seat);
    }
}

/// Answers `PUBSUB`, or a command that changes subscriptions.
pub(crate) fn answer(what: Local, session: &mut Session, desk: &mut Desk, args: Args) {
    let Some((topic, adds)) = change_of(what) else { return describe(session, desk, args) };
    let (hub, seat) = ((desk.fronts.hub(), desk.shard), session.seat);
    if adds && !hub.0.is_connected() {
        return session.error(desk, NO_STORE);
    }
    if adds && desk.is_witness() && !(topic == Topic::Channel && args.from(1).all(is_event_channel)) {
        return session.reply(desk, |out| out.raw(failure_text(Failure::Witness).as_bytes()));
    }
    if adds && !desk.subscribers.has_space(args.from(1)) {
        let error = format!(
            "OVERLOADED the subscriptions of this shard would exceed {SUBSCRIBED_BYTES_MAX} bytes; use patterns, or another node"
        );
        return session.error(desk, &error);
    }
    let kind = args.at(0).to_ascii_lowercase();
    let names = match args.len() {
        1 => desk.subscribers.names(seat, topic),
        _ => args.from(1).map(Bytes::copy_from_slice).collect(),
    };
    let mut confirmations = Vec::new();
    let mut confirm = |name: Option<&[u8]>, [channels, patterns, shard_channels]: [usize; 3]| {
        let mut out = Writer::new(&mut confirmations, session.settings.version);
        out.push(3);
        out.bulk(&kind);
        out.bulk_or_null(name);
        out.integer(if topic == Topic::ShardChannel { shard_channels } else { channels + patterns } as i64);
    };
    for name in &names {
        if adds {
            desk.subscribers.add(hub, (seat, &session.flow), topic, name);
        } else {
            desk.subscribers.remove(hub, seat, topic, name);
        }
        confirm(Some(&name[..]), desk.subscribers.counts(seat));
    }
    if names.is_empty() {
        confirm(None, desk.subscribers.counts(seat));
    }
    session.is_subscriber = desk.subscribers.counts(seat) != [0; 3];
    session.reply_with_pushes(desk, &confirmations);
}

/// `PUBSUB` describes the subscriptions of this node, as on a node of Redis Cluster.
fn describe(session: &mut Session, desk: &mut Desk, args: Args) {
    let known = ["CHANNELS", "SHARDCHANNELS", "NUMSUB", "SHARDNUMSUB", "NUMPAT"];
    let Some(name) = known.into_iter().find(|name| args.is(1, name)) else {
        return other_subcommand(session, desk, args);
    };
    let topic = if name.starts_with("SHARD") { Topic::ShardChannel } else { Topic::Channel };
    let hub = desk.fronts.hub().clone();
    let subscribed = &hub.interests().subscribed;
    let counts = &subscribed[topic as usize];
    match (name.trim_start_matches("SHARD"), args.len()) {
        ("NUMPAT", 2) => {
            session.reply(desk, |out| out.integer(subscribed[Topic::Pattern as usize].len() as i64))
        }
        ("NUMSUB", _) => session.reply(desk, |out| {
            out.array(2 * (args.len() - 2));
            for channel in args.from(2) {
                out.bulk(channel);
                out.integer(counts.get(channel).map_or(0, |count| *count as i64));
            }
        }),
        ("CHANNELS", 2 | 3) => {
            let pattern = Pattern::new(args.get(2).unwrap_or(b"*"));
            let account =
                super::client::identity(session, desk).and_then(|identity| identity.account.clone());
            let budget = Budget::default();
            let is_allowed = |channel: &[u8]| {
                account.as_ref().is_none_or(|it| it.user.may_subscribe(channel, false, &budget))
            };
            let channels: Vec<&Bytes> =
                counts.keys().filter(|channel| pattern.matches(channel) && is_allowed(channel)).collect();
            desk.composed += counts.len() + pattern.steps() + budget.taken() as usize;
            if budget.is_exhausted() {
                return session.error(desk, &format!("NOPERM {}", Budget::EXHAUSTED));
            }
            if pattern.is_too_costly() {
                return session.error(desk, COSTLY_PATTERN);
            }
            session.reply(desk, |out| {
                out.array(channels.len());
                channels.iter().for_each(|channel| out.bulk(channel));
            });
        }
        _ => session.error(desk, &wrong_number(&format!("pubsub|{}", name.to_lowercase()))),
    }
}

/// Sets `notify-keyspace-events` for the whole node.
pub(crate) fn set_notifications(desk: &Desk, flags: &[u8]) -> Result<(), String> {
    let notifications = Notifications::parse(flags).map_err(|flag| {
        format!(
            "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - the event class '{}' is not \
             supported; use 'Ag$lshzxetdKE'",
            flag.escape_ascii()
        )
    })?;
    desk.fronts.hub().change(|interests| interests.notifications = notifications);
    Ok(())
}
