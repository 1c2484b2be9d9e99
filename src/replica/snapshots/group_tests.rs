//! Tests a snapshot manager that serves several groups of one shard.
//!
//! A `Plane` is the test's handle on the manager: `store` and `replica` send it a request (`Keep`) in that
//! role, and `kept` and `next` wait for a result (`Kept`). `Keep::Group` selects the group of the following
//! requests.

use super::tests::{Plane, checksummed, id, names, plane_of_groups};
use super::*;
use crate::apply::group_tests::{directory, drop_class};
use quorate_core::base::JobId;
use quorate_core::wire::hop::Keep;
use quorate_runtime::io::scratch::Scratch;
use std::fs;
use std::path::Path;

fn of(group: u32, slot: u64) -> SnapshotId {
    SnapshotId { group: GroupId(group), ..id(slot) }
}

/// How many descriptors of this process refer to files in `directory`.
fn open_files(directory: &Path) -> usize {
    let directory = directory.canonicalize().unwrap();
    let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
    targets.filter(|target| target.parent() == Some(&directory)).count()
}

impl Plane {
    /// Writes the snapshots interleaved, and waits until all are durable.
    fn snapshots(&mut self, ids: &[SnapshotId]) {
        let content = |id: &SnapshotId| Bytes::from(checksummed(100, u64::from(id.group.0) * id.slot.0));
        let steps: [&dyn Fn(&SnapshotId) -> Keep; 3] =
            [&|id| Keep::Begin(*id), &|id| Keep::Chunk(content(id).slice(..50)), &|id| {
                Keep::Chunk(content(id).slice(50..))
            }];
        for (step, id) in steps.iter().flat_map(|step| ids.iter().map(move |id| (step, id))) {
            self.store(Keep::Group(id.group));
            self.store(step(id));
        }
        for id in ids {
            self.store(Keep::Group(id.group));
            self.store(Keep::End);
            assert_eq!(self.kept(), Kept::Snapshotted { id: *id, bytes: 132 });
            assert_eq!(self.fetch_of(id.group, None).as_ref(), Some(&content(id)));
        }
    }
    /// Reads the beginning of a group's snapshot: the one of `slot`, or else the newest.
    fn fetch_of(&mut self, group: GroupId, slot: Option<Slot>) -> Option<Bytes> {
        self.replica(Keep::Fetch { job: JobId(1), group, slot, offset: 0, bytes: 1000 });
        let Kept::Fetched { chunk, .. } = self.kept() else { panic!("a chunk was requested") };
        chunk.map(|(.., body)| body.bytes().clone())
    }
    /// Sends a part of a snapshot as a leader would.
    fn send(&mut self, id: SnapshotId, content: &[u8], part: std::ops::Range<usize>) {
        let (offset, total) = (part.start as u64, content.len() as u64);
        self.replica(Keep::PeerChunk { id, offset, total, body: Body::new(content[part].to_vec().into()) });
    }
}

#[test]
fn interleaved_snapshots_follow_the_settings_of_their_group_and_are_deleted_with_it() {
    let (scratch, groups) = (Scratch::new("keeper-groups"), directory(&[("a", "raft", 1), ("b", "pbft", 1)]));
    let mut plane = plane_of_groups(scratch.path(), groups.clone(), 0);
    plane.snapshots(&[of(3, 5), of(2, 5)]);
    plane.snapshots(&[of(2, 9), of(3, 9)]);
    assert_eq!(names(scratch.path()), ["snapshot-2-9.qs", "snapshot-3-5.qs", "snapshot-3-9.qs"]);
    assert_eq!(
        plane.fetch_of(GroupId(2), Some(Slot(5))),
        Some(checksummed(100, 10).into()),
        "a follower was reading it"
    );

    let proof = Keep::Proof { accused: NodeId(4), kind: "two-proposals", proof: Body::new("proof".into()) };
    [Keep::Group(GroupId(3)), proof].into_iter().for_each(|keep| plane.replica(keep));
    [Keep::Group(GroupId(3)), Keep::Begin(of(3, 12))].into_iter().for_each(|keep| plane.store(keep));
    plane.send(of(3, 20), &[0; 10], 0..5);
    drop_class(&groups, "b");
    plane.replica(Keep::Drop(GroupId(3)));
    plane.store(Keep::End);
    assert_eq!(plane.fetch_of(GroupId(3), None), None);
    plane.snapshots(&[of(2, 10)]);
    assert_eq!(names(scratch.path()), ["group-3", "snapshot-2-10.qs"]);
    let path = scratch.path().join("group-3/node-4-two-proposals.proof");
    assert_eq!(
        proofs::survey_all(scratch.path()).unwrap(),
        [(GroupId(3), vec![(path, "proof".into())])].into()
    );
    plane.stop();
}

#[test]
fn idle_groups_and_stalled_transfers_keep_few_files_open() {
    const GROUPS: std::ops::Range<u32> = 2..42;
    let scratch = Scratch::new("keeper-descriptors");
    let mut plane = plane_of_groups(scratch.path(), directory(&[("a", "raft", 40)]), 0);
    GROUPS.for_each(|group| plane.snapshots(&[of(group, 1)]));
    assert_eq!(open_files(scratch.path()), 0);

    let content = |group: u32| checksummed(1000, group.into());
    GROUPS.for_each(|group| plane.send(of(group, 7), &content(group), 0..500));
    for group in GROUPS {
        plane.replica(Keep::Fetch {
            job: JobId(1),
            group: GroupId(group),
            slot: Some(Slot(99)),
            offset: 0,
            bytes: 1,
        });
        while !matches!(plane.kept(), Kept::Fetched { .. }) {}
    }
    assert!(open_files(scratch.path()) <= 9, "{}", open_files(scratch.path()));

    GROUPS.for_each(|group| plane.send(of(group, 7), &content(group), 500..1032));
    let installed =
        std::iter::repeat_with(|| plane.next()).filter(|kept| matches!(kept, Kept::Installed { .. }));
    assert_eq!(installed.take(GROUPS.len()).count(), GROUPS.len());
    let loaded = plane.loaded_by_group();
    assert_eq!(loaded, GROUPS.map(|group| (GroupId(group), content(group))).collect());
    plane.stop();
}

#[test]
fn a_flood_of_requests_in_one_group_does_not_delay_another() {
    let scratch = Scratch::new("keeper-flood");
    let mut plane = plane_of_groups(scratch.path(), directory(&[("a", "pbft", 2)]), 10 << 20);
    plane.snapshots(&[of(2, 1), of(3, 1)]);
    let fetch =
        |group| Keep::Fetch { job: JobId(1), group: GroupId(group), slot: None, offset: 0, bytes: 1 << 20 };
    (0..inbox::QUEUED_MAX).for_each(|_| plane.replica(fetch(2)));
    plane.replica(fetch(3));
    let is_other = |kept: Kept| matches!(kept, Kept::Fetched { group: GroupId(3), chunk: Some(_), .. });
    let position = std::iter::repeat_with(|| plane.kept()).position(is_other);
    assert!(position < Some(10), "{position:?}");
    plane.stop();
}
