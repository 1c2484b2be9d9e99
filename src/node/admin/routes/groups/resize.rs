//! `POST /catalog/resize`: one node's share of a resize. The body is the committed catalog, and the answer is
//! a [`Report`].
//!
//! `?fence=ID` installs the fences of the class that has this group. A *fence* makes a group refuse keys that
//! it does not own. `?copy=ID,...` begins to copy the keys of these groups from this node's replicas to the
//! new groups, in batches called *pieces*. With `&by=NODE`, that node sends the pieces, and the others only compute
//! their digests.

use super::drive;
use super::drive::send;
use super::{Answer, error, steps};
use quorate_catalog::Catalog;
use quorate_catalog::change::Finding;
use quorate_catalog::resize::{Phase, Resize};
use quorate_core::base::{Digest, GroupId, NodeId, SortedMap, lock};
use quorate_replica::groups::captures::{Capture, Marker};
use quorate_replica::groups::copies::{Copying, Report, StreamDigest};
use quorate_replica::groups::{Directory, Group};
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use quorate_store::routing::{Call, Procedure};
use quorate_store::{CopyOrder, CopyStep, PieceDigest};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::TryRecvError;
use std::time::Duration;

const PIECE_BYTES: usize = 256 << 10;
/// The number of pieces in flight, shared by all copies that one request begins. Each copy gets at least one.
const WINDOW: usize = 8;
/// The markers in flight. Their pieces must fit into the capture's channel, with those of repeated markers.
const MARKERS_MAX: usize = 3;
const POLL_PAUSE: Duration = Duration::from_millis(2);
pub(super) const CALL_WAIT: Duration = Duration::from_secs(30);
/// How long a copy may make no progress before it fails.
const STALL_MAX: Duration = Duration::from_secs(30);

pub(super) async fn answer(access: &GroupAccess, request: &Request) -> Answer {
    let given = steps::decode(&request.body)?;
    let wanted = given.resize().cloned();
    let catalog = drive::adopt(access, given).await?;
    let resize = wanted.filter(|wanted| catalog.resize() == Some(wanted));
    let resize =
        resize.ok_or_else(|| error(409, "the catalog has no such resize; see `quorate ctl status`"))?;
    if let Some(class) = request.parameter("fence").and_then(|id| catalog.whole_of(id.parse().ok()?)) {
        fence(access, class.ids(), &catalog).await?;
    }
    let (groups, copies) = (access.directory.latest(), access.directory.copies());
    lock(copies).retain(|_, copy| copy.resize == resize.to.start);
    let ids = request.parameter("copy").unwrap_or_default().split(',').filter_map(|id| id.parse().ok());
    let ids = Vec::from_iter(ids.filter(|id| resize.from.contains(id)).map(GroupId));
    let (leader, node) = (
        request.parameter("by").and_then(|id| id.parse().ok()).map(NodeId),
        access.directory.config().node.id,
    );
    let wanted =
        ids.iter().filter_map(|id| groups.all.get(id)).filter(|group| group.is_member || leader.is_none());
    let wanted =
        wanted.map(async |group| (leader.is_none() || catch_up(access, group.id).await).then_some(group));
    for group in env::join_all(wanted).await.into_iter().flatten() {
        let is_check = leader.is_some_and(|leader| leader != node);
        let fresh = Copying { group: group.id.0, resize: resize.to.start, is_check, ..Copying::default() };
        let running = lock(copies).contains_key(&group.id);
        if !running {
            lock(copies).insert(group.id, fresh);
            let (access, group, resize) = (access.clone(), group.clone(), resize.clone());
            let pump = Pump { access, group, resize, window: WINDOW.div_ceil(ids.len()), leader, is_check };
            // The replica waits for the marker before the answer lets another node send it.
            let armed = pump.arm();
            env::detach(pump.run(armed));
        }
    }
    let has_paused = access.directory.routes().latest().front_ends.has_paused(resize.to.start);
    let received = |group: &Arc<Group>| {
        let stream =
            |(from, digest): &(u32, Digest)| StreamDigest { from: *from, to: group.id.0, digest: digest.0 };
        Vec::from_iter(lock(&group.store.imported).iter().map(stream))
    };
    let imported =
        resize.to.clone().filter_map(|id| groups.all.get(&GroupId(id))).flat_map(received).collect();
    let copies = lock(copies).values().cloned().collect();
    Ok(Response::json(200, &serde_json::json!(Report { node: node.0, has_paused, copies, imported })))
}

