//! [`Fetcher`]: copies a few groups with the same members into the backup.
//!
//! One member, the *source*, sends the snapshots. For a Byzantine-tolerant group the other members, the *verifiers*, capture the state at
//! the same marker, and a snapshot is kept only if f + 1 members have its digest. One of them is correct, and it executed a marker that
//! was chosen after the command began, so the snapshot is genuine and fresh. Whatever fails is tried again with the next source.

use super::file::Writer;
use super::progress::Progress;
use super::survey::Node;
use quorate_core::base::GroupId;
use quorate_node::control::backup::protocol::{
    CAPTURE_PATH, CaptureRequest, Fingerprint, Fingerprinting, Frame, Role,
};
use quorate_node::groups::captures::Marker;
use quorate_node::status::Client;
use quorate_runtime::http::client::{ClientError, PATIENCE};
use quorate_runtime::http::token::Token;
use quorate_runtime::io::{Entropy, SystemEntropy};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

/// A node that works sends a frame every second.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long the source may send no data, and how long verifiers may take beyond ten times the source's time.
const STALL_MAX: Duration = Duration::from_secs(30);
/// After twice that time, the source of a Byzantine-tolerant group must have kept this rate. A faulty one could otherwise send for ever.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// The frames of verifiers that wait to be read.
const FRAMES_MAX: usize = 1024;

pub(super) struct Fetcher<'a> {
    token: &'a Token,
    pub writer: Writer<'a>,
    progress: Progress,
    /// The nodes that have failed as a source. They are tried last.
    failed: BTreeSet<Node>,
    /// The nodes that did not answer as a verifier. The first attempt of a round does not wait for them.
    silent: BTreeSet<Node>,
    /// The nodes whose state differed from a confirmed one, each with one such group.
    pub differing: BTreeMap<Node, GroupId>,
}

/// The groups that are not in the backup yet, each with the reasons why attempts failed.
pub(super) type Remaining = BTreeMap<GroupId, BTreeSet<String>>;

enum AttemptError {
    Source(String),
    File(io::Error),
}

impl From<io::Error> for AttemptError {
    fn from(error: io::Error) -> AttemptError {
        AttemptError::File(error)
    }
}

impl<'a> Fetcher<'a> {
    pub fn new(token: &'a Token, writer: Writer<'a>, progress: Progress) -> Fetcher<'a> {
        let (failed, silent, differing) = Default::default();
        Fetcher { token, writer, progress, failed, silent, differing }
    }

    /// Returns the groups that no source could deliver. `needed` of the `members` must have the same state.
    pub fn fetch(&mut self, groups: &[GroupId], members: &[Node], needed: usize) -> io::Result<Remaining> {
        let mut remaining: Remaining = groups.iter().map(|group| (*group, BTreeSet::new())).collect();
        let mut sources = members.to_vec();
        sources.sort_by_key(|node| self.failed.contains(node) || self.silent.contains(node));
        for (attempt, source) in sources.iter().cycle().take(members.len().max(2)).enumerate() {
            let is_asked =
                |node: &&Node| 1 < needed && *node != source && (0 < attempt || !self.silent.contains(node));
            let verifiers: Vec<Node> = members.iter().filter(is_asked).cloned().collect();
            match self.attempt(&mut remaining, source, verifiers, needed) {
                Ok(()) => {}
                Err(AttemptError::Source(why)) => {
                    remaining.values_mut().for_each(|all| _ = all.insert(why.clone()))
                }
                Err(AttemptError::File(error)) => return Err(error),
            }
            if remaining.is_empty() {
                break;
            }
            self.writer.discard()?;
            self.failed.insert(source.clone());
        }
        Ok(remaining)
    }

    fn attempt(
        &mut self,
        remaining: &mut Remaining,
        source: &Node,
        others: Vec<Node>,
        needed: usize,
    ) -> Result<(), AttemptError> {
        let (mut marker, mut expected) =
            (Marker([0; 32]), remaining.keys().copied().collect::<BTreeSet<_>>());
        SystemEntropy.fill(&mut marker.0);
        let mut verifiers = Verifiers::start(others, &expected, marker, self.token);
        self.silent.extend(verifiers.all.iter().filter(|one| !one.is_ready).map(|one| one.node.clone()));
        let opened = open(&source.address, self.token, &expected, Role::Source(marker.0));
        let mut stream = opened.map_err(|error| AttemptError::Source(error.to_string()))?;
        let blame = |why: &dyn ToString| format!("{}: {}", source.address, why.to_string());
        let (mut begun, mut current) = (Instant::now(), None);
        while !expected.is_empty() {
            let frame =
                next_frame(&mut stream, &mut verifiers).map_err(|why| AttemptError::Source(blame(&why)))?;
            let (Frame::Chunk(group, _) | Frame::End(group) | Frame::Failed(group, _)) = frame else {
                return Err(AttemptError::Source(blame(&"it sent an unexpected frame")));
            };
            let (open_group, mut fingerprinting) =
                current.take().unwrap_or((group, Fingerprinting::default()));
            if open_group != group || !expected.contains(&group) {
                return Err(AttemptError::Source(blame(&"it sent an unexpected group")));
            }
            match frame {
                Frame::Chunk(_, chunk) => {
                    let bytes =
                        fingerprinting.feed(&chunk).map_err(|why| AttemptError::Source(blame(&why)))?;
                    let checked = verifiers.check_transfer(group, needed, bytes, begun.elapsed());
                    checked.map_err(|why| AttemptError::Source(blame(&why)))?;
                    self.writer.write(group, &chunk)?;
                    self.progress.add_bytes(chunk.len());
                    current = Some((group, fingerprinting));
                    continue;
                }
                Frame::Failed(_, why) => {
                    self.writer.discard()?;
                    remaining.entry(group).or_default().insert(blame(&why));
                }
                _ => {
                    let own =
                        fingerprinting.finish(group).map_err(|why| AttemptError::Source(blame(&why)))?;
                    let until = Instant::now() + STALL_MAX + 10 * begun.elapsed();
                    let confirmed = verifiers.confirm(group, source, own, needed, until, &mut self.differing);
                    confirmed.map_err(|why| AttemptError::Source(blame(&why)))?;
                    self.writer.keep(group)?;
                    self.progress.step();
                    remaining.remove(&group);
                }
            }
            expected.remove(&group);
            begun = Instant::now();
        }
        Ok(())
    }
}

