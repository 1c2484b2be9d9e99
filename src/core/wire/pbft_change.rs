//! The two signed messages of a PBFT view change, as values and as the bytes that are signed (TOCS 2002, 4.4
//! and 4.5). A value is *accepted* where the paper says pre-prepared.
//!
//! Their lists are too long for fixed-size headers, so each message is one body, little endian, with exactly
//! one encoding:
//!
//! ```text
//! change    view u64 · node u8 · stable u64 · checkpoints u32 · prepared u32 · accepted u32
//!           checkpoint: slot u64 · digest 32                           (ascending by slot)
//!           prepared:   slot u64 · digest 32 · view u64 · status u8    (ascending by slot; status 2 adds a view u64)
//!           accepted:   slot u64 · digest 32 · view u64                (ascending by slot, then digest; only values not in P)
//!           signature 64
//! new view  view u64 · changes u32 · (length u32 · change)... · signature 64
//! ```
//!
//! In a post-quantum cluster, a cosignature follows each signature.

use super::pbft::Vote;
use crate::base::{Arrange, Body, Digest, GroupId, NodeId, Slot, View};
use crate::crypto::{Cosignature, Signature};
use bytes::{BufMut, Bytes};

/// An element of the paper's set P: a value that prepared at the sender, with the latest view in which it
/// did.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Prepared {
    /// The slot and the value's digest.
    pub vote: Vote,
    /// The latest view in which the slot prepared.
    pub view: View,
}

/// An element of the paper's set Q: a value that the sender accepted at a slot, with the latest view in which
/// it did.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Accepted {
    /// The slot and the value's digest.
    pub vote: Vote,
    /// The latest view in which the value was accepted.
    pub view: View,
}

/// A view-change message: the sender has left its view for `view`, and reports the values that may have been
/// decided.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The view that the sender wants to enter.
    pub view: View,
    /// The replica that sent and signed the view-change.
    pub node: NodeId,
    /// The sender's newest stable checkpoint (h).
    pub stable: Slot,
    /// The checkpoints that the sender has computed from its own state, including the stable one (C).
    pub checkpoints: Vec<Vote>,
    /// The values that prepared above `stable` (P).
    pub prepared: Vec<Prepared>,
    /// The values that were accepted above `stable` (Q).
    pub accepted: Vec<Accepted>,
    /// The sender's signature over [`Change::signed`].
    pub signature: Signature,
    /// The ML-DSA signature of the same digest, in a post-quantum cluster.
    pub cosignature: Cosignature,
}

/// A new-view message: the view-changes from which every replica computes the values that the view begins
/// with. The primary's own result is left out, because a replica that trusted it instead of computing it
/// would be unsafe.
#[derive(Clone, Debug, PartialEq)]
pub struct NewView {
    /// The view that begins.
    pub view: View,
    /// The view-changes, at most one per sender.
    pub changes: Vec<Change>,
    /// The primary's signature over `NewView::signed`.
    pub signature: Signature,
    /// The ML-DSA signature of the same digest, in a post-quantum cluster.
    pub cosignature: Cosignature,
}

/// A signed summary of a new-view, with a digest in place of its view-changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Begun {
    /// The view that begins.
    pub view: View,
    /// The digest of the view number and the view-changes.
    pub digest: Digest,
    /// The primary's signature over `Begun::signed`.
    pub signature: Signature,
}

impl Begun {
    /// Returns the digest that the primary signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let mut content = self.view.0.to_le_bytes().to_vec();
        content.put_slice(&self.digest.0);
        signed("quorate v1 pbft new-view", group, &content)
    }
}

/// Reads little-endian values from the start of a slice.
struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        super::members::array(&mut self.0)
    }
    fn number(&mut self) -> Option<u64> {
        self.bytes().map(u64::from_le_bytes)
    }
    /// Reads a count, and checks that as many items of `size` bytes remain.
    fn count(&mut self, size: usize) -> Option<usize> {
        let count = u32::from_le_bytes(self.bytes()?) as usize;
        (count.checked_mul(size)? <= self.0.len()).then_some(count)
    }
    fn vote(&mut self) -> Option<Vote> {
        Some(Vote { slot: Slot(self.number()?), digest: Digest(self.bytes()?) })
    }
    /// Reads a vote and the view in which it was prepared or accepted.
    fn vote_with_view(&mut self) -> Option<(Vote, View)> {
        Some((self.vote()?, View(self.number()?)))
    }
}

pub(super) fn put_vote(out: &mut Vec<u8>, vote: &Vote) {
    out.put_u64_le(vote.slot.0);
    out.put_slice(&vote.digest.0);
}

