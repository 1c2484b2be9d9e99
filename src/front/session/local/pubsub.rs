//! The commands of publish and subscribe. `hub` brings messages to a front end, and `subscribers` delivers them.

use super::{COSTLY_PATTERN, other_subcommand};
use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::replies::plan::{Boundary, Plan, Range, SpanPlan};
use crate::replies::receivers::Receivers;
use crate::session::groups::Handle;
use crate::session::subscribers::SUBSCRIBED_BYTES_MAX;
use crate::session::{CommandCounts, Session, SessionContext, Taken, wrong_number};
use crate::shared::announcements::is_event_subscription;
use crate::shared::hub::Topic;
use bytes::Bytes;
use quorate_core::base::SortedSet;
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::acl::Budget;
use quorate_resp::batch::Frames;
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::glob::Pattern;
use quorate_resp::reply::{Version, Writer};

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

/// The number of subscribers that a `PUBLISH` or `SPUBLISH` reaches. `None` if there are none, or for any
/// other command.
fn receivers(context: &mut SessionContext, op: Op, channel: &[u8]) -> Option<usize> {
    let topic = match op {
        Op::Publish => Topic::Channel,
        Op::Spublish => Topic::ShardChannel,
        _ => return None,
    };
    let (receivers, steps) = context.front_ends.hub().receivers(topic, channel);
    context.composed += steps;
    (0 < receivers).then_some(receivers)
}

/// Call it after a command was submitted. If it publishes, its reply gets the number of receivers, of which the store knows nothing.
pub(crate) fn count_receivers(context: &mut SessionContext, op: Op, channel: &[u8]) {
    if let Some(count) = receivers(context, op, channel) {
        plan_receivers(context, Receivers::Command(count));
    }
}

/// Like `count_receivers`, for an `EXEC` with these steps.
#[inline(never)]
pub(crate) fn count_receivers_of_steps(context: &mut SessionContext, steps: &[u8]) {
    let counts = Vec::from_iter(Frames::new(steps).enumerate().filter_map(|(position, step)| {
        Some((position, receivers(context, Op::from_u8(step.opcode)?, step.args().next()?)?))
    }));
    if !counts.is_empty() {
        plan_receivers(context, Receivers::Steps(counts));
    }
}

/// Tells the `Reply` agent to insert `receivers` into the reply of the last submitted command. That command
/// is split off into a range of its own, and `receivers` is placed before it.
fn plan_receivers(context: &mut SessionContext, receivers: Receivers) {
    let Some(Plan::Write(range)) = context.plans.last_mut() else { return };
    let writes = range.writes.min(1);
    (range.count, range.writes) = (range.count - 1, range.writes - writes);
    let own = Range { first: range.first + range.count, count: 1, writes, ..*range };
    if range.count == 0 {
        context.plans.pop();
    }
    context.plans.extend([Plan::Span(SpanPlan(Boundary::Receivers(Box::new(receivers)))), Plan::Write(own)]);
}

impl Session {
    /// In RESP2 a subscriber could not tell replies from messages, so it may send only a few commands.
    #[inline]
    pub(crate) fn is_listening_only(&self) -> bool {
        self.is_subscriber && self.settings.version == Version::Resp2
    }

    /// Refuses a command that such a subscriber may not send. Returns whether it did.
    #[cold]
    pub(crate) fn refuse_while_listening(&mut self, context: &mut SessionContext, command: &Command) -> bool {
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
            self.error(context, &error);
        }
        !is_allowed
    }

    /// Takes `PUBLISH` or `SPUBLISH` outside a transaction.
    #[inline(never)]
    pub(crate) fn publish(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let submission = context.submission(handle, op, args.from(1));
        let outcome = self.submit(context, submission, args.from(1), counts);
        if outcome.is_ok() {
            count_receivers(context, op, args.at(1));
        }
        self.taken(context, outcome)
    }

    /// Ends all subscriptions of the connection.
    pub(crate) fn unsubscribe_all(&mut self, context: &mut SessionContext) {
        self.is_subscriber = false;
        context.subscribers.remove_all((context.front_ends.hub(), context.shard), self.conn_id);
    }
}

