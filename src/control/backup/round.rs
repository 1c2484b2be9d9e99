//! [`Fetcher`]: copies a few groups with the same members into the backup.
//!
//! One member, the *source*, sends the snapshots. For a Byzantine-tolerant group the other members, the
//! *verifiers*, capture the state at the same *marker*, a read of a random key. A snapshot is kept only if
//! f + 1 members have its digest. One of them is correct, and it executed a marker that was chosen after the
//! command began, so the snapshot is genuine and fresh. Groups that fail are retried with the next source.

use super::Progress;
use super::file::Writer;
use super::protocol::{Fingerprint, Fingerprinting, Frame, Role, STALL_MAX, Transfer};
use super::survey::Node;
use quorate_core::base::{Arrange, GroupId, SortedMap, SortedSet};
use quorate_replica::groups::captures::{CaptureItem, Marker};
use quorate_replica::sync::env;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

/// After twice `STALL_MAX`, the source of a Byzantine-tolerant group must have kept this rate. A faulty one could otherwise send for ever.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// The frames of verifiers that wait to be read.
const FRAMES_MAX: usize = 1024;
/// The query that allows a node to send group 1 with only the cluster's metadata. Without it, the node
/// refuses if the default class has moved out of group 1.
const METADATA: &str = "?metadata";

pub(super) struct Fetcher<'a> {
    pub access: &'a Access,
    pub writer: Writer<'a>,
    pub progress: &'a mut dyn Progress,
    /// The nodes that have failed as a source. They are tried last.
    pub failed: SortedSet<Node>,
    /// Whether the default class has moved to other groups, so that group 1 is expected to have no keys.
    pub is_group_one_empty: bool,
    /// The nodes that did not answer as a verifier. The first attempt of each `fetch` does not wait for them.
    silent: SortedSet<Node>,
    /// The nodes whose state differed from a confirmed one, each with one such group.
    pub differing: SortedMap<Node, GroupId>,
}

/// The groups that are not in the backup yet, each with the reasons why attempts failed.
pub(super) type Remaining = SortedMap<GroupId, BTreeSet<String>>;

pub(super) enum AttemptError {
    Source(String),
    File(io::Error),
}

impl From<io::Error> for AttemptError {
    fn from(error: io::Error) -> AttemptError {
        AttemptError::File(error)
    }
}