/// Finds a value in P or Q. It tries the index `likely` first, because a value nearly always has the same
/// index in both lists.
fn find<'a, T>(list: &'a [T], likely: usize, vote: &Vote, of: impl Fn(&T) -> Vote) -> Option<&'a T> {
    let there = list.get(likely).filter(|there| of(there) == *vote);
    there.or_else(|| list.get(list.binary_search_by_key(vote, of).ok()?))
}

/// The bytes of a slot and a digest.
const VOTE: usize = 40;
/// The bytes of a slot, a digest and a view.
const VOTE_WITH_VIEW: usize = 48;
const SIGNATURE: usize = 64;
/// The size of a view-change whose lists are empty.
const CHANGE_MIN: usize = 8 + 1 + 8 + 3 * 4 + SIGNATURE;
/// The status byte after a prepared value says whether the value is also in Q: not at all (which only a
/// Byzantine replica claims), with the same view, or with another view, which follows. A typical element of Q
/// thus takes one or nine bytes instead of a full row.
const NOT_ACCEPTED: u8 = 0;
const ACCEPTED_IN_SAME_VIEW: u8 = 1;
const ACCEPTED_IN_OTHER_VIEW: u8 = 2;

impl Change {
    /// Returns the maximum size of a view-change with this many checkpoints, prepared values, and other
    /// accepted values.
    pub const fn bytes_max(checkpoints: usize, prepared: usize, others: usize) -> usize {
        CHANGE_MIN + VOTE * checkpoints + (VOTE_WITH_VIEW + 1 + 8) * prepared + VOTE_WITH_VIEW * others
    }
    /// Returns the size of the encoding without the cosignature.
    pub fn bytes(&self) -> usize {
        let of_prepared = |(at, p): (usize, &Prepared)| {
            let is_later = self.accepted_as(at, &p.vote).is_some_and(|view| view != p.view);
            VOTE_WITH_VIEW + 1 + if is_later { 8 } else { 0 }
        };
        let prepared: usize = self.prepared.iter().enumerate().map(of_prepared).sum();
        CHANGE_MIN + VOTE * self.checkpoints.len() + prepared + VOTE_WITH_VIEW * self.others().count()
    }
    /// Returns the latest view in which `vote`, the value at index `at` of P, was accepted.
    fn accepted_as(&self, at: usize, vote: &Vote) -> Option<View> {
        find(&self.accepted, at, vote, |accepted| accepted.vote).map(|accepted| accepted.view)
    }
    /// Returns the elements of Q whose values are not in P.
    fn others(&self) -> impl Iterator<Item = &Accepted> {
        let is_other =
            |(at, q): &(usize, &Accepted)| find(&self.prepared, *at, &q.vote, |p| p.vote).is_none();
        self.accepted.iter().enumerate().filter(is_other).map(|(_, accepted)| accepted)
    }
    /// Returns the element of P for a slot.
    pub fn prepared_at(&self, slot: Slot) -> Option<&Prepared> {
        let at = self.prepared.binary_search_by_key(&slot, |prepared| prepared.vote.slot).ok()?;
        Some(&self.prepared[at])
    }
    /// Returns the elements of Q for a slot.
    pub fn accepted_at(&self, slot: Slot) -> &[Accepted] {
        let from = self.accepted.partition_point(|accepted| accepted.vote.slot < slot);
        let count = self.accepted[from..].partition_point(|accepted| accepted.vote.slot == slot);
        &self.accepted[from..from + count]
    }
    /// Drops values that later views have superseded, until the message is at most `most` bytes long.
    ///
    /// It first drops accepted values, from the oldest views on. If that is not enough, it drops everything
    /// except each slot's last accepted value. That value always stays: if all replicas have accepted it, it
    /// may have been decided on the fast path.
    pub fn shorten(&mut self, most: usize) {
        let surplus = self.bytes().saturating_sub(most).div_ceil(VOTE_WITH_VIEW);
        if surplus == 0 {
            return;
        }
        let of_slot = self.accepted.chunk_by(|a, b| a.vote.slot == b.vote.slot);
        let last: Vec<Accepted> =
            of_slot.filter_map(|all| all.iter().max_by_key(|a| a.view)).copied().collect();
        let is_last = |vote: &Vote| last.binary_search_by_key(vote, |accepted| accepted.vote).is_ok();
        let mut others: Vec<Accepted> =
            self.others().filter(|other| !is_last(&other.vote)).copied().collect();
        others.arrange_by_key(|accepted| (accepted.view, accepted.vote));
        others.truncate(surplus);
        others.arrange();
        self.accepted.retain(|accepted| others.binary_search(accepted).is_err());
        if most < self.bytes() {
            self.prepared.retain(|prepared| is_last(&prepared.vote));
            self.accepted = last;
        }
    }
    /// Encodes the message without its signatures.
    fn content(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes());
        out.put_u64_le(self.view.0);
        out.put_u8(self.node.0);
        out.put_u64_le(self.stable.0);
        out.put_u32_le(self.checkpoints.len() as u32);
        out.put_u32_le(self.prepared.len() as u32);
        out.put_u32_le(self.others().count() as u32);
        self.checkpoints.iter().for_each(|vote| put_vote(&mut out, vote));
        for (at, Prepared { vote, view }) in self.prepared.iter().enumerate() {
            put_vote(&mut out, vote);
            out.put_u64_le(view.0);
            match self.accepted_as(at, vote) {
                None => out.put_u8(NOT_ACCEPTED),
                Some(accepted) if accepted == *view => out.put_u8(ACCEPTED_IN_SAME_VIEW),
                Some(accepted) => {
                    out.put_u8(ACCEPTED_IN_OTHER_VIEW);
                    out.put_u64_le(accepted.0);
                }
            }
        }
        for Accepted { vote, view } in self.others() {
            put_vote(&mut out, vote);
            out.put_u64_le(view.0);
        }
        out
    }
    /// Returns the digest that the sender signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        signed("quorate v1 pbft view-change", group, &self.content())
    }
    /// Encodes the message, including its signature.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.content();
        out.put_slice(&self.signature.0);
        out.put_slice(self.cosignature.bytes());
        out
    }
    /// Decodes a view-change. Returns `None` unless `encode` could have produced exactly these bytes.
    pub fn decode(bytes: &[u8]) -> Option<Change> {
        let mut at = Cursor(bytes);
        let (view, node, stable) = (View(at.number()?), NodeId(at.bytes::<1>()?[0]), Slot(at.number()?));
        let counts = [at.count(VOTE)?, at.count(VOTE_WITH_VIEW)?, at.count(VOTE_WITH_VIEW)?];
        let checkpoints = (0..counts[0]).map(|_| at.vote()).collect::<Option<Vec<_>>>()?;
        let (mut prepared, mut accepted) = (Vec::with_capacity(counts[1]), Vec::with_capacity(counts[1]));
        for _ in 0..counts[1] {
            let (vote, view) = at.vote_with_view()?;
            prepared.push(Prepared { vote, view });
            match at.bytes::<1>()? {
                [NOT_ACCEPTED] => (),
                [ACCEPTED_IN_SAME_VIEW] => accepted.push(Accepted { vote, view }),
                [ACCEPTED_IN_OTHER_VIEW] => {
                    let later = View(at.number()?);
                    if later == view {
                        return None;
                    }
                    accepted.push(Accepted { vote, view: later });
                }
                _ => return None,
            }
        }
        let mut others = Vec::with_capacity(counts[2]);
        for _ in 0..counts[2] {
            let (vote, view) = at.vote_with_view()?;
            others.push(Accepted { vote, view });
        }
        let (signature, cosignature) = (Signature(at.bytes()?), Cosignature::from_bytes(at.0)?);
        let is_ascending = checkpoints.is_sorted_by(|a, b| a.slot < b.slot)
            && prepared.is_sorted_by(|a, b| a.vote.slot < b.vote.slot)
            && others.is_sorted_by(|a, b| a.vote < b.vote);
        let is_prepared = |vote: &Vote| prepared.binary_search_by_key(vote, |prepared| prepared.vote).is_ok();
        if !is_ascending || others.iter().any(|other| is_prepared(&other.vote)) {
            return None;
        }
        accepted.extend(others);
        accepted.arrange();
        Some(Change { view, node, stable, checkpoints, prepared, accepted, signature, cosignature })
    }
    /// Encodes the view-change as the body of a message or record.
    pub fn body(&self) -> Body {
        Body::new(Bytes::from(self.encode()))
    }
}

