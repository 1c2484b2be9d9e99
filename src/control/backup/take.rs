//! [`take`]: writes the state of every group to one file while the cluster serves.
//!
//! The groups are saved in *rounds*, batches of groups that have the same members. The partitions of a class
//! with transactions are captured at one *barrier*, a point between transactions, so that the backup has no
//! half of one. *Eventual* groups are eventually consistent, and the states of all their members are merged.

use super::file::{Header, Position, Sink, Writer};
use super::merge::{Merger, snapshot_of};
use super::protocol::GROUPS_PER_REQUEST_MAX;
use super::round::{Fetcher, Remaining};
pub use super::survey::Request;
use super::survey::{Cluster, Node, survey};
use super::{ClassShape, Gaps, Progress, failure};
use crate::failure::{Failure, Kind, Pending};
use quorate_core::base::{Arrange, GroupId, SortedMap, SortedSet};
use quorate_core::crypto::ClusterId;
use quorate_replica::sync::env;
use quorate_resp::coordination::allows_transactions;
use quorate_store::HashKey;
use std::collections::BTreeSet;
use std::io;

/// The most logical bytes that are captured together. A node may have to keep a copy of them until they are
/// sent.
const ROUND_BYTES_MAX: u64 = 64 << 20;

/// A backup that has been written.
#[derive(Debug)]
pub struct Taken {
    /// The file's header.
    pub header: Header,
    /// The file's length and checksum.
    pub end: Position,
    /// What it lacks.
    pub gaps: Gaps,
    /// What the operator should know, including the gaps.
    pub warnings: Vec<String>,
}

/// Writes a backup to the empty `file`, and does not sync it. Apart from its gaps, it holds every write that was acknowledged before the call.
pub fn take<'a>(
    request: &'a Request<'_>,
    file: &'a mut dyn Sink,
    progress: &'a mut dyn Progress,
) -> Pending<'a, Result<Taken, Failure>> {
    Box::pin(write_backup(request, file, progress))
}

async fn write_backup(
    request: &Request<'_>,
    file: &mut dyn Sink,
    progress: &mut dyn Progress,
) -> Result<Taken, Failure> {
    let started_ms = env::unix_time().as_millis() as u64;
    let cluster = survey(request).await?;
    let (manifest, locations) = (cluster.manifest.clone(), cluster.locations.clone());
    let header = Header { started_ms, release: env!("CARGO_PKG_VERSION").into(), manifest, locations };
    let total = header.manifest.groups().count();
    progress.begin(total);
    let mut fetcher = Fetcher::new(request.access, Writer::new(file, &header).map_err(unwritable)?, progress);
    fetcher.is_group_one_empty = header.manifest.classes[1..].iter().any(|class| class.prefix.is_empty());
    let (gaps, unavailable) = Default::default();
    let mut saver = Saver { cluster: &cluster, fetcher, gaps, unavailable };
    for round in rounds(&cluster) {
        let remaining = match round.shape.is_eventual {
            true => saver.merge(&round).await,
            false if round.is_whole && request.allows_missing => saver.salvage(&round).await,
            false => saver.copy(&round).await,
        };
        round.groups.keys().for_each(|_| saver.fetcher.progress.step());
        for (group, reasons) in remaining.map_err(unwritable)? {
            let (class, why) = (round.groups[&group], Vec::from_iter(reasons).join("; "));
            saver.gaps.add_missing(group.0, &class.name, &why);
            if !request.allows_missing || saver.gaps.missing.len() == total {
                return Err(incomplete(class, group, &why, request.allows_missing));
            }
        }
    }
    let Saver { fetcher, mut gaps, .. } = saver;
    gaps.missing.arrange_by_key(|group| group.id);
    let mut warnings = [gaps.warnings(&header.manifest), cluster.warnings].concat();
    warnings.extend(fetcher.differing.iter().map(|(Node { address, .. }, group)| {
        format!("{address} reported another state of group {group} than f + 1 members; it may be faulty")
    }));
    Ok(Taken { header, end: fetcher.writer.finish(&gaps).map_err(unwritable)?, gaps, warnings })
}

