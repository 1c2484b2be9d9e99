//! Asks the members of groups to sign what this node is about to ship.

use super::super::shipping::Shipping;
use super::signer::{ARM_PATH, RUNNING_MAX, SIGN_PATH, Verdicts, send};
use super::{CLAIMS_MAX, Certificate, Claim, Sheet, Signers, Tally, indexes};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_lite::future;
use quorate_core::base::{Digest, NodeId, NodeSet, SortedMap};
use quorate_replica::sync::bell::Bell;
use quorate_replica::sync::env;
use quorate_runtime::io::driver::Doorbell;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

const REPLY_WITHIN: Duration = Duration::from_millis(1500);

/// What the members have said of a claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum Outcome {
    Certified,
    /// Too few have answered, or some are behind.
    Open,
    /// A quorum has answered, and too few can sign. They have the group's entries after this slot.
    Refused(u64),
}

/// Sends each node its request, and passes the replies to `take` until that returns true.
async fn ask(
    shipping: &Shipping,
    path: &str,
    requests: impl Iterator<Item = (NodeId, Vec<u8>)>,
    take: impl FnMut(NodeId, Verdicts) -> bool,
) {
    let (calls, take, enough) =
        (&shipping.access.directory.detection().calls, RefCell::new(take), Bell::new());
    let call = async |(node, body): (NodeId, Vec<u8>)| {
        let reply = calls.post(node, path, &body, |message| send(shipping, node, message)).await;
        let verdicts = reply.and_then(|reply| serde_json::from_str(&reply.body).ok());
        if verdicts.is_some_and(|it| take.borrow_mut()(node, it)) {
            enough.ring();
        }
    };
    let all = async { drop(env::join_all(requests.map(&call)).await) };
    env::timeout(REPLY_WITHIN, future::or(all, async { _ = enough.rung().await })).await;
}

/// Makes the other members wait for a marker. Returns whether a quorum does.
pub(in super::super) async fn arm(
    shipping: &Shipping,
    signers: &Signers,
    group: u32,
    marker: Digest,
) -> bool {
    let mut armed = NodeSet::from_iter([shipping.access.directory.config().node.id]);
    let body = serde_json::to_vec(&(group, marker.0)).expect("plain data");
    let others = signers.nodes().without(armed);
    ask(shipping, ARM_PATH, others.iter().map(|node| (node, body.clone())), |node, _| {
        armed.insert(node);
        signers.is_quorum(armed)
    })
    .await;
    signers.is_quorum(armed)
}

/// Begins a sheet with this node's signature.
async fn own_sheet(shipping: &Shipping, claims: Vec<Claim>) -> Tally {
    let (directory, all) = (&shipping.access.directory, u64::MAX >> (CLAIMS_MAX - claims.len()));
    let signatures = shipping.keys.sign(directory, &claims, all).await;
    let mut tally = Tally::new(directory.config().cluster.id, Sheet { claims, vouchers: Vec::new() });
    tally.add(directory.config().node.id, all, signatures);
    tally
}

async fn collect_sheet(shipping: &Shipping, claims: &[(Claim, Arc<Signers>)]) -> (Sheet, Vec<Outcome>) {
    let me = NodeSet::from_iter([shipping.access.directory.config().node.id]);
    let mut tally = own_sheet(shipping, claims.iter().map(|(claim, _)| claim.clone()).collect()).await;
    // The indexes of the claims that each node is asked about.
    let mut asked = SortedMap::<NodeId, Vec<usize>>::new();
    for (at, (_, signers)) in claims.iter().enumerate() {
        signers.nodes().without(me).iter().for_each(|node| asked.entry(node).or_default().push(at));
    }
    let requests = asked.iter().map(|(node, some)| {
        let some = Vec::from_iter(some.iter().map(|at| &claims[*at].0));
        (*node, serde_json::to_vec(&some).expect("plain data"))
    });
    let mut answers = vec![(me, None); claims.len()];
    ask(shipping, SIGN_PATH, requests, |node, Verdicts { signed, signatures, refused }| {
        let own = |at: usize| asked[&node].get(at).copied();
        let signed = indexes(signed).filter_map(own).fold(0, |bits, at| bits | 1 << at);
        tally.add(node, signed, signatures);
        indexes(signed).for_each(|at| _ = answers[at].0.insert(node));
        for (at, slot) in refused.into_iter().filter_map(|(at, slot)| Some((own(at)?, slot))) {
            answers[at].0.insert(node);
            answers[at].1 = answers[at].1.max(Some(slot));
        }
        claims.iter().enumerate().all(|(at, (_, signers))| tally.is_certified(at, signers))
    })
    .await;
    let outcome = |(at, (_, signers)): (usize, &(Claim, Arc<Signers>))| match answers[at] {
        _ if tally.is_certified(at, signers) => Outcome::Certified,
        (nodes, Some(slot)) if signers.is_quorum(nodes) => Outcome::Refused(slot),
        _ => Outcome::Open,
    };
    let outcomes = claims.iter().enumerate().map(outcome).collect();
    (tally.sheet, outcomes)
}

impl Certificate {
    fn with<'a>(sheets: Vec<Sheet>, signers: impl Iterator<Item = &'a Signers>) -> Certificate {
        let catalogs = SortedMap::from_iter(signers.map(|it| ((it.catalog.version, it.epoch), &it.catalog)));
        let encoded =
            catalogs.into_iter().map(|((_, epoch), it)| (epoch, BASE64_STANDARD.encode(it.encode())));
        Certificate { catalogs: encoded.collect(), sheets }
    }

    /// Has only this node's signature.
    pub(in super::super) async fn own(shipping: &Shipping, claim: Claim, signers: &Signers) -> Certificate {
        Certificate::with(vec![own_sheet(shipping, vec![claim]).await.sheet], [signers].into_iter())
    }

    /// Returns an outcome for each claim.
    pub(in super::super) async fn collect(
        shipping: &Shipping,
        claims: &[(Claim, Arc<Signers>)],
    ) -> (Certificate, Vec<Outcome>) {
        let (mut sheets, mut outcomes) = (Vec::new(), Vec::new());
        for some in claims.chunks(CLAIMS_MAX * RUNNING_MAX) {
            for (sheet, more) in
                env::join_all(some.chunks(CLAIMS_MAX).map(|it| collect_sheet(shipping, it))).await
            {
                sheets.push(sheet);
                outcomes.extend(more);
            }
        }
        (Certificate::with(sheets, claims.iter().map(|(_, signers)| &**signers)), outcomes)
    }
}
