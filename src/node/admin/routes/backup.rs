//! The routes under `/backup`, which `ctl backup` calls. `protocol` has their messages. The caller has
//! checked the token.
//!
//! A *marker* is a command that is submitted to a group. A *capture* is a snapshot that a replica begins when
//! it executes that marker. The *source* node sends the snapshot, and the other nodes send only its
//! fingerprint.

use crate::admin::server::{Stream, send};
use quorate_control::backup::manifest::{Locations, Manifest};
use quorate_control::backup::protocol::{
    CaptureRequest, Fingerprinting, Frame, GROUPS_PER_REQUEST_MAX, PAYLOAD_BYTES_MAX, Role, Survey,
    SurveyReply,
};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Digest, GROUP_ONE, GroupId, SharedCounter};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Caller;
use quorate_front::shared::transactions::Coordination;
use quorate_replica::context::Context;
use quorate_replica::groups::captures::{Capture, CaptureItem, Captures, Marker};
use quorate_replica::groups::{Directory, Group};
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;
use quorate_resp::coordination::is_transactional;
use quorate_runtime::http::message::{Request, Response};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const RESPONSE_HEAD: &[u8] =
    b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nConnection: close\r\n\
                               Cache-Control: no-store\r\n\r\n";
/// How long the submission of a marker is retried. This covers an election.
const SUBMIT_FOR: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A capture ends when no marker has executed or the client has read nothing for this long. It holds memory until then.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Replaces `STALL_MAX` while the client may be reading the other partitions of a class from other nodes.
const QUEUED_MAX: Duration = Duration::from_secs(3600);
const ALIVE_EVERY: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(1);
const NO_DATA: &str = "this node does not hold the group's data";
const REPAIRING: &str = "is being repaired on this node";

fn access(context: &Context) -> Result<&GroupAccess, Response> {
    context.probe.groups().ok_or_else(|| Response::text(503, "this node does not serve groups\n"))
}

/// `POST /backup/survey`.
pub(in crate::admin) async fn survey(context: &Context) -> Response {
    let GroupAccess { directory, caller } = match access(context) {
        Ok(access) => access,
        Err(refusal) => return refusal,
    };
    // Once group 1 has answered a read, the directory has every catalog that was committed before.
    let stale =
        submit(caller, Target::Group { id: GROUP_ONE, is_ordered: false }, Marker([0; 32])).await.err();
    let (groups, current) = (directory.latest(), directory.membership().latest());
    let members = current.membership.members.iter().filter(|member| !member.admin.is_empty());
    let sizes = groups.all.values().map(|group| (group.id.0, group.store.memory.get()));
    let survey = Survey {
        node: directory.config().node.id.0,
        stale: stale.map(|why| format!("group 1 {why}")),
        version: groups.catalog.version,
        manifest: Manifest::of(directory.config(), &groups.catalog, &current.membership),
        endpoints: members.map(|member| (member.id.0, member.admin.clone())).collect(),
        sizes: sizes.filter(|(_, bytes)| 0 < *bytes).collect(),
        disputed: context.status.facts().disputed_groups.iter().copied().collect(),
    };
    let reply = SurveyReply {
        survey,
        locations: Locations::of(
            directory.config(),
            &directory.explicit_settings(),
            &groups.catalog,
            &current.membership,
        ),
    };
    Response {
        status: 200,
        content_type: "application/json",
        body: serde_json::to_string(&reply).expect("plain data"),
    }
}

/// `POST /backup/barrier?class=ID`: sends the marker in the body to the captures that `?wait` for it.
pub(in crate::admin) async fn barrier(context: &Context, request: &Request) -> Response {
    let class = request.parameter("class").and_then(|id| id.parse().ok()).map(GroupId);
    let (Ok(access), Some(class), Ok(marker)) = (access(context), class, request.body[..].try_into()) else {
        return Response::text(400, "the request is invalid; use `quorate ctl backup`\n");
    };
    match submit(&access.caller, Target::Class(class), Marker(marker)).await {
        Ok(()) => Response::text(200, ""),
        Err(why) => Response::text(503, format!("a partition of the class {why}\n")),
    }
}

/// Where a marker is submitted. With `is_ordered` it goes through the group's log, as a Byzantine-tolerant
/// group needs, instead of being a plain read.
#[derive(Clone, Copy)]
enum Target {
    Group {
        id: GroupId,
        is_ordered: bool,
    },
    /// All partitions of the class that begins with this group, under a barrier.
    Class(GroupId),
}