/// What the groups of a round have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape<'a> {
    members: &'a [u8],
    /// The number of members that must report the same state.
    needed: usize,
    quorum: usize,
    is_eventual: bool,
    /// Whether the protocol counts faults in regions instead of nodes.
    is_by_region: bool,
}

impl Shape<'_> {
    fn of(class: &ClassShape) -> Shape<'_> {
        let capabilities = class.capabilities();
        Shape {
            members: &class.members,
            needed: usize::from(class.faulty) + 1,
            quorum: capabilities.quorum(class.members.len(), class.faulty),
            is_eventual: capabilities.is_eventual(),
            is_by_region: capabilities.needs_regions(),
        }
    }
}

/// Groups that are captured together.
struct Round<'a> {
    shape: Shape<'a>,
    groups: SortedMap<GroupId, &'a ClassShape>,
    bytes: u64,
    /// Whether the groups are the partitions of a class with transactions, which must be captured at one
    /// barrier.
    is_whole: bool,
}

impl Round<'_> {
    fn ids(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }
    /// Whether the round is a whole class whose partitions do not all have the same members, so that no
    /// single node can send it.
    fn has_several_member_sets(&self) -> bool {
        self.is_whole && self.groups.values().any(|set| (set.partitions as usize) < self.groups.len())
    }
    fn all_fail(&self, why: &str) -> Remaining {
        self.groups.keys().map(|group| (*group, BTreeSet::from([why.to_owned()]))).collect()
    }
}

/// Divides the groups into rounds. Those that may lack a quorum come first, so that a backup fails before it
/// has copied much.
fn rounds(cluster: &Cluster) -> Vec<Round<'_>> {
    let (mut rounds, mut filling) = (Vec::<Round<'_>>::new(), SortedMap::new());
    for (group, class) in cluster.manifest.groups() {
        let (bytes, capabilities) = (cluster.sizes.get(&group.0).copied().unwrap_or(0), class.capabilities());
        let sets = cluster.manifest.sets_of(class);
        let is_whole = allows_transactions(cluster.manifest.partitions_of(class), capabilities);
        let shape = Shape::of(if is_whole { &sets[0] } else { class });
        let has_space = |round: &Round<'_>| match is_whole {
            true => group.0 != sets[0].first_group,
            false => {
                !round.is_whole
                    && round.groups.len() < GROUPS_PER_REQUEST_MAX
                    && round.bytes.saturating_add(bytes) <= ROUND_BYTES_MAX
            }
        };
        if !filling.get(&shape).is_some_and(|at: &usize| has_space(&rounds[*at])) {
            filling.insert(shape, rounds.len());
            rounds.push(Round { shape, groups: SortedMap::new(), bytes: 0, is_whole });
        }
        let round = &mut rounds[filling[&shape]];
        round.groups.insert(group, class);
        round.bytes += bytes;
    }
    rounds.arrange_by_key(|round| round.shape.quorum <= cluster.among(round.shape.members).len());
    rounds
}

struct Saver<'a, 'c> {
    cluster: &'c Cluster,
    fetcher: Fetcher<'a>,
    gaps: Gaps,
    /// The shapes that were found to have no quorum. Their further rounds are skipped, because each would
    /// wait for all its timeouts again.
    unavailable: SortedSet<Shape<'c>>,
}