fn open(
    address: &str,
    token: &Token,
    groups: &BTreeSet<GroupId>,
    role: Role,
) -> Result<impl Read + use<>, ClientError> {
    let request = CaptureRequest { groups: groups.iter().map(|group| group.0).collect(), role };
    let body = serde_json::to_vec(&request).expect("plain data");
    Client::new(address, SILENCE_MAX, Some(token.clone())).post_streaming(CAPTURE_PATH, &body)
}

/// The source's next frame that is not [`Frame::Alive`].
fn next_frame(stream: &mut impl Read, verifiers: &mut Verifiers) -> Result<Frame, String> {
    let until = Instant::now() + STALL_MAX;
    while Instant::now() < until {
        verifiers.poll();
        match Frame::read(stream).map_err(|error| format!("the transfer broke off ({error})"))? {
            Frame::Alive => {}
            frame => return Ok(frame),
        }
    }
    Err(format!("it sent no data for {} s", STALL_MAX.as_secs()))
}

/// The verifiers of one attempt. Each has a thread, which ends at its first frame after this value is dropped.
struct Verifiers {
    all: Vec<Verifier>,
    /// The index of a verifier with its frame, or with `None` when its connection has ended.
    frames: Receiver<(usize, Option<Frame>)>,
    groups: BTreeSet<GroupId>,
}

struct Verifier {
    node: Node,
    is_ready: bool,
    has_ended: bool,
    /// `None` for a group that it could not capture.
    reports: BTreeMap<GroupId, Option<Fingerprint>>,
}

impl Verifiers {
    /// Returns once the nodes wait for the marker.
    fn start(nodes: Vec<Node>, groups: &BTreeSet<GroupId>, marker: Marker, token: &Token) -> Verifiers {
        let (sender, frames) = sync_channel(FRAMES_MAX);
        for (index, node) in nodes.iter().enumerate() {
            let (sender, address, token, groups) =
                (sender.clone(), node.address.clone(), token.clone(), groups.clone());
            std::thread::spawn(move || {
                if let Ok(mut stream) = open(&address, &token, &groups, Role::Verifier(marker.hash().0)) {
                    while Frame::read(&mut stream)
                        .is_ok_and(|frame| sender.send((index, Some(frame))).is_ok())
                    {}
                }
                sender.send((index, None)).is_ok()
            });
        }
        let verifier = |node| Verifier { node, is_ready: false, has_ended: false, reports: BTreeMap::new() };
        let mut verifiers =
            Verifiers { all: nodes.into_iter().map(verifier).collect(), frames, groups: groups.clone() };
        let until = Instant::now() + PATIENCE;
        while verifiers.all.iter().any(|one| !one.is_ready && !one.has_ended) && verifiers.wait(until) {}
        verifiers
    }

    /// Takes one frame. Returns false if none came in time.
    fn wait(&mut self, until: Instant) -> bool {
        let left = until.checked_duration_since(Instant::now());
        left.and_then(|left| self.frames.recv_timeout(left).ok())
            .map(|received| self.take(received))
            .is_some()
    }

    fn poll(&mut self) {
        for _ in 0..FRAMES_MAX {
            let Ok(received) = self.frames.try_recv() else { return };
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

    /// Fails if a source that has sent `bytes` in `elapsed` should not go on.
    fn check_transfer(
        &self,
        group: GroupId,
        needed: usize,
        bytes: u64,
        elapsed: Duration,
    ) -> Result<(), String> {
        // A source that withholds the marker gets no reports that would bound it, but the verifiers give up.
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

    /// Waits until `needed` members, the source included, have the fingerprint `own`. Adds to `differing` whoever contradicts that many.
    fn confirm(
        &mut self,
        group: GroupId,
        source: &Node,
        own: Fingerprint,
        needed: usize,
        until: Instant,
        differing: &mut BTreeMap<Node, GroupId>,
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
            if confirmed.is_some() || !is_pending || !self.wait(until) {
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
        let all = vec![Verifier { node, is_ready: true, has_ended: false, reports: BTreeMap::new() }];
        let mut verifiers = Verifiers { all, frames: sync_channel(1).1, groups: BTreeSet::from([group]) };
        assert!(verifiers.check_transfer(group, 2, 0, STALL_MAX).is_ok());
        assert!(verifiers.check_transfer(group, 2, 0, 3 * STALL_MAX).is_err());
        assert!(verifiers.check_transfer(group, 2, 1 << 30, 3 * STALL_MAX).is_ok());
        verifiers.take((0, None));
        assert!(verifiers.check_transfer(group, 2, 1 << 30, STALL_MAX).is_err());
        assert!(verifiers.check_transfer(group, 1, 0, 3 * STALL_MAX).is_ok());
    }
}