impl NewView {
    /// Returns the size of a new-view whose view-changes have these sizes.
    pub fn bytes_of(changes: impl IntoIterator<Item = usize>) -> usize {
        8 + 4 + SIGNATURE + changes.into_iter().map(|bytes| 4 + bytes).sum::<usize>()
    }
    /// Encodes the message without its signatures.
    fn content(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.view.0);
        out.put_u32_le(self.changes.len() as u32);
        for change in &self.changes {
            let bytes = change.encode();
            out.put_u32_le(bytes.len() as u32);
            out.put_slice(&bytes);
        }
        out
    }
    /// Returns the summary that represents the new-view in a proof of misbehaviour, since its view-changes
    /// may be long.
    pub fn begun(&self) -> Begun {
        Begun { view: self.view, digest: Digest::of(&self.content()), signature: self.signature }
    }
    /// Returns the digest that the primary signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        self.begun().signed(group)
    }
    /// Encodes the message, including its signature.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.content();
        out.put_slice(&self.signature.0);
        out.put_slice(self.cosignature.bytes());
        out
    }
    /// Decodes a new-view. Returns `None` unless `encode` could have produced exactly these bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<NewView> {
        let mut at = Cursor(bytes);
        let view = View(at.number()?);
        let count = at.count(CHANGE_MIN)?;
        let mut changes = Vec::with_capacity(count);
        for _ in 0..count {
            let length = at.count(1)?;
            let (change, rest) = at.0.split_at(length);
            changes.push(Change::decode(change)?);
            at.0 = rest;
        }
        let (signature, cosignature) = (Signature(at.bytes()?), Cosignature::from_bytes(at.0)?);
        let whole = changes.is_sorted_by(|a, b| a.node < b.node);
        whole.then_some(NewView { view, changes, signature, cosignature })
    }
}

