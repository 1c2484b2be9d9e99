//! Fetches the bodies of damaged log records from peers, and serves them to peers. A replica that is itself
//! suspended for damage serves them too.
//!
//! A body is identified only by its digest, so it may come from another slot, from the log of another
//! protocol, or from a record that its log no longer needs. The requests begin with their kind:
//!
//! ```text
//!  7 · request u64 · digest 32...             finds bodies; the response has a byte for each, which is 1 if it was found
//! 10 · request u64 · offset u64 · digest 32   a chunk of a body that was found
//! ```

use super::Core;
use crate::sync::env;
use bytes::{Buf, Bytes};
use quorate_core::base::{Digest, GroupId, NodeId, SortedSet};
use quorate_runtime::log::record::Keys;
use quorate_runtime::log::{self, BodyPlace, Identity, MissingBody};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(super) const FIND_REQUEST: u8 = 7;
pub(super) const BODY_REQUEST: u8 = 10;
const DIGESTS_MAX: usize = 1024;
/// The number of bodies that are fetched concurrently.
const WINDOW: usize = 4;
const SEARCHES_MAX: usize = 16;
/// A search reads the whole *mirror*, the second copy of the log without the bodies of its entries. So a
/// request that is repeated within this time gets the same response.
const SEARCH_LIFETIME: Duration = Duration::from_secs(5);

/// The result of one `FIND_REQUEST`: where the bodies are in the local log.
pub(super) struct Search {
    /// The group, and the digest of the request.
    of: (GroupId, Digest),
    ended: Instant,
    places: Vec<(Digest, BodyPlace)>,
}

/// The newest searches, oldest first.
pub(super) type Searches = RefCell<VecDeque<Search>>;

impl Core {
    /// Fetches the missing bodies, and returns whether it got all. It begins with the last ones, and stops
    /// when no peer has one.
    pub(super) async fn fetch_bodies(
        &self,
        group: GroupId,
        bodies: &mut Vec<MissingBody>,
    ) -> Result<bool, String> {
        while !bodies.is_empty() {
            let count = DIGESTS_MAX.min(self.chunk_bytes() / size_of::<Digest>()).max(1);
            let (mut wanted, mut outcome) = (bodies.split_off(bodies.len().saturating_sub(count)), Ok(()));
            for peer in self.peers_of(group) {
                if !wanted.is_empty() && outcome.is_ok() {
                    outcome = self.fetch_from(group, peer, &mut wanted).await;
                }
            }
            if !wanted.is_empty() {
                bodies.append(&mut wanted);
                return outcome
                    .map(|()| false)
                    .map_err(|error| format!("the log cannot be written: {error}"));
            }
        }
        Ok(true)
    }

    /// Fetches bodies from one peer, and removes those that it has restored from `wanted`.
    async fn fetch_from(
        &self,
        group: GroupId,
        peer: NodeId,
        wanted: &mut Vec<MissingBody>,
    ) -> std::io::Result<()> {
        let digests = Vec::from_iter(wanted.iter().flat_map(|it| it.digest.0));
        let flags = self.request(group, peer, FIND_REQUEST, &digests).await.unwrap_or_default();
        let found = Vec::from_iter((0..wanted.len()).rev().filter(|at| flags.get(*at) == Some(&1)));
        for positions in found.chunks(WINDOW) {
            let fetched =
                env::join_all(positions.iter().map(|at| self.fetch_body(group, peer, &wanted[*at]))).await;
            if fetched.contains(&None) {
                // The peer is silent, and every further request would take a timeout.
                return Ok(());
            }
            for (at, body) in positions.iter().zip(fetched.into_iter().flatten()) {
                let missing = wanted[*at].clone();
                let put_back = move || (Digest::of(&body) == missing.digest).then(|| missing.put_back(&body));
                if env::unblock(put_back).await.transpose()?.is_some() {
                    wanted.remove(*at);
                    self.count_repairs(1);
                }
            }
        }
        Ok(())
    }

    /// Returns as much of the body as the peer sends, or `None` if a request times out.
    async fn fetch_body(&self, group: GroupId, peer: NodeId, missing: &MissingBody) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        while body.len() < missing.len as usize {
            let request = [&(body.len() as u64).to_le_bytes()[..], &missing.digest.0].concat();
            match self.request(group, peer, BODY_REQUEST, &request).await? {
                chunk if chunk.is_empty() => break,
                chunk => body.extend_from_slice(&chunk),
            }
        }
        Some(body)
    }

    /// The response to `FIND_REQUEST`.
    pub(super) async fn find_bodies(&self, group: GroupId, request: Bytes) -> Option<Vec<u8>> {
        let digests = Vec::from_iter(request.as_chunks().0.iter().take(DIGESTS_MAX).map(|it| Digest(*it)));
        let (of, config) = ((group, Digest::of(&request)), self.directory.as_ref()?.config());
        let is_recent = |it: &Search| it.of == of && env::since(it.ended) < SEARCH_LIFETIME;
        if !self.searches.borrow().iter().any(is_recent) {
            let identity = Identity { cluster: config.cluster.id.0, node: config.node.id };
            let (shard, wanted) = (self.shard.into(), SortedSet::from_iter(digests.iter().copied()));
            let (directory, keys) = (log::directory(&config.node.dir, shard), Keys::derive(&identity, shard));
            let find = move || Ok(BodyPlace::find((&directory, &keys), group, &wanted));
            let places = env::unblock_apart(find).await.ok()?;
            let mut searches = self.searches.borrow_mut();
            searches.retain(|it| it.of != of);
            if searches.len() == SEARCHES_MAX {
                searches.pop_front();
            }
            searches.push_back(Search { of, ended: env::now(), places });
        }
        let searches = self.searches.borrow();
        let found =
            SortedSet::from_iter(searches.iter().find(|it| it.of == of)?.places.iter().map(|it| it.0));
        Some(digests.iter().map(|digest| found.contains(digest).into()).collect())
    }

    /// The response to `BODY_REQUEST`.
    pub(super) async fn read_body(&self, group: GroupId, mut request: Bytes) -> Option<Vec<u8>> {
        let (offset, digest) = (request.try_get_u64_le().ok()?, Digest(*request.first_chunk()?));
        let of_search = |it: &Search| {
            let places = it.places.iter().filter(|(own, _)| (it.of.0, *own) == (group, digest));
            Some(Vec::from_iter(places.map(|(_, place)| place.clone()))).filter(|all| !all.is_empty())
        };
        let places = self.searches.borrow().iter().rev().find_map(of_search).unwrap_or_default();
        let read = move || Ok(places.iter().find_map(|place| place.read(digest)));
        let body = env::unblock_apart(read).await.ok()?.unwrap_or_default();
        self.read_pace.spend(body.len()).await;
        let rest = body.get(offset as usize..).unwrap_or_default();
        Some(rest[..rest.len().min(self.chunk_bytes())].to_vec())
    }
}