/// Answers `PUBSUB`, or a command that changes subscriptions.
pub(crate) fn answer(what: Local, session: &mut Session, context: &mut SessionContext, args: Args) {
    let Some((topic, adds)) = change_of(what) else { return describe(session, context, args) };
    let (hub, conn_id) = ((context.front_ends.hub(), context.shard), session.conn_id);
    if adds && !hub.0.is_connected() {
        return session.error(context, NO_STORE);
    }
    if adds && context.is_witness() && !args.from(1).all(|name| is_event_subscription(topic, name)) {
        return session.reply(context, |out| out.raw(failure_text(Failure::Witness).as_bytes()));
    }
    if adds && !context.subscribers.has_space(args.from(1)) {
        let error = format!(
            "OVERLOADED the subscriptions of this shard would exceed {SUBSCRIBED_BYTES_MAX} bytes; use patterns, or another node"
        );
        return session.error(context, &error);
    }
    let kind = args.at(0).to_ascii_lowercase();
    let names = match args.len() {
        1 => context.subscribers.names(conn_id, topic),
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
            context.subscribers.add(hub, (conn_id, &session.flow), topic, name);
        } else {
            context.subscribers.remove(hub, conn_id, topic, name);
        }
        confirm(Some(&name[..]), context.subscribers.counts(conn_id));
    }
    if names.is_empty() {
        confirm(None, context.subscribers.counts(conn_id));
    }
    session.is_subscriber = context.subscribers.counts(conn_id) != [0; 3];
    // Once the client has the confirmation, a `PUBLISH` at any node must count the change.
    if let Some((shared, version)) = context.front_ends.hub().unshared_changes() {
        context.flush_replies();
        context.plans.push(Plan::Span(SpanPlan(Boundary::Until(shared, version))));
    }
    session.reply_with_pushes(context, &confirmations);
}

/// `PUBSUB` describes the subscriptions of all reachable nodes.
fn describe(session: &mut Session, context: &mut SessionContext, args: Args) {
    let known = ["CHANNELS", "SHARDCHANNELS", "NUMSUB", "SHARDNUMSUB", "NUMPAT"];
    let Some(name) = known.into_iter().find(|name| args.is(1, name)) else {
        return other_subcommand(session, context, args);
    };
    let topic = if name.starts_with("SHARD") { Topic::ShardChannel } else { Topic::Channel };
    let hub = context.front_ends.hub().clone();
    let interests = hub.interests();
    let names = |topic: Topic| interests.of_cluster().flat_map(move |counts| counts[topic as usize].keys());
    match (name.trim_start_matches("SHARD"), args.len()) {
        ("NUMPAT", 2) => {
            let patterns = SortedSet::from_iter(names(Topic::Pattern));
            context.composed += patterns.len();
            session.reply(context, |out| out.integer(patterns.len() as i64))
        }
        ("NUMSUB", _) => session.reply(context, |out| {
            out.array(2 * (args.len() - 2));
            for channel in args.from(2) {
                out.bulk(channel);
                out.integer(interests.subscribers(topic, channel) as i64);
            }
        }),
        ("CHANNELS", 2 | 3) => {
            let pattern = Pattern::new(args.get(2).unwrap_or(b"*"));
            let account =
                super::client::identity(session, context).and_then(|identity| identity.account.clone());
            let budget = Budget::default();
            let is_allowed = |channel: &[u8]| {
                account.as_ref().is_none_or(|it| it.user.may_subscribe(channel, false, &budget))
            };
            let channels: SortedSet<&Bytes> =
                names(topic).filter(|channel| pattern.matches(channel) && is_allowed(channel)).collect();
            context.composed += names(topic).count() + pattern.steps() + budget.taken() as usize;
            if budget.is_exhausted() {
                return session.error(context, &format!("NOPERM {}", Budget::EXHAUSTED));
            }
            if pattern.is_too_costly() {
                return session.error(context, COSTLY_PATTERN);
            }
            session.reply(context, |out| {
                out.array(channels.len());
                channels.iter().for_each(|channel| out.bulk(channel));
            });
        }
        _ => session.error(context, &wrong_number(&format!("pubsub|{}", name.to_lowercase()))),
    }
}