/// Returns whether this node's replica has applied all that was committed before. The marker of a copy in lockstep is no
/// secret, so a faulty node could have put it into the log while an earlier attempt had frozen the group.
async fn catch_up(access: &GroupAccess, group: GroupId) -> bool {
    let call = Call { group, batch: Marker(env::random_bytes()).batch(), is_write: true };
    send(access.caller.clone(), call, CALL_WAIT).await.is_ok()
}

/// Installs the fences that the catalog prescribes for these groups.
pub(super) async fn fence(
    access: &GroupAccess,
    ids: Range<u32>,
    catalog: &Arc<Catalog>,
) -> Result<(), Response> {
    match drive::drive(access, Procedure::fence(ids, catalog.clone())).await?.finding {
        Some(Finding::Clear) => Ok(()),
        _ => Err(error(409, "a group has the fences of a later catalog; see `quorate ctl status`")),
    }
}

pub(super) fn piece_bytes(directory: &Directory) -> usize {
    PIECE_BYTES.min(directory.sizes().body_max / 2)
}

/// Copies the keys of one replica to the new groups, piece by piece.
struct Pump {
    access: GroupAccess,
    group: Arc<Group>,
    resize: Resize,
    /// The most pieces in flight.
    window: usize,
    /// With zero trust, the node that sends the pieces. Its markers make all replicas compute them alike.
    leader: Option<NodeId>,
    is_check: bool,
}

/// A copy that begins when its marker is applied.
type Armed = Result<(Marker, Capture<CopyStep>), String>;

impl Pump {
    async fn run(self, armed: Armed) {
        let error = self.copy(armed).await.err();
        self.report(|copy| (copy.is_done, copy.error) = (error.is_none(), error));
    }

    fn report(&self, change: impl FnOnce(&mut Copying)) {
        if let Some(copy) = lock(self.access.directory.copies())
            .get_mut(&self.group.id)
            .filter(|it| it.resize == self.resize.to.start)
        {
            change(copy);
        }
    }

    /// Fails if the copy must stop, because the resize has ended or the replica is being repaired.
    fn check(&self) -> Result<(), String> {
        match self.access.directory.latest().catalog.resize() {
            _ if self.group.status.repairing.get() != 0 => Err("its replica differs from the others".into()),
            Some(now) if now.to == self.resize.to && now.phase <= Phase::Frozen => Ok(()),
            _ => Err("the resize has ended".into()),
        }
    }

    fn arm(&self) -> Armed {
        let shared =
            |_| Digest::of([self.resize.to.start, self.group.id.0].map(u32::to_le_bytes).as_flattened()).0;
        let (directory, marker) =
            (&self.access.directory, Marker(self.leader.map_or_else(env::random_bytes, shared)));
        let order = CopyOrder {
            from: (*self.group.whole).clone(),
            to: directory.latest().catalog.whole_of(self.resize.to.start).ok_or("the resize has ended")?,
            stream: u64::from_le_bytes(*marker.0.first_chunk().expect("it has 32 bytes")),
            piece_bytes: piece_bytes(directory),
        };
        // The copy starts when a *marker*, a command with a random key, is applied. That ensures that the
        // replica has applied the freeze of any earlier attempt.
        Ok((marker, self.group.store.captures.arm_copy(marker.hash(), order, self.leader)))
    }