impl<'c> Saver<'_, 'c> {
    /// Saves one member's state of each group. Returns the groups that could not be saved.
    async fn copy(&mut self, round: &Round<'c>) -> io::Result<Remaining> {
        if round.has_several_member_sets() {
            let groups = Vec::from_iter(
                round.groups.iter().map(|(group, set)| (*group, self.cluster.among(&set.members))),
            );
            return self.fetcher.fetch_spread(&groups).await;
        }
        let Shape { members, needed, quorum, .. } = round.shape;
        let answered = self.cluster.among(members);
        let ids: Vec<u32> = members.iter().map(|position| self.cluster.locations.id_at(*position)).collect();
        let too_few = format!("{} of its members {ids:?} answered, and it has no quorum", answered.len());
        if answered.len() < needed || self.unavailable.contains(&round.shape) {
            return Ok(round.all_fail(&too_few));
        }
        // A member may work although this machine cannot reach its admin endpoint, so a minority is asked too, but only once.
        let attempts = if answered.len() < quorum { answered.len() } else { answered.len().max(2) };
        let mut remaining =
            self.fetcher.fetch((&round.ids(), round.is_whole), &answered, needed, attempts).await?;
        if answered.len() < quorum && remaining.len() == round.groups.len() {
            self.unavailable.insert(round.shape);
            remaining.values_mut().for_each(|reasons| _ = reasons.insert(too_few.clone()));
        }
        Ok(remaining)
    }

    /// Like `copy` for a whole class. If a partition is unavailable, it saves the others.
    async fn salvage(&mut self, round: &Round<'c>) -> io::Result<Remaining> {
        let (start, mut remaining) = (self.fetcher.writer.kept, Remaining::new());
        if self.copy(round).await?.is_empty() {
            return Ok(remaining);
        }
        // Ask for only some partitions at a time, because a node that is asked for all of them would try the
        // barrier again.
        for half in round.ids().chunks(if round.has_several_member_sets() {
            1
        } else {
            round.groups.len().div_ceil(2)
        }) {
            let groups = half.iter().map(|group| (*group, round.groups[group])).collect();
            remaining.extend(
                self.copy(&Round {
                    shape: Shape::of(round.groups[&half[0]]),
                    groups,
                    is_whole: false,
                    ..*round
                })
                .await?,
            );
        }
        if !remaining.is_empty() {
            return Ok(remaining);
        }
        // Every partition was saved, but not at one barrier. The class would look complete, and could hold
        // half of a transaction, so discard it and try the barrier again.
        self.fetcher.writer.rewind(start)?;
        self.copy(round).await
    }

    /// Saves the merged states of all members of each group.
    async fn merge(&mut self, round: &Round<'c>) -> io::Result<Remaining> {
        let Saver { cluster, fetcher, gaps, .. } = self;
        let key = HashKey::derive(&ClusterId::parse(&cluster.manifest.cluster).unwrap_or_default().0);
        let mut merger =
            Merger { access: fetcher.access, key, progress: fetcher.progress, states: SortedMap::new() };
        let (ids, mut failures) = (round.ids(), Vec::new());
        for position in round.shape.members {
            let failed = match cluster.nodes.iter().find(|node| node.id == *position) {
                Some(node) => merger.add(node, &ids).await,
                None => ids.iter().map(|group| (*group, "it did not answer".to_owned())).collect(),
            };
            let node = cluster.locations.id_at(*position);
            failures.extend(failed.into_iter().map(|(group, why)| (group, node, why)));
        }
        let (states, mut remaining) = (merger.states, Remaining::new());
        for (group, node, why) in failures {
            match states.contains_key(&group) {
                true => gaps.add_unreached(&round.groups[&group].name, node, &why),
                false => _ = remaining.entry(group).or_default().insert(format!("node {node}: {why}")),
            }
        }
        for (group, store) in states {
            snapshot_of(store).try_for_each(|chunk| fetcher.writer.write(group, &chunk))?;
            fetcher.writer.keep(group)?;
        }
        Ok(remaining)
    }
}

/// The error for a group that cannot be saved. `is_last` says that no other group could be saved either.
fn incomplete(class: &ClassShape, group: GroupId, why: &str, is_last: bool) -> Failure {
    let (others, option) =
        if is_last { (" or any other", "") } else { ("", ", or pass --partial to save the other groups") };
    let message = format!(
        "cannot back up group {} (id {group}){others}: {why}. No file was written; check `quorate ctl status --group {group}`, and repeat \
         the command{option}",
        class.title(group)
    );
    failure(Kind::Unhealthy, message)
}

fn unwritable(error: io::Error) -> Failure {
    failure(Kind::Io, format!("cannot write the backup ({error}); check the path, its owner and free space"))
}
