//! [`Usage`]: the logical size of the keys with certain prefixes. The table reports every change here.
//!
//! Each sum is derived from the records alone. So replicas may track different prefixes, and still make the
//! same decisions.
//!
//! A new prefix costs a read of all records. Most users' prefixes are alike, such as `tenant1:` and
//! `tenant2:`, so that read also finds all other prefixes of their [`Family`]. The number of reads then does
//! not depend on the number of users.

use super::hidden::is_hidden;
use super::record::{Record, View};
use super::timers::Reservation;
use quorate_core::base::{SortedSet, Stamp};
use quorate_resp::blob::Reference;
use std::collections::BTreeMap;
use std::ops::Bound;

/// At this many prefixes, families stop growing. The next read of all records forgets all prefixes, which
/// drops those that no user has any more.
const PREFIXES_MAX: usize = if cfg!(test) { 1 << 10 } else { 256 << 10 };
/// Each new key is compared with every family.
const SHAPES_MAX: usize = 64;
/// A longer prefix belongs to no family, so that clients' keys cannot make `sums` large.
const MEMBER_BYTES_MAX: usize = 128;

/// The logical bytes of some keys, and the memory that the models among them reserve.
type Sum = (u64, Reservation);

fn add(sum: &mut Sum, (bytes, reserved): Sum, sign: i64) {
    sum.0 = sum.0.wrapping_add_signed(sign * bytes as i64);
    sum.1.count(reserved, sign);
}

/// Where a prefix ends in a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Shape {
    /// The prefix ends with this separator byte, and contains it this many times before that.
    Separator(u8, usize),
    Length(usize),
}

impl Shape {
    fn of(prefix: &[u8]) -> Shape {
        match prefix.split_last() {
            Some((last, before)) if last.is_ascii() && !last.is_ascii_alphanumeric() => {
                Shape::Separator(*last, memchr::memchr_iter(*last, before).count())
            }
            _ => Shape::Length(prefix.len()),
        }
    }
}

/// The prefixes of one shape that begin with `stem`. The stem is the common beginning of the prefixes of this
/// shape that were requested.
#[derive(Debug)]
struct Family {
    shape: Shape,
    stem: Vec<u8>,
}

impl Family {
    fn widen(&mut self, prefix: &[u8]) {
        self.stem.truncate(common_len(&self.stem, prefix));
    }

    /// Returns the family's prefix that the key begins with.
    fn member_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let key = Some(&key[..key.len().min(MEMBER_BYTES_MAX)]).filter(|key| key.starts_with(&self.stem))?;
        match self.shape {
            Shape::Separator(byte, before) => key.get(..=memchr::memchr_iter(byte, key).nth(before)?),
            Shape::Length(len) => key.get(..len),
        }
    }
}

fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[derive(Default, Debug)]
pub(crate) struct Usage {
    /// Whether anything is tracked.
    is_active: bool,
    /// Invariant: unless `sums` is full, it has every prefix of these families that some key begins with.
    families: Vec<Family>,
    /// The shapes whose families have too many members.
    crowded: SortedSet<Shape>,
    /// The size of the keys without a deadline, if that is tracked.
    lasting: Option<u64>,
    /// The sum of each prefix, and the last `selection` that included it.
    sums: BTreeMap<Vec<u8>, (Sum, u64)>,
    /// Counts the calls of `select`.
    selection: u64,
    /// The sum over the selected prefixes, so that the steps of a script or transaction need not add them up.
    selected: Sum,
    /// The prefixes whose sum may be above zero, so that a repeated `FLUSHALL` need not visit the others.
    used: SortedSet<Vec<u8>>,
}

impl Usage {
    /// Whether the sums of all these prefixes are known.
    pub fn tracks(&self, prefixes: &[Vec<u8>]) -> bool {
        prefixes.iter().all(|prefix| self.knows(prefix))
    }

    fn knows(&self, prefix: &[u8]) -> bool {
        self.sums.contains_key(prefix)
            || !self.is_full() && self.families.iter().any(|family| family.member_of(prefix) == Some(prefix))
    }

    fn is_full(&self) -> bool {
        PREFIXES_MAX <= self.sums.len()
    }