/// The captures of one `POST /backup/capture`. Dropping it cancels them.
pub(in crate::admin) struct Captured {
    /// Each capture with a counter that is nonzero while its replica differs from a quorum.
    captures: Vec<(GroupId, Capture, SharedCounter)>,
    /// The requested groups of which this node has no replica, or one that is known to differ from the others.
    missing: Vec<GroupId>,
    is_source: bool,
    /// Set if the client expects keys in group 1. It is used to notice that a resize has moved them out
    /// meanwhile.
    directory: Option<Directory>,
    /// How long the client may read nothing.
    stall_max: Duration,
    _submissions: Vec<env::Task<()>>,
    /// Receives the result of the barrier, if one is used. The barrier makes the captures begin while no
    /// transaction is partly applied.
    barrier: Option<env::Receiver<Result<(), &'static str>>>,
}

impl Captured {
    /// Makes the replicas wait for the marker, and submits it if this node is the source.
    pub fn begin(context: &Context, request: &Request) -> Result<Captured, Response> {
        let invalid = |why: String| Response::text(400, format!("{why}; use `quorate ctl backup`\n"));
        let CaptureRequest { mut groups, role } = serde_json::from_slice(&request.body)
            .map_err(|why| invalid(format!("the body is invalid: {why}")))?;
        if GROUPS_PER_REQUEST_MAX < groups.len() {
            return Err(invalid(format!(
                "{} groups are above the limit of {GROUPS_PER_REQUEST_MAX}",
                groups.len()
            )));
        }
        groups.arrange();
        groups.dedup();
        let (marker, hash) = match role {
            Role::Source(bytes) => (Some(Marker(bytes)), Marker(bytes).hash()),
            Role::Verifier(hash) => (None, Digest(hash)),
        };
        let (is_source, waits) = (marker.is_some(), request.parameter("wait").is_some());
        let marker = marker.filter(|_| !waits);
        let GroupAccess { directory, caller } = access(context)?;
        directory.check_served().map_err(|why| Response::text(503, format!("{why}\n")))?;
        let (known, mut captures, mut missing, mut submissions) =
            (directory.latest(), vec![], vec![], vec![]);
        let whole = known
            .catalog
            .active()
            .find(|class| is_transactional(class) && class.ids().eq(groups.iter().copied()));
        let whole = if canary::on(Canary::BackupWithoutBarrier) { None } else { whole };
        for id in groups.into_iter().map(GroupId) {
            let is_usable = |group: &&Arc<Group>| group.is_member && group.status.repairing.get() == 0;
            let Some(group) = known.all.get(&id).filter(is_usable) else {
                missing.push(id);
                continue;
            };
            let is_ordered = group.class.protocol.capabilities().is_byzantine();
            captures.push((id, group.store.captures.arm(hash, is_ordered), group.status.repairing.clone()));
            if let Some(marker) = marker.filter(|_| whole.is_none()) {
                let task = trigger(caller.clone(), group.store.captures.clone(), id, marker, is_ordered);
                submissions.push(env::spawn(task));
            }
        }
        let barrier = whole.zip(marker).map(|(class, marker)| {
            let ((sender, verdict), caller, class) =
                (env::channel(1), caller.clone(), Target::Class(class.first_group));
            let all = Vec::from_iter(captures.iter().map(|(id, ..)| known.all[id].store.captures.clone()));
            submissions.push(env::spawn(async move {
                sender.send(submit(&caller, class, marker).await).await;
                all.iter().for_each(|captures| captures.give_up(hash, NO_DATA.into()));
            }));
            verdict
        });
        let directory = request.parameter("metadata").is_none().then(|| directory.clone());
        let stall_max = if waits { QUEUED_MAX } else { STALL_MAX };
        Ok(Captured {
            captures,
            missing,
            barrier,
            is_source,
            directory,
            stall_max,
            _submissions: submissions,
        })
    }

    /// Writes the whole response.
    pub(in crate::admin) async fn stream(mut self, stream: &mut dyn Stream) -> io::Result<()> {
        send(stream, RESPONSE_HEAD, STALL_MAX).await?;
        let mut out = Output { stream, last_sent: env::now(), stall_max: self.stall_max };
        out.send(Frame::Alive).await?;
        for group in std::mem::take(&mut self.missing) {
            out.send(Frame::Failed(
                group,
                "this node has no replica of the group, or is repairing it".into(),
            ))
            .await?;
        }
        while let Some(verdict) = &mut self.barrier {
            match verdict.try_recv() {
                None => out.pause().await?,
                Some(Ok(())) => break,
                Some(Err(why)) => {
                    for (group, ..) in self.captures {
                        out.send(Frame::Failed(group, format!("a partition of the class {why}"))).await?;
                    }
                    return Ok(());
                }
            }
        }
        let mut waiting_since = env::now();
        while !self.captures.is_empty() && env::since(waiting_since) < STALL_MAX {
            let ready = self
                .captures
                .iter()
                .enumerate()
                .find_map(|(at, (_, capture, _))| Some((at, capture.next()?)));
            let Some((at, mut first)) = ready else {
                out.pause().await?;
                continue;
            };
            let (group, capture, repairing) = self.captures.remove(at);
            let catalog = self.directory.as_ref().map(|directory| directory.latest().catalog.clone());
            if group == GROUP_ONE && catalog.is_some_and(|it| !it.is_owner(it.default_class())) {
                first = CaptureItem::Failed("a resize has moved its keys since the backup began".into());
            }
            out.group(group, first, &capture, &repairing, self.is_source).await?;
            waiting_since = env::now();
        }
        Ok(())
    }
}