    async fn send_markers(&self, marker: Marker, count: usize) -> Result<(), String> {
        let call = Call { group: self.group.id, batch: marker.batch(), is_write: true };
        let replies =
            env::join_all((0..count).map(|_| send(self.access.caller.clone(), call.clone(), CALL_WAIT)))
                .await;
        if replies.iter().all(Result::is_ok) { Ok(()) } else { Err("it has no leader or no quorum".into()) }
    }

    /// Forwards the pieces that the store produces, first of all keys and then in rounds of the newer writes,
    /// until the old group is frozen and everything is copied.
    async fn copy(&self, armed: Armed) -> Result<(), String> {
        let (marker, steps) = armed?;
        self.send_markers(marker, usize::from(!self.is_check)).await?;
        let (mut calls, mut round_began, mut progressed_at) = (Vec::new(), env::now(), env::now());
        let mut digests = SortedMap::<u32, PieceDigest>::new();
        loop {
            self.check()?;
            let step = match steps.try_next() {
                Ok(step) => step,
                Err(TryRecvError::Empty) if env::since(progressed_at) < STALL_MAX => {
                    match self.leader.is_some() && !self.is_check {
                        true => self.send_markers(marker, self.window.min(MARKERS_MAX)).await?,
                        false => env::sleep(POLL_PAUSE).await,
                    }
                    continue;
                }
                Err(_) => return Err("its replica has stopped or left".into()),
            };
            match step {
                CopyStep::Pending => {}
                CopyStep::Failed(why) => return Err(why),
                CopyStep::Done => {
                    let stream = |(to, it): (&u32, &PieceDigest)| StreamDigest {
                        from: self.group.id.0,
                        to: *to,
                        digest: it.digest.0,
                    };
                    self.report(|copy| copy.digests = digests.iter().map(stream).collect());
                    return self.deliver(&mut calls).await.and(self.check());
                }
                CopyStep::Piece(group, batch, percent) => {
                    self.report(|copy| {
                        (copy.bytes, copy.percent) = (copy.bytes + batch.len() as u64, percent)
                    });
                    self.leader.iter().for_each(|_| digests.entry(group.0).or_default().add(&batch));
                    calls.extend((!self.is_check).then_some(Call { group, batch, is_write: true }));
                    if self.window <= calls.len() {
                        self.deliver(&mut calls).await?;
                    }
                }
                CopyStep::CaughtUp => {
                    self.deliver(&mut calls).await?;
                    let took = env::since(std::mem::replace(&mut round_began, env::now())).as_millis() as u64;
                    self.report(|copy| {
                        (copy.percent, copy.rounds, copy.round_ms) = (100, copy.rounds + 1, took)
                    });
                    if !self.is_check {
                        env::sleep(POLL_PAUSE).await;
                    }
                }
            }
            progressed_at = env::now();
        }
    }

    /// Sends pieces until their groups have applied them.
    async fn deliver(&self, calls: &mut Vec<Call>) -> Result<(), String> {
        let started = env::now();
        while let Some(first) = calls.first() {
            self.check()?;
            if STALL_MAX <= env::since(started) {
                return Err(format!("the new group {} takes no writes", first.group));
            }
            let replies = env::join_all(
                calls.iter().map(|call| send(self.access.caller.clone(), call.clone(), CALL_WAIT)),
            )
            .await;
            for (call, reply) in std::mem::take(calls).into_iter().zip(replies) {
                match reply.as_deref() {
                    Ok(b"+OK\r\n") => {}
                    Ok([b'-', why @ ..]) => return Err(String::from_utf8_lossy(why).trim_end().into()),
                    _ => calls.push(call),
                }
            }
            if !calls.is_empty() && self.access.directory.storage().disk.is_short() {
                return Err("its disk is full".into());
            } else if !calls.is_empty() {
                env::sleep(10 * POLL_PAUSE).await;
            }
        }
        Ok(())
    }
}
