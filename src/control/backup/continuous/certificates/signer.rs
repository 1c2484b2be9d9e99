//! Signs the claims of other nodes that this node's replicas confirm. It runs on the admin thread.

use super::super::SKEW_MS;
use super::super::checkpoints::next_chunk;
use super::super::ledger::Review;
use super::super::objects::{Checkpoint, Row};
use super::super::shipping::Shipping;
use super::{CLAIMS_MAX, Claim, message, sign};
use crate::backup::protocol::Fingerprinting;
use quorate_core::base::{Digest, GroupId, NodeId, SortedMap, lock};
use quorate_core::crypto::SigningKey;
use quorate_replica::groups::captures::Capture;
use quorate_replica::groups::{Directory, unshipped};
use quorate_replica::identity::keys::Secrets;
use quorate_replica::observations::{Topic, calls};
use quorate_replica::replica::agent::Question;
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env::{self, Task};
use quorate_runtime::http::message::{Request, Response};
use serde::{Deserialize, Serialize};
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Takes a group and the hash of a marker, and captures the group's state at that marker.
pub(super) const ARM_PATH: &str = "/arm";
/// Takes claims, and returns a [`Verdicts`].
pub(super) const SIGN_PATH: &str = "/sign";
/// The most concurrent requests of one sender. Further requests are dropped.
pub(super) const RUNNING_MAX: usize = 16;
/// How long a request waits for a replica that is behind.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(400);
const PAUSE: Duration = Duration::from_millis(5);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Verdicts {
    /// One bit for each claim that is signed.
    pub signed: u64,
    pub signatures: Vec<String>,
    /// The claims that this node will never sign, each with the slot after which it has the group's entries.
    pub refused: Vec<(usize, u64)>,
}

/// This node's signing keys, read again after each change of the members or the catalog.
#[derive(Default)]
pub(in super::super) struct Keys(Mutex<([u64; 2], Vec<Arc<SigningKey>>)>);

impl Keys {
    /// One signature, or two during a rotation. None if the keys cannot be read.
    pub(super) async fn sign(&self, directory: &Directory, claims: &[Claim], selected: u64) -> Vec<String> {
        let versions = [directory.membership().latest().membership.epoch, directory.latest().catalog.version];
        let (known, mut keys) = lock(&self.0).clone();
        if known != versions || keys.is_empty() {
            let config = directory.config().clone();
            let secrets = env::unblock(move || Secrets::read(&config).ok()).await;
            let both = secrets.into_iter().flat_map(|Secrets { own, next }| [own].into_iter().chain(next));
            keys = both.map(|key| Arc::new(key.signing())).collect();
            *lock(&self.0) = (versions, keys.clone());
        }
        let message = message(directory.config().cluster.id, claims, selected);
        keys.iter().map(|key| sign(key, &message)).collect()
    }
}

/// A state that this node captures because another takes a checkpoint.
struct Check {
    /// The checkpoint's fields and digest, once the capture has ended. `None` inside if it has failed.
    outcome: Rc<OnceCell<Option<(Checkpoint, Digest)>>>,
    _task: Task<()>,
}

struct Signer {
    shipping: Arc<Shipping>,
    /// Each node has at most one, so that a faulty one cannot displace those of the others.
    checks: RefCell<SortedMap<NodeId, Check>>,
}

enum Verdict {
    Holds,
    /// The replica has yet to get there.
    Behind,
    Unknown,
    /// With the slot after which the replica has the entries.
    Refused(u64),
}

pub(super) fn send(shipping: &Shipping, to: NodeId, message: &[u8]) {
    let (to, body) = ([to].into_iter().collect(), Topic::Signatures.wrap(message));
    shipping.probe.question(0, Question::Send { to, body });
}

/// Answers requests, and passes on the replies to this node's own.
pub(in super::super) async fn serve(shipping: Arc<Shipping>) {
    let signer = Rc::new(Signer { shipping: shipping.clone(), checks: RefCell::default() });
    let (detection, mut running) = (shipping.access.directory.detection(), Vec::<(NodeId, Task<()>)>::new());
    // Nobody waits for these any more.
    detection.mail.take(Topic::Signatures);
    loop {
        for (from, message) in detection.mail.take(Topic::Signatures) {
            running.retain(|(_, task)| !task.is_finished());
            if let Some((id, request)) = detection.calls.receive(from, &message)
                && running.iter().filter(|(sender, _)| *sender == from).count() <= RUNNING_MAX
            {
                running.push((from, env::spawn(signer.clone().answer(from, id, request))));
            }
        }
        detection.mail.bell(Topic::Signatures).rung().await;
    }
}