    /// Tracks these prefixes from now on. It reads all records if one of them is unknown, and then `select` must follow.
    pub fn track<'r>(&mut self, prefixes: &[Vec<u8>], records: impl Iterator<Item = &'r Record>) {
        if self.tracks(prefixes) {
            return;
        }
        if self.is_full() {
            *self = Usage { lasting: self.lasting, ..Usage::default() };
        }
        let mut new = Usage { is_active: true, ..Usage::default() };
        for prefix in prefixes.iter().filter(|prefix| !self.knows(prefix)) {
            new.sums.insert(prefix.clone(), Default::default());
            let shape = Shape::of(prefix);
            if let Some(family) = new.families.iter_mut().find(|it| it.shape == shape) {
                family.widen(prefix);
            } else if !self.crowded.contains(&shape) {
                let mut family = Family { shape, stem: prefix.clone() };
                self.families.iter().filter(|it| it.shape == shape).for_each(|it| family.widen(&it.stem));
                new.families.push(family);
            }
        }
        let is_known = |family: &Family| self.families.iter().any(|it| it.shape == family.shape);
        let mut space = SHAPES_MAX - self.families.len();
        new.families
            .retain(|family| is_known(family) || space.checked_sub(1).map(|left| space = left).is_some());
        records.for_each(|record| new.count_new(record));
        if new.is_full() {
            self.crowded.extend(new.families.drain(..).map(|family| family.shape));
            let asked = SortedSet::from_iter(prefixes);
            new.sums.retain(|prefix, _| asked.contains(&prefix));
            new.used.retain(|prefix| asked.contains(&prefix));
        }
        self.families.retain(|old| new.families.iter().all(|family| family.shape != old.shape));
        self.families.extend(new.families);
        self.sums.extend(new.sums);
        self.used.extend(new.used);
        // The requested prefixes must stay known even if the new families have filled the map.
        prefixes.iter().for_each(|prefix| _ = self.sums.entry(prefix.clone()).or_default());
        self.is_active = true;
    }

    /// Makes `lasting` valid from now on. The first call reads all records.
    pub fn track_lasting<'r>(&mut self, records: impl Iterator<Item = &'r Record>) {
        self.lasting.get_or_insert_with(|| records.map(lasting_size).sum());
        self.is_active = true;
    }
    /// The size of the keys without a deadline.
    pub fn lasting(&self) -> u64 {
        self.lasting.expect("it is tracked")
    }

    /// Makes `selected` follow these tracked prefixes.
    pub fn select(&mut self, prefixes: &[Vec<u8>]) {
        (self.selection, self.selected) = (self.selection + 1, Sum::default());
        for prefix in prefixes {
            if !self.sums.contains_key(prefix) {
                self.sums.insert(prefix.clone(), Default::default());
            }
            let (sum, selection) = self.sums.get_mut(prefix).expect("it was inserted");
            add(&mut self.selected, *sum, 1);
            *selection = self.selection;
        }
    }
    pub fn selected(&self) -> Sum {
        self.selected
    }

    /// Counts a record whose key is new to the table.
    #[inline]
    pub fn count_new(&mut self, record: &Record) {
        if self.is_active {
            self.add_members(record.key());
            self.count_tracked(record, 1);
        }
    }

    #[inline(never)]
    fn add_members(&mut self, key: &[u8]) {
        for member in self.families.iter().filter_map(|family| family.member_of(key)) {
            if self.sums.len() < PREFIXES_MAX && !is_hidden(key) && !self.sums.contains_key(member) {
                self.sums.insert(member.to_vec(), Default::default());
            }
        }
    }

    /// Counts a version of a record that the table has gained (`sign` is 1) or lost (-1).
    #[inline]
    pub fn count(&mut self, record: &Record, sign: i64) {
        if self.is_active {
            self.count_tracked(record, sign);
        }
    }

    /// Updates the sums of all tracked prefixes of the record's key. The nearest tracked prefix that sorts
    /// below the key bounds the length of the key's remaining prefixes, so the prefixes of other keys cost
    /// almost nothing.
    #[inline(never)]
    fn count_tracked(&mut self, record: &Record, sign: i64) {
        if let Some(lasting) = &mut self.lasting {
            *lasting = lasting.wrapping_add_signed(sign * lasting_size(record) as i64);
        }
        let (mut rest, mut own) = (Some(record.key()).filter(|key| !is_hidden(key)), None);
        while let Some(key) = rest
            && let Some((prefix, (sum, selection))) =
                self.sums.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
        {
            let common = common_len(prefix, key);
            if common < prefix.len() {
                rest = Some(&key[..common]);
                continue;
            }
            let own = *own
                .get_or_insert_with(|| (size(record), super::model::reservation(record).unwrap_or_default()));
            if sum.0 == 0 && !self.used.contains(prefix) {
                self.used.insert(prefix.clone());
            }
            add(sum, own, sign);
            if *selection == self.selection {
                add(&mut self.selected, own, sign);
            }
            rest = common.checked_sub(1).map(|shorter| &key[..shorter]);
        }
    }

    /// Resets the sums after the table has lost all records.
    pub fn clear(&mut self) {
        for prefix in std::mem::take(&mut self.used) {
            self.sums.entry(prefix).and_modify(|(sum, _)| *sum = Sum::default());
        }
        (self.selected, self.lasting) = (Sum::default(), self.lasting.and(Some(0)));
    }

    /// Panics unless the sums match these records.
    pub fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        let records = Vec::from_iter(records.filter(|record| !is_hidden(record.key())));
        assert!(self.lasting.is_none_or(|sum| sum == records.iter().copied().map(lasting_size).sum::<u64>()));
        for family in self.families.iter().filter(|_| !self.is_full()) {
            let mut members = records.iter().filter_map(|record| family.member_of(record.key()));
            assert!(members.all(|member| self.sums.contains_key(member)), "{family:?}");
        }
        for (prefix, (sum, _)) in &self.sums {
            let mut expected = Sum::default();
            for record in records.iter().filter(|record| record.key().starts_with(prefix)) {
                add(&mut expected, (size(record), super::model::reservation(record).unwrap_or_default()), 1);
            }
            assert_eq!(*sum, expected);
        }
    }
}

