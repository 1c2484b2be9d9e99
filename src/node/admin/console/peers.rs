//! Exchanges the nodes' status summaries for the console over the peer links, because an operator can often
//! reach only one node's admin port.
//!
//! The first byte of a message is its type: 0 is a request, 1 is a [`Reply`] as JSON, 2 is a point of
//! `history`, and 3 lists the groups that the sender leads.

use super::collect;
use quorate_core::base::{Arrange, NodeId, NodeSet, SortedMap, lock};
use quorate_front::{StorageFigures, StorageSource};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::observations::Topic;
use quorate_replica::status::health::NodeHealth;
use quorate_replica::status::overview::{State, StorageTotals, Summary};
use quorate_replica::status::threads::ThreadTime;
use quorate_replica::status::usage::NodeUsage;
use quorate_replica::sync::env;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::sync::MutexGuard;
use std::time::Duration;

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
const POINT: u8 = 2;
const LEADS: u8 = 3;
const REPLY_BYTES_MAX: usize = 16 << 10;
/// When a reply is too long, threads beyond this number are dropped before the summary is shortened. This
/// many fill about a quarter of a reply.
const THREADS_KEPT: usize = 32;
/// When a reply is too long, lists of replica sets up to this length are not shortened. `SYMPTOMS_KEPT` is
/// the same for symptoms.
const SETS_KEPT: usize = 16;
const SYMPTOMS_KEPT: usize = 4;
/// However many consoles are open, a node asks at most this often. It answers each peer at most twice as often.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How long a request waits for the peers. Later replies serve the next one.
const WAIT_MAX: Duration = Duration::from_millis(450);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// An older summary is not shown.
const AGE_MAX: Duration = Duration::from_secs(3);

/// A node's summary, with the other parts of its report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Reply {
    #[serde(flatten)]
    summary: Summary,
    #[serde(default)]
    threads: Vec<ThreadTime>,
    #[serde(default)]
    storage: Option<StorageTotals>,
    #[serde(default)]
    usage: Option<NodeUsage>,
    #[serde(default)]
    health: Option<NodeHealth>,
}

impl Reply {
    fn own(context: &Context, directory: &Directory) -> Reply {
        let figures = crate::admin::routes::node::figures(context);
        let commands = super::usage::Commands::of(directory);
        let summary = collect::summary(context, directory, &figures, &commands);
        let usage = Some(super::usage::of_node(directory, &commands));
        let health = Some(super::health::of_node(&context.status, directory));
        let StorageFigures { cache_bytes, disk_bytes, cache_hits, cold_reads, .. } =
            directory.storage().figures();
        let storage = Some(StorageTotals { cache_bytes, disk_bytes, cache_hits, cold_reads });
        Reply { summary, threads: context.status.threads.published(), storage, usage, health }
    }

    fn keep(self, state: &mut State, from: NodeId, now: std::time::Instant) {
        state.received.insert(from, (now, self.summary));
        state.threads.insert(from, self.threads);
        state.storage.insert(from, self.storage);
        state.usage.insert(from, self.usage);
        state.health.insert(from, self.health);
    }
}

pub(super) fn state(context: &Context) -> MutexGuard<'_, State> {
    lock(&context.status.summaries.0)
}

fn reachable(context: &Context) -> NodeSet {
    let facts = context.status.facts();
    let peers = facts.peers.iter().filter(|peer| peer.up);
    peers.map(|peer| NodeId(peer.node)).collect()
}

pub(super) fn send_point(context: &Context, point: &[u8]) {
    context.send_to_peers(reachable(context), Topic::Console, &[&[POINT], point].concat());
}

/// The summaries of this node and of the members that answer.
pub(super) async fn summaries(context: &Context, directory: &Directory) -> SortedMap<NodeId, Summary> {
    let peers = reachable(context);
    let recent = state(context).asked_at.filter(|at| env::since(*at) < ASK_EVERY);
    let asked_at = recent.unwrap_or_else(|| {
        let now = env::now();
        context.send_to_peers(peers, Topic::Console, &[REQUEST]);
        // Take this node's summary at the same time as the peers take theirs, or they would seem to lag.
        let (own, mut state) = (Reply::own(context, directory), state(context));
        own.keep(&mut state, directory.config().node.id, now);
        *state.asked_at.insert(now)
    });
    let has_replied = |peer| state(context).received.get(&peer).is_some_and(|(at, _)| asked_at <= *at);
    let within = WAIT_MAX.saturating_sub(env::since(asked_at));
    env::wait_until(within, POLL_EVERY, async || peers.iter().all(has_replied)).await;
    let state = state(context);
    let fresh =
        state.received.iter().filter(|(_, (at, _))| asked_at.saturating_duration_since(*at) < AGE_MAX);
    fresh.map(|(node, (_, summary))| (*node, summary.clone())).collect()
}

