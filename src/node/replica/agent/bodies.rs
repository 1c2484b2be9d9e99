//! Reads the body of a log record for a peer that has lost it (`snapshots::restore`). A suspended replica does that too.

use super::ReplicaAgent;
use bytes::{Buf, Bytes};
use quorate_core::base::{Body, Digest, GroupId, JobId, NodeId, Slot, SortedMap};
use quorate_core::protocol::Lead;
use quorate_core::wire::compare::VALUES_RESPONSE;
use quorate_core::wire::hop::{LogFetch, Stored};

/// Marks the reads of the log that no core has asked for.
const JOB: u64 = 1 << 63;
const READS_MAX: usize = 16;

struct Request {
    group: GroupId,
    from: NodeId,
    number: u64,
    digest: Digest,
    offset: usize,
}

#[derive(Default)]
pub(super) struct BodyRequests {
    count: u64,
    open: SortedMap<u64, Request>,
}

impl<E: Lead + Send> ReplicaAgent<E> {
    /// A request that is malformed or one too many gets no response.
    pub(super) fn read_body(&mut self, group: GroupId, from: NodeId, mut message: Bytes) -> Option<()> {
        let [number, slot, offset] = [(); 3].map(|()| message.try_get_u64_le().ok());
        let (digest, slot) = (Digest(*message.first_chunk()?), Slot(slot?));
        let request = Request { group, from, number: number?, digest, offset: offset? as usize };
        // A log that is not durable would wait for that slot.
        if self.heard.is_volatile && self.shard.seat(group)?.engine.last() < slot {
            self.send_body(&request, &[]);
        } else if self.bodies.open.len() < READS_MAX {
            self.bodies.count += 1;
            let job = JobId(JOB | self.bodies.count);
            self.bodies.open.insert(job.0, request);
            self.effects.fetches.push(LogFetch { job, group, from: slot, count: 1, bytes: 0 });
        }
        Some(())
    }

    /// Returns false if a core has asked for these records.
    #[inline]
    pub(super) fn take_body(&mut self, job: JobId, records: &[Stored]) -> bool {
        self.bodies.open.remove(&job.0).inspect(|request| self.send_body(request, records)).is_some()
    }

    fn send_body(&mut self, request: &Request, records: &[Stored]) {
        let body = records.first().map(|record| &record.body).filter(|body| body.digest() == request.digest);
        let rest = body.and_then(|body| body.bytes().get(request.offset..)).unwrap_or_default();
        let most = self.hosting.as_ref().map_or(0, |it| it.directory.config().raft.snapshot_piece_bytes);
        let response =
            [&[VALUES_RESPONSE][..], &request.number.to_le_bytes(), &rest[..rest.len().min(most)]].concat();
        self.relay_out(request.group, [request.from].into_iter().collect(), &Body::new(response.into()));
    }
}
