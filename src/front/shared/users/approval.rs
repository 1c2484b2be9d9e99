//! In a zero-trust cluster, a front end accepts a table of users only if its digest is in the catalog, which
//! the operator has signed. So it need not trust group 1.
//!
//! A table is stored as a list of *fields*, which are pairs of a name and a value.

use super::{Shared, Users};
use quorate_catalog::Catalog;
use quorate_core::base::{Digest, NodeId, SortedMap, lock};
use quorate_resp::acl::{Table, decode_list, digest, encode_list};
use std::sync::atomic::Ordering;

#[derive(Debug, Default)]
pub(super) struct Approval {
    /// The digests of the previous and of the newest table in the signed catalog. They differ only during a
    /// change. `None` without zero trust, where any newer table is accepted.
    allowed: Option<[Digest; 2]>,
    /// The digest of the table in use, if `allowed` is set.
    current: Digest,
    /// Until `allowed` is set: the table's fields, which `edit` changes without hashing them all.
    fields: SortedMap<Vec<u8>, Vec<u8>>,
    /// The last table that was not accepted, with its encoded fields and its digest. Its catalog may arrive
    /// later.
    waiting: Option<(Vec<u8>, Digest, Table)>,
}

impl Approval {
    /// Whether the table in use is allowed.
    pub fn holds(&self) -> bool {
        self.allowed.is_none_or(|allowed| allowed.contains(&self.current))
    }
}

impl Shared {
    /// Receives a whole new table, and adopts it if it is acceptable.
    pub(super) fn offer(&self, fields: &[u8]) {
        let mut approval = lock(&self.approval);
        approval.waiting = Table::decode(fields).map(|table| (fields.to_vec(), digest(fields), table));
        self.review(&mut approval);
    }

    /// Applies a change of some fields to the table of this `version`. A `None` value deletes the field.
    /// Returns false if the whole table is needed instead: under zero trust, or if the table in use has
    /// another version.
    pub(super) fn edit(&self, version: u64, fields: &[(&[u8], Option<&[u8]>)]) -> bool {
        let (mut approval, table) = (lock(&self.approval), self.table.latest());
        if approval.allowed.is_some() || table.version != version {
            return false;
        }
        let table = table.edited(fields);
        if self.is_newer(&table) {
            for (name, value) in fields {
                match value {
                    Some(value) => approval.fields.insert(name.to_vec(), value.to_vec()),
                    None => approval.fields.remove(*name),
                };
            }
            approval.waiting = None;
            self.adopt(table);
        }
        true
    }

    /// Adopts the waiting table if it is acceptable. Under zero trust its digest must be allowed, and it must
    /// not replace the newest table. If the table in use is not allowed, it no longer counts as confirmed.
    fn review(&self, approval: &mut Approval) {
        let Approval { allowed, current, .. } = *approval;
        let is_newer = |(_, digest, table): &mut (Vec<u8>, Digest, Table)| match allowed {
            None => self.is_newer(table),
            Some(allowed) => allowed.contains(digest) && ![*digest, allowed[1]].contains(&current),
        };
        if let Some((fields, digest, table)) = approval.waiting.take_if(is_newer) {
            approval.current = digest;
            if let (None, Some(mut list)) = (allowed, decode_list(&fields)) {
                approval.fields =
                    std::iter::from_fn(|| Some((list.next()?.into(), list.next()?.into()))).collect();
            }
            self.adopt(table);
        }
        if !approval.holds() {
            self.is_confirmed.store(false, Ordering::Release);
        }
    }
}

impl Users {
    /// Call it with each new catalog.
    pub fn follow(&self, catalog: &Catalog) {
        if let Some(policy) = catalog.policy() {
            let mut approval = lock(&self.0.approval);
            if approval.allowed.replace(policy.users).is_none() {
                let fields = std::mem::take(&mut approval.fields);
                let list = Vec::from_iter(fields.iter().flat_map(|(name, value)| [name, value]));
                approval.current = digest(&encode_list(&list));
            }
            self.0.review(&mut approval);
        }
    }

    pub(crate) fn is_approved(&self) -> bool {
        lock(&self.0.approval).holds()
    }

    /// The nodes and native clients whose writes zero trust has refused since the last call, each with the log's time of its last one.
    pub fn take_refusals(&self) -> SortedMap<NodeId, u64> {
        std::mem::take(&mut lock(&self.0.refusals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_catalog::Class;
    use quorate_catalog::policy::Policy;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::{GROUP_ONE, NodeSet};
    use quorate_resp::acl::{VERSION_FIELD, encode_list};

    #[test]
    fn an_edit_shares_the_other_accounts_and_gives_the_digest_of_the_whole_table() {
        let (users, class) = (Users::default(), Class::new_default(ProtocolKind::DEFAULT, 1, NodeSet(14), 4));
        let (user, [one, two]) =
            ([&[0; 8][..], &encode_list(&["on"])].concat(), [1, 2].map(u64::to_le_bytes));
        users.0.offer(&encode_list(&[&b"ub"[..], &user, b"uc", &user, VERSION_FIELD, &one]));
        let before = users.0.table.latest();
        let edit = [(&b"ua"[..], Some(&user[..])), (b"uc", None), (VERSION_FIELD, Some(&two))];
        assert_eq!([0, 1, 1].map(|version| users.0.edit(version, &edit)), [false, true, false]);
        let after = users.0.table.latest();
        assert_eq!(Vec::from_iter(after.users.keys()), ["a", "b", "default"]);
        assert!(std::sync::Arc::ptr_eq(&before.users["b"], &after.users["b"]));

        let whole = digest(&encode_list(&[&b"ua"[..], &user, b"ub", &user, VERSION_FIELD, &two]));
        let policy = Policy { users: [whole; 2], ..Policy::new(GROUP_ONE, Default::default()) };
        users.follow(&Catalog::genesis(Default::default(), class, &[]).with_policy(policy));
        assert!(users.is_approved() && !users.0.edit(2, &edit));
    }

    #[test]
    fn a_forged_withheld_or_replayed_table_lets_nobody_in() {
        let table = |version: u64| encode_list(&[VERSION_FIELD, &version.to_le_bytes()]);
        let (users, class) = (Users::default(), Class::new_default(ProtocolKind::DEFAULT, 1, NodeSet(14), 4));
        let genesis = Catalog::genesis(Default::default(), class, &[]);
        let allow = |versions: [u64; 2]| {
            let policy = Policy {
                users: versions.map(|it| digest(&table(it))),
                ..Policy::new(GROUP_ONE, Default::default())
            };
            users.follow(&genesis.with_policy(policy));
        };
        let in_use = || {
            users.confirm();
            users.is_confirmed().then(|| users.0.table.latest().version)
        };
        users.0.offer(&table(u64::MAX));
        assert_eq!(in_use(), Some(u64::MAX));
        allow([1, 1]);
        assert_eq!(in_use(), None);
        [1, 9, 2].into_iter().for_each(|version| users.0.offer(&table(version)));
        assert_eq!(in_use(), Some(1));
        allow([1, 2]);
        users.0.offer(&table(1));
        assert_eq!(in_use(), Some(2));
        allow([3, 3]);
        assert_eq!(in_use(), None);
    }
}