/// Answers the peers' requests and keeps their replies, for ever.
pub(crate) async fn serve_peers(context: Rc<Context>) {
    let Some(access) = context.probe.groups() else { return };
    let mail = &access.directory.detection().mail;
    loop {
        let (now, mut askers) = (env::now(), NodeSet::default());
        for (from, bytes) in mail.take(Topic::Console) {
            if let [POINT, point @ ..] = &bytes[..] {
                super::history::add(&context, from, point);
            }
            let mut state = state(&context);
            if let [LEADS, groups @ ..] = &bytes[..] {
                state
                    .leads
                    .insert(from, groups.as_chunks().0.iter().map(|id| u32::from_le_bytes(*id)).collect());
            } else if let Some(reply) = decode_reply(&bytes) {
                reply.keep(&mut state, from, now);
            } else if bytes == [REQUEST]
                && state.answered_at.get(&from).is_none_or(|at| *at + ASK_EVERY / 2 <= now)
            {
                state.answered_at.insert(from, now);
                askers.insert(from);
            }
        }
        if !askers.is_empty() {
            let (groups, me) = (access.directory.latest(), u64::from(access.directory.config().node.id.0));
            let led =
                collect::shown(&groups).filter(|group| group.is_member && group.status.leader.get() == me);
            context.send_to_peers(
                askers,
                Topic::Console,
                &Vec::from_iter([LEADS].into_iter().chain(led.flat_map(|group| group.id.0.to_le_bytes()))),
            );
            let reply = encode_reply(Reply::own(&context, &access.directory));
            context.send_to_peers(askers, Topic::Console, &reply);
        }
        mail.bell(Topic::Console).rung().await;
    }
}

/// Encodes a reply. If it is too long, drops its least busy threads, and then the ends of its other lists.
fn encode_reply(mut reply: Reply) -> Vec<u8> {
    loop {
        let mut bytes = vec![REPLY];
        serde_json::to_writer(&mut bytes, &reply).expect("plain data");
        if bytes.len() <= REPLY_BYTES_MAX {
            return bytes;
        }
        let Reply { summary, threads, usage, health, .. } = &mut reply;
        // Replica sets can be dropped first, because their other members report them too.
        if let Some(usage) = usage.as_mut().filter(|it| SETS_KEPT < it.sets.len()) {
            usage.sets.truncate(usage.sets.len() / 2);
            continue;
        }
        let has_lists =
            !(summary.classes.is_empty() && summary.evidence.is_empty() && summary.warnings.is_empty());
        if let Some(health) = health.as_mut().filter(|it| !has_lists && SYMPTOMS_KEPT < it.symptoms.len()) {
            health.symptoms.truncate(health.symptoms.len() / 2);
            continue;
        }
        if THREADS_KEPT < threads.len() || !has_lists {
            threads.arrange_by(|a, b| b.cpu_seconds.total_cmp(&a.cpu_seconds));
            threads.truncate(threads.len() / 2);
            threads.arrange_by_key(|time| time.thread);
            continue;
        }
        summary.classes.truncate(summary.classes.len() / 2);
        summary.evidence.truncate(summary.evidence.len() / 2);
        summary.warnings.truncate(summary.warnings.len() / 2);
    }
}

fn decode_reply(bytes: &[u8]) -> Option<Reply> {
    serde_json::from_slice(bytes.strip_prefix(&[REPLY])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_has_a_fixed_format_and_a_bounded_size() {
        let fixture =
            b"\x01{\"boot\":2,\"role\":\"leader\",\"unlinked\":[3],\"evidence\":[[4,\"x\"]],\"later\":1}";
        let (role, evidence) = ("leader".into(), vec![(4, "x".into())]);
        let summary = Summary { boot: 2, role, unlinked: vec![3], evidence, ..Summary::default() };
        assert_eq!(decode_reply(fixture), Some(Reply { summary: summary.clone(), ..Reply::default() }));
        let thread = |thread| ThreadTime { thread, cpu_seconds: thread.into(), ..ThreadTime::default() };
        let reply = Reply { summary: summary.clone(), threads: vec![thread(0)], ..Reply::default() };
        let bytes = encode_reply(reply.clone());
        assert_eq!(decode_reply(&bytes).as_ref(), Some(&reply));
        assert_eq!(
            serde_json::from_slice::<Summary>(&bytes[1..]).unwrap(),
            summary,
            "as an older node reads it"
        );
        let many = Reply { threads: (0..4096).map(thread).collect(), ..reply.clone() };
        let many = decode_reply(&encode_reply(many)).unwrap();
        assert_eq!((&many.summary, many.threads.last()), (&summary, Some(&thread(4095))));
        assert_eq!([decode_reply(&[REQUEST]), decode_reply(&fixture[..20])], [None, None]);
        let summary = Summary { warnings: vec!["w".repeat(9000); 3], ..summary };
        let long = decode_reply(&encode_reply(Reply { summary, ..reply })).unwrap();
        assert_eq!((long.summary.warnings.len(), long.threads.len()), (1, 1));
    }
}