impl<'a> Fetcher<'a> {
    pub fn new(access: &'a Access, writer: Writer<'a>, progress: &'a mut dyn Progress) -> Fetcher<'a> {
        let (failed, silent, differing) = Default::default();
        Fetcher { access, writer, progress, failed, is_group_one_empty: false, silent, differing }
    }

    /// Copies `groups` into the backup, and returns those that no source could deliver. `needed` of the
    /// `members` must have the same state. With `is_whole`, either all groups come from one attempt, or none
    /// is kept.
    pub async fn fetch(
        &mut self,
        (groups, is_whole): (&[GroupId], bool),
        members: &[Node],
        needed: usize,
        attempts: usize,
    ) -> io::Result<Remaining> {
        let mut remaining: Remaining = groups.iter().map(|group| (*group, BTreeSet::new())).collect();
        let (mut sources, start) = (members.to_vec(), self.writer.kept);
        sources.arrange_by_key(|node| self.failed.contains(node) || self.silent.contains(node));
        for (attempt, source) in sources.iter().cycle().take(attempts).enumerate() {
            let is_asked =
                |node: &&Node| 1 < needed && *node != source && (0 < attempt || !self.silent.contains(node));
            let verifiers: Vec<Node> = members.iter().filter(is_asked).cloned().collect();
            match self.attempt(&mut remaining, source, verifiers, needed).await {
                Ok(()) => {}
                Err(AttemptError::Source(why)) => {
                    remaining.values_mut().for_each(|all| _ = all.insert(why.clone()))
                }
                Err(AttemptError::File(error)) => return Err(error),
            }
            if remaining.is_empty() {
                break;
            }
            if is_whole {
                let reasons: BTreeSet<String> = remaining.into_values().flatten().collect();
                remaining = groups.iter().map(|group| (*group, reasons.clone())).collect();
            }
            self.writer.rewind(if is_whole { start } else { self.writer.kept })?;
            self.failed.insert(source.clone());
        }
        Ok(remaining)
    }

    async fn attempt(
        &mut self,
        remaining: &mut Remaining,
        source: &Node,
        others: Vec<Node>,
        needed: usize,
    ) -> Result<(), AttemptError> {
        let (marker, groups) = (Marker(env::random_bytes()), remaining.keys().copied().collect());
        let verifiers = Verifiers::start(others, &groups, marker, self.access).await;
        self.silent.extend(verifiers.all.iter().filter(|one| !one.is_ready).map(|one| one.node.clone()));
        let opened = Transfer::open(
            (&source.address, if self.is_group_one_empty { METADATA } else { "" }),
            self.access,
            groups,
            Role::Source(marker.0),
        )
        .await;
        let transfer = opened.map_err(|error| AttemptError::Source(error.to_string()))?;
        self.receive(remaining, (source, transfer), verifiers, needed).await
    }

    /// Writes the snapshots that a source sends. Keeps each one that the verifiers confirm, and removes its
    /// group from `remaining`.
    pub async fn receive(
        &mut self,
        remaining: &mut Remaining,
        (source, mut transfer): (&Node, Transfer),
        mut verifiers: Verifiers,
        needed: usize,
    ) -> Result<(), AttemptError> {
        let blame = |why: String| AttemptError::Source(format!("{}: {why}", source.address));
        let (mut started, mut fingerprinting) = (env::now(), Fingerprinting::default());
        while let Some((group, item)) = transfer.next_item().await.map_err(blame)? {
            verifiers.poll();
            match item {
                CaptureItem::Chunk(chunk) => {
                    let bytes = fingerprinting.feed(&chunk).map_err(|why| blame(why.to_string()))?;
                    verifiers.check_transfer(group, needed, bytes, env::since(started)).map_err(blame)?;
                    self.writer.write(group, &chunk)?;
                    self.progress.add_bytes(chunk.len());
                    continue;
                }
                CaptureItem::Failed(why) => {
                    self.writer.discard()?;
                    remaining.entry(group).or_default().insert(format!("{}: {why}", source.address));
                }
                CaptureItem::End => {
                    let own = fingerprinting.finish(group).map_err(|why| blame(why.to_string()))?;
                    let until = env::now() + STALL_MAX + 10 * env::since(started);
                    verifiers
                        .confirm(group, source, own, needed, until, &mut self.differing)
                        .await
                        .map_err(blame)?;
                    self.writer.keep(group)?;
                    remaining.remove(&group);
                }
            }
            (started, fingerprinting) = (env::now(), Fingerprinting::default());
        }
        Ok(())
    }
}

/// The verifiers of one attempt.
pub(super) struct Verifiers {
    all: Vec<Verifier>,
    /// The index of a verifier with its frame, or with `None` when its connection has ended.
    frames: env::Receiver<(usize, Option<Frame>)>,
    _readers: Vec<env::Task<()>>,
    groups: BTreeSet<GroupId>,
}

struct Verifier {
    node: Node,
    /// Whether it has reported that it waits for the marker.
    is_ready: bool,
    has_ended: bool,
    /// `None` for a group that it could not capture.
    reports: SortedMap<GroupId, Option<Fingerprint>>,
}

impl Verifiers {
    /// Returns once the nodes are waiting for the marker.
    pub async fn start(
        nodes: Vec<Node>,
        groups: &BTreeSet<GroupId>,
        marker: Marker,
        access: &Access,
    ) -> Verifiers {
        let ((sender, frames), role) = (env::channel(FRAMES_MAX), Role::Verifier(marker.hash().0));
        let read = |(index, node): (usize, &Node)| {
            let (sender, address, access, groups) =
                (sender.clone(), node.address.clone(), access.clone(), groups.clone());
            env::spawn(async move {
                if let Ok(mut transfer) = Transfer::open((&address, METADATA), &access, groups, role).await {
                    while let Ok(frame) = transfer.next_frame().await {
                        sender.send((index, Some(frame))).await;
                    }
                }
                sender.send((index, None)).await;
            })
        };
        let _readers = nodes.iter().enumerate().map(read).collect();
        let verifier = |node| Verifier { node, is_ready: false, has_ended: false, reports: SortedMap::new() };
        let mut verifiers = Verifiers {
            all: nodes.into_iter().map(verifier).collect(),
            frames,
            _readers,
            groups: groups.clone(),
        };
        let until = env::now() + HTTP_TIMEOUT;
        while verifiers.all.iter().any(|one| !one.is_ready && !one.has_ended) && verifiers.wait(until).await {
        }
        verifiers
    }

    /// Takes one frame. Returns false if none came in time.
    async fn wait(&mut self, until: Instant) -> bool {
        let Some(left) = until.checked_duration_since(env::now()) else { return false };
        let Some(Some(received)) = env::timeout(left, self.frames.recv()).await else { return false };
        self.take(received);
        true
    }

    fn poll(&mut self) {
        for _ in 0..FRAMES_MAX {
            let Some(received) = self.frames.try_recv() else { return };
            self.take(received);
        }
    }