fn signed(context: &str, group: GroupId, content: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    hasher.update(&group.0.to_le_bytes());
    hasher.update(content);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(node: u8) -> Change {
        let vote = |slot: u64| Vote { slot: Slot(slot), digest: Digest([slot as u8; 32]) };
        Change {
            view: View(3),
            node: NodeId(node),
            stable: Slot(4),
            checkpoints: vec![vote(4), vote(8)],
            prepared: vec![9, 10, 12]
                .into_iter()
                .map(|slot| Prepared { vote: vote(slot), view: View(2) })
                .collect(),
            accepted: vec![
                Accepted { vote: vote(9), view: View(2) },
                Accepted { vote: vote(10), view: View(1) },
                Accepted { vote: vote(11), view: View(1) },
            ],
            signature: Signature([node; 64]),
            cosignature: Default::default(),
        }
    }

    #[test]
    fn every_changed_byte_and_every_truncation_is_noticed() {
        let view = NewView {
            view: View(3),
            changes: vec![change(1), change(2)],
            signature: Signature([9; 64]),
            cosignature: Default::default(),
        };
        let bytes = view.encode();
        assert_eq!(NewView::decode(&bytes), Some(view));
        assert!((0..bytes.len()).all(|end| NewView::decode(&bytes[..end]).is_none()));
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            assert!(NewView::decode(&bad).is_none_or(|read| read.encode() == bad), "byte {at}");
        }
    }

    #[test]
    fn lists_out_of_order_and_lengths_beyond_the_bytes_are_refused() {
        let mut bad = change(1);
        bad.accepted.push(Accepted { vote: change(1).checkpoints[1], view: View(1) });
        assert_eq!(Change::decode(&bad.encode()), None);
        let mut twice = change(1);
        twice.prepared.push(twice.prepared[0]);
        assert_eq!(Change::decode(&twice.encode()), None, "two claims for one slot");
        let mut bytes = change(1).encode();
        bytes[17..21].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(Change::decode(&bytes), None);
    }

    #[test]
    fn shortening_keeps_the_last_accepted_value_of_each_slot() {
        let vote = |slot: u64, value: u8| Vote { slot: Slot(slot), digest: Digest([value; 32]) };
        let accepted = |slot, value, view| Accepted { vote: vote(slot, value), view: View(view) };
        let prepared = |slot, value, view| Prepared { vote: vote(slot, value), view: View(view) };
        let whole = Change {
            prepared: vec![prepared(9, 1, 1), prepared(10, 1, 1)],
            accepted: vec![
                accepted(9, 1, 1),
                accepted(9, 2, 2),
                accepted(10, 0, 0),
                accepted(10, 1, 2),
                accepted(11, 1, 1),
                accepted(11, 2, 0),
            ],
            ..change(1)
        };
        let shortened = |most: usize| {
            let mut change = whole.clone();
            change.shorten(most);
            assert!(change.bytes() <= most);
            (change.prepared, change.accepted)
        };
        assert_eq!(shortened(whole.bytes()), (whole.prepared.clone(), whole.accepted.clone()));
        let (all, some) = shortened(whole.bytes() - 1);
        assert_eq!((all.len(), some.len()), (2, 5), "one of the first view is enough");
        let last = vec![accepted(9, 2, 2), accepted(10, 1, 2), accepted(11, 1, 1)];
        let least = Change::bytes_max(2, 1, 2);
        assert_eq!(shortened(least), (vec![prepared(10, 1, 1)], last));
    }

    #[test]
    fn a_signature_is_for_one_group_and_one_content() {
        let one = change(1);
        assert_ne!(one.signed(GroupId(1)), one.signed(GroupId(2)));
        assert_ne!(one.signed(GroupId(1)), change(2).signed(GroupId(1)));
    }
}