struct Output<'a> {
    stream: &'a mut dyn Stream,
    last_sent: Instant,
    stall_max: Duration,
}

impl Output<'_> {
    /// Sends a group's snapshot if this node is the source, and otherwise its fingerprint.
    async fn group(
        &mut self,
        group: GroupId,
        first: CaptureItem,
        capture: &Capture,
        repairing: &SharedCounter,
        is_source: bool,
    ) -> io::Result<()> {
        let (mut next, mut fingerprinting) = (Some(first), Fingerprinting::default());
        let last = loop {
            match next.take().or_else(|| capture.next()) {
                None => self.pause().await?,
                Some(CaptureItem::Failed(why)) => break Frame::Failed(group, why),
                // The comparison of replicas may have found a difference since the marker.
                Some(CaptureItem::End) if repairing.get() != 0 => {
                    break Frame::Failed(group, format!("the group {REPAIRING}"));
                }
                Some(CaptureItem::End) if is_source => break Frame::End(group),
                Some(CaptureItem::End) => match fingerprinting.finish(group) {
                    Ok(fingerprint) => break Frame::Fingerprint(group, fingerprint),
                    Err(damage) => break Frame::Failed(group, damage.to_string()),
                },
                Some(CaptureItem::Chunk(chunk)) if is_source => {
                    for part in chunk.chunks(PAYLOAD_BYTES_MAX) {
                        self.send(Frame::Chunk(group, chunk.slice_ref(part))).await?;
                    }
                }
                Some(CaptureItem::Chunk(chunk)) => match fingerprinting.feed(&chunk) {
                    Ok(_) => self.keep_alive().await?,
                    Err(damage) => break Frame::Failed(group, damage.to_string()),
                },
            }
            // Yield, because this thread also writes snapshots and answers health checks.
            env::yield_now().await;
        };
        self.send(last).await
    }

    async fn send(&mut self, frame: Frame) -> io::Result<()> {
        self.last_sent = env::now();
        send(self.stream, &frame.encode(), self.stall_max).await
    }
    /// Sends a keep-alive frame when one is due. This is also how the node notices that the client has left.
    async fn keep_alive(&mut self) -> io::Result<()> {
        if env::since(self.last_sent) < ALIVE_EVERY { Ok(()) } else { self.send(Frame::Alive).await }
    }
    async fn pause(&mut self) -> io::Result<()> {
        env::sleep(POLL_PAUSE).await;
        self.keep_alive().await
    }
}

/// Submits the marker, and then fails the capture if the marker has not started it.
async fn trigger(caller: Caller, captures: Captures, group: GroupId, marker: Marker, is_ordered: bool) {
    let why = submit(&caller, Target::Group { id: group, is_ordered }, marker).await.err();
    let why = why.map_or(NO_DATA.into(), |why| format!("the group {why}"));
    captures.give_up(marker.hash(), why);
}

/// Submits the marker, with retries. The error text completes a sentence that begins with "the group".
async fn submit(caller: &Caller, target: Target, marker: Marker) -> Result<(), &'static str> {
    let until = env::now() + SUBMIT_FOR;
    loop {
        let (give, take) = once();
        let callback = move |result| give.give(result);
        match target {
            Target::Group { id, is_ordered } => caller.call(id, marker.batch(), is_ordered, callback),
            Target::Class(first) => caller.coordinate(first, Coordination::Barrier, marker.batch(), callback),
        }
        let left = until.saturating_duration_since(env::now()).max(RETRY_PAUSE);
        let why = match env::timeout(left, take).await {
            Some(Some(Ok(_))) => return Ok(()),
            Some(None | Some(Err(Failure::Draining))) => return Err("is shutting down on this node"),
            Some(Some(Err(Failure::Witness))) => return Err("has only a witness on this node"),
            Some(Some(Err(Failure::Repairing))) => return Err(REPAIRING),
            // Some captures may have begun, and cannot begin again.
            Some(Some(Err(Failure::Indeterminate))) if matches!(target, Target::Class(_)) => {
                return Err("was too slow, or changed its leader");
            }
            Some(Some(Err(Failure::NoGroup))) => "does not exist on this node",
            Some(Some(Err(Failure::DiskFull))) => "has a full disk",
            Some(Some(Err(Failure::Overloaded))) => "is overloaded",
            Some(Some(Err(Failure::Behind))) => "is behind on this node",
            Some(Some(Err(_))) | None => "has no leader or no quorum",
        };
        if until <= env::now() {
            return Err(why);
        }
        env::sleep(RETRY_PAUSE).await;
    }
}
