//! Copies a hash's fields with their expiry times to the cluster, and compares them with the source's. A
//! *deadline* is an expiry time in Unix milliseconds.

use super::replacement::Replacement;
use super::resp_client::Reply;
use super::target::{CLOCK_SKEW, Target, Tolerance, now_ms};
use quorate_resp::rdb::{ExpiringField, Key, Piece};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Copies each field together with its expiry time, so that an interrupted import leaves no field that never
/// expires.
pub fn copy(target: &mut Target, value: &mut Replacement, mut fields: Vec<ExpiringField>) {
    fields.sort_by_key(|field| field.deadline);
    for fields in fields.chunk_by(|a, b| a.deadline == b.deadline) {
        let [deadline, count] = [fields[0].deadline, fields.len() as u64].map(|number| number.to_string());
        let mut args = vec![&b"PXAT"[..], deadline.as_bytes(), b"FIELDS", count.as_bytes()];
        args.extend(fields.iter().flat_map(|field| [&field.name[..], &field.value[..]]));
        value.write(target, "HSETEX", &args);
    }
}

/// Whether the cluster may already have let a field with this deadline expire.
fn may_be_gone(deadline: u64) -> bool {
    deadline <= now_ms() + CLOCK_SKEW
}

/// Checks the values and expiry times of these fields in the cluster. Expiry times may differ by `tolerance`
/// milliseconds.
pub fn compare(target: &mut Target, key: &Rc<Key>, fields: Vec<ExpiringField>, tolerance: u64) {
    let fields = Rc::<[ExpiringField]>::from(fields);
    let (count, names) = (fields.len().to_string(), Vec::from_iter(fields.iter().map(|it| &it.name[..])));
    let each = |matches: fn(&Reply, &ExpiringField, u64) -> bool| {
        let fields = fields.clone();
        move |reply: &Reply| {
            let is_right = |(item, field): (&Reply, &ExpiringField)| {
                matches(item, field, tolerance) || may_be_gone(field.deadline)
            };
            reply.items().len() == fields.len() && reply.items().iter().zip(&*fields).all(is_right)
        }
    };
    target.expect(key, "HMGET", &names, each(|item, field, _| item.is(&field.value)));
    let has_deadline = each(|item, field, tolerance| {
        item.number().is_some_and(|found| field.deadline.abs_diff(found) <= tolerance)
    });
    target.expect(
        key,
        "HPEXPIRETIME",
        &[&[&b"FIELDS"[..], count.as_bytes()], &names[..]].concat(),
        has_deadline,
    );
}

/// Checks that these fields do not expire.
pub fn compare_lasting(target: &mut Target, key: &Rc<Key>, names: &[&[u8]]) {
    let count = names.len().to_string();
    let args = [&[&b"FIELDS"[..], count.as_bytes()], names].concat();
    let has_none = |reply: &Reply| reply.items().iter().all(|item| item.is("-1"));
    target.reply_bytes += names.len() * size_of::<Reply>();
    target.expect_with(Tolerance::Refusal, key, "HPEXPIRETIME", &args, has_none);
}

/// Checks that the hash has no other fields than the `len` that were read.
pub fn compare_count(target: &mut Target, key: &Rc<Key>, len: usize, deadlines: Deadlines) {
    target.expect_with(Tolerance::Lag(OnceCell::new()), key, "HLEN", &[], move |reply| {
        reply.number::<usize>().is_some_and(|found| (len - deadlines.may_be_gone()..=len).contains(&found))
    });
}

/// How many of a hash's fields expire at each time within the next hour. Later times are irrelevant, because
/// comparing one key takes less than an hour.
#[derive(Clone, Default)]
pub struct Deadlines(Option<Rc<RefCell<BTreeMap<u64, usize>>>>);

impl Deadlines {
    const HORIZON_MS: u64 = 60 * 60 * 1000;

    /// Returns these deadlines with those of `piece` added. Clones share the counts.
    pub fn after(&self, piece: &Piece) -> Deadlines {
        let Piece::ExpiringFields(fields) = piece else { return self.clone() };
        let (counts, horizon) = (self.0.clone().unwrap_or_default(), now_ms() + Deadlines::HORIZON_MS);
        for field in fields.iter().filter(|field| field.deadline < horizon) {
            *counts.borrow_mut().entry(field.deadline).or_default() += 1;
        }
        Deadlines(Some(counts))
    }

    /// Returns how many of the fields may already have expired in the cluster.
    pub fn may_be_gone(&self) -> usize {
        let count =
            |counts: &BTreeMap<u64, usize>| counts.range(..=now_ms() + CLOCK_SKEW).map(|it| it.1).sum();
        self.0.as_ref().map_or(0, |counts| count(&counts.borrow()))
    }
}