/// Reads a capture to its end.
async fn fingerprint(capture: Capture, group: GroupId) -> Option<(Checkpoint, Digest)> {
    let (taken_ms, mut fingerprinting, mut head) = (now_ms(), Fingerprinting::default(), None);
    while let Some(chunk) = next_chunk(group, || Ok(capture.next())).await.ok()? {
        head = head.or_else(|| quorate_store::id_of(&chunk).ok());
        fingerprinting.feed(&chunk).ok()?;
        env::yield_now().await;
    }
    let id = head?;
    let (slot, timestamp_ms) = (id.slot.0, id.stamp.0);
    let checkpoint = Checkpoint { group: group.0, taken_ms, slot, timestamp_ms, ..Checkpoint::default() };
    Some((checkpoint, fingerprinting.finish(group).ok()?.digest))
}

impl Signer {
    async fn answer(self: Rc<Self>, from: NodeId, id: calls::Id, request: Request) {
        let answer = match request.path.as_str() {
            ARM_PATH => serde_json::from_slice(&request.body).ok().and_then(|it| self.arm(from, it)),
            SIGN_PATH => match serde_json::from_slice::<Vec<Claim>>(&request.body) {
                Ok(claims) if claims.len() <= CLAIMS_MAX => Some(self.review(from, &claims).await),
                _ => None,
            },
            _ => None,
        };
        let response =
            answer.map_or(Response::text(409, ""), |it| Response::json(200, &serde_json::json!(it)));
        calls::encode_reply(id, &response).iter().for_each(|part| send(&self.shipping, from, part));
    }

    fn arm(&self, from: NodeId, (group, marker): (u32, [u8; 32])) -> Option<Verdicts> {
        let is_member = lock(&self.shipping.ledger).signers(group)?.nodes().contains(from);
        let groups = self.shipping.access.directory.latest();
        let group = groups.all.get(&GroupId(group)).filter(|it| it.is_member && is_member)?.clone();
        let (capture, outcome) =
            (group.store.captures.arm_yielding(Digest(marker), true), Rc::new(OnceCell::new()));
        let result = outcome.clone();
        let _task = env::spawn(async move {
            _ = result
                .set(fingerprint(capture, group.id).await.filter(|_| group.status.repairing.get() == 0));
        });
        self.checks.borrow_mut().insert(from, Check { outcome, _task });
        Some(Verdicts::default())
    }

    async fn review(&self, from: NodeId, claims: &[Claim]) -> Verdicts {
        let (mut verdicts, began, mut buffer) = (Verdicts::default(), env::now(), Vec::new());
        for (at, claim) in claims.iter().enumerate() {
            let left = CATCH_UP_WITHIN.saturating_sub(env::since(began));
            let look = async || self.verdict(from, claim, &mut buffer);
            match env::poll(left, PAUSE, look, |it| !matches!(it, Verdict::Behind)).await {
                Verdict::Holds => verdicts.signed |= 1 << at,
                Verdict::Refused(slot) => verdicts.refused.push((at, slot)),
                Verdict::Behind | Verdict::Unknown => {}
            }
            env::yield_now().await;
        }
        if verdicts.signed != 0 {
            let Shipping { keys, access, .. } = &*self.shipping;
            verdicts.signatures = keys.sign(&access.directory, claims, verdicts.signed).await;
        }
        verdicts
    }

    fn verdict(&self, from: NodeId, claim: &Claim, buffer: &mut Vec<u8>) -> Verdict {
        match *claim {
            Claim::Entries { group, first, last, through_ms, is_dropped, .. } => {
                let row = Row { group, first, last, through_ms, is_dropped, ..Row::default() };
                if row.is_valid() { self.verdict_on_row(&row, claim, buffer) } else { Verdict::Unknown }
            }
            Claim::State { taken_ms, .. } => match self.checks.borrow().get(&from).map(|it| it.outcome.get())
            {
                Some(None) => Verdict::Behind,
                Some(Some(Some((own, digest))))
                    if taken_ms <= own.taken_ms + SKEW_MS
                        && *claim == Claim::of_checkpoint(&Checkpoint { taken_ms, ..*own }, *digest) =>
                {
                    Verdict::Holds
                }
                _ => Verdict::Refused(0),
            },
            Claim::Description { .. } => Verdict::Unknown,
        }
    }

    fn verdict_on_row(&self, row: &Row, claim: &Claim, buffer: &mut Vec<u8>) -> Verdict {
        let review = lock(&self.shipping.ledger).review(row, now_ms());
        let (runs, idle_ms) = match review {
            Review::Behind => return Verdict::Behind,
            Review::Unknown => return Verdict::Unknown,
            Review::Lacks(slot) => return Verdict::Refused(slot),
            Review::Has { runs, idle_ms } => (runs, idle_ms),
        };
        let next_ms = unshipped::copy_comparable(&runs, row.first..=row.last, buffer);
        if *claim != Claim::of_row(row, Digest::of(buffer)) {
            return Verdict::Refused(row.last);
        }
        // An entry is stamped before it commits, and by another clock.
        let is_complete = next_ms.or(idle_ms).is_some_and(|time| row.through_ms <= time + SKEW_MS);
        if is_complete { Verdict::Holds } else { Verdict::Unknown }
    }
}