    fn take(&mut self, (index, frame): (usize, Option<Frame>)) {
        let verifier = &mut self.all[index];
        let (group, report) = match frame {
            None => return verifier.has_ended = true,
            Some(Frame::Fingerprint(group, fingerprint)) => (group, Some(fingerprint)),
            Some(Frame::Failed(group, _)) => (group, None),
            Some(_) => return verifier.is_ready = true,
        };
        if self.groups.contains(&group) {
            verifier.reports.entry(group).or_insert(report);
        }
    }

    fn reports(&self, group: GroupId) -> impl Iterator<Item = (&Node, Fingerprint)> {
        self.all.iter().filter_map(move |one| Some((&one.node, (*one.reports.get(&group)?)?)))
    }

    /// Fails if a source that has sent `bytes` in `elapsed` should be abandoned.
    fn check_transfer(
        &self,
        group: GroupId,
        needed: usize,
        bytes: u64,
        elapsed: Duration,
    ) -> Result<(), String> {
        // If a source withholds the marker, no reports arrive that would bound its transfer. The verifiers
        // then time out, so this check ends the transfer.
        let may_confirm = |one: &&Verifier| one.reports.get(&group).map_or(!one.has_ended, Option::is_some);
        let votes = 1 + self.all.iter().filter(may_confirm).count();
        if votes < needed {
            return Err(format!(
                "{needed} members (f + 1) must have the same state, but its state has at most {votes}"
            ));
        }
        if self.bytes_max(group, needed) < bytes {
            return Err("its state is larger than that of the other members".into());
        }
        if 1 < needed && 2 * STALL_MAX + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN) < elapsed {
            return Err(format!("it sent less than {} KiB a second", BYTES_PER_SECOND_MIN >> 10));
        }
        Ok(())
    }

    /// A bound on the snapshot's length once a correct verifier has reported, so that a faulty source cannot fill the disk.
    fn bytes_max(&self, group: GroupId, needed: usize) -> u64 {
        let largest = self.reports(group).map(|(_, fingerprint)| fingerprint.bytes).max();
        largest.filter(|_| needed <= self.reports(group).count()).unwrap_or(u64::MAX)
    }

    /// Waits until `needed` members, including the source, have the fingerprint `own`. Adds any member that
    /// contradicts `needed` others to `differing`.
    async fn confirm(
        &mut self,
        group: GroupId,
        source: &Node,
        own: Fingerprint,
        needed: usize,
        until: Instant,
        differing: &mut SortedMap<Node, GroupId>,
    ) -> Result<(), String> {
        loop {
            let reports: Vec<_> = self.reports(group).chain([(source, own)]).collect();
            let votes = |wanted: Fingerprint| {
                let voters = reports.iter().filter(|(_, reported)| *reported == wanted);
                voters.map(|(node, _)| node.id).collect::<BTreeSet<_>>().len()
            };
            let confirmed =
                reports.iter().map(|(_, reported)| *reported).find(|reported| needed <= votes(*reported));
            let others =
                reports.iter().filter(|(_, reported)| confirmed.is_some_and(|right| right != *reported));
            differing.extend(others.map(|(node, _)| ((*node).clone(), group)));
            let own_votes = votes(own);
            if needed <= own_votes {
                return Ok(());
            }
            let is_pending = self.all.iter().any(|one| !one.has_ended && !one.reports.contains_key(&group));
            if confirmed.is_some() || !is_pending || !self.wait(until).await {
                return Err(format!(
                    "{needed} members (f + 1) must have the same state, but its state has {own_votes}"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_given_up_if_it_trickles_or_nobody_can_confirm_it() {
        let (group, node) = (GroupId(1), Node { id: 2, address: String::new() });
        let all = vec![Verifier { node, is_ready: true, has_ended: false, reports: SortedMap::new() }];
        let mut verifiers = Verifiers {
            all,
            frames: env::channel(1).1,
            _readers: Vec::new(),
            groups: BTreeSet::from([group]),
        };
        assert!(verifiers.check_transfer(group, 2, 0, STALL_MAX).is_ok());
        assert!(verifiers.check_transfer(group, 2, 0, 3 * STALL_MAX).is_err());
        assert!(verifiers.check_transfer(group, 2, 1 << 30, 3 * STALL_MAX).is_ok());
        verifiers.take((0, None));
        assert!(verifiers.check_transfer(group, 2, 1 << 30, STALL_MAX).is_err());
        assert!(verifiers.check_transfer(group, 1, 0, 3 * STALL_MAX).is_ok());
    }
}