fn lasting_size(record: &Record) -> u64 {
    if record.deadline() == Stamp::ZERO && !is_hidden(record.key()) { size(record) } else { 0 }
}

/// The logical bytes of a key with its value, and with the chunks of its large values.
pub(crate) fn size(record: &Record) -> u64 {
    let large: usize = match record.cached_view() {
        Some(View::String(bytes)) => Reference::parse(bytes).map_or(0, Reference::len),
        Some(View::Hash(fields) | View::Object(_, fields)) => fields.referenced_bytes(),
        Some(View::Collection(_) | View::Page(_)) | None => 0,
    };
    record.size() + large as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks for each prefix in turn, checks its sum, and returns how often all records were read.
    fn reads(keys: &[String], prefixes: &[String]) -> usize {
        let records =
            Vec::from_iter(keys.iter().map(|key| Record::string(0, key.as_bytes(), b"v", Stamp::ZERO)));
        let (mut usage, mut reads, (old, new)) = (Usage::default(), 0, records.split_at(records.len() / 2));
        let mut stored = Vec::from_iter(old);
        for (at, prefix) in prefixes.iter().enumerate() {
            if at == prefixes.len() / 2 {
                new.iter().for_each(|record| usage.count_new(record));
                stored.extend(new);
            }
            let asked = [prefix.clone().into_bytes()];
            reads += usize::from(!usage.tracks(&asked));
            usage.track(&asked, stored.iter().copied());
            usage.select(&asked);
            let own = stored.iter().filter(|record| record.key().starts_with(&asked[0]));
            assert_eq!(usage.selected().0, own.map(|record| size(record)).sum::<u64>(), "{prefix}");
        }
        usage.check(stored.into_iter());
        reads
    }

    fn numbered(count: usize, pattern: &str) -> Vec<String> {
        (0..count).map(|number| pattern.replace('#', &number.to_string())).collect()
    }

    #[test]
    fn the_number_of_reads_does_not_depend_on_the_number_of_users() {
        for (pattern, expected) in [("tenant#:", 2), ("#/cache/", 2), ("app:{t#}", 2), ("user#", 9)] {
            let keys = [numbered(2 * PREFIXES_MAX, "other#"), numbered(200, &format!("{pattern}key"))];
            let keys = [&keys[1][..100], &keys[0], &keys[1][100..]].concat();
            assert_eq!(reads(&keys, &numbered(300, pattern)), expected, "{pattern}");
        }
    }

    #[test]
    fn sums_stay_exact_when_a_family_has_too_many_members() {
        for keys in [PREFIXES_MAX * 3 / 2, PREFIXES_MAX * 3] {
            let prefixes = Vec::from_iter(numbered(keys, "t#:").into_iter().step_by(keys / 20));
            assert!(2 < reads(&numbered(keys, "t#:key"), &prefixes));
        }
    }
}
