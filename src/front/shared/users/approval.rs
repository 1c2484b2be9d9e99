//! In a zero-trust cluster, a front end takes only the tables of users whose digests are in the signed catalog. So it need not trust group 1.

use super::{Shared, Users};
use quorate_core::base::{Digest, NodeId, SortedMap, lock};
use quorate_core::catalog::Catalog;
use quorate_resp::acl::{Table, digest};
use std::sync::atomic::Ordering;

#[derive(Debug, Default)]
pub(super) struct Approval {
    /// See `Policy::users`.
    allowed: Option<[Digest; 2]>,
    /// The digest of the table in use.
    current: Digest,
    /// The last table that was not taken. Its catalog may arrive later.
    waiting: Option<(Digest, Table)>,
}

impl Approval {
    pub fn holds(&self) -> bool {
        self.allowed.is_none_or(|allowed| allowed.contains(&self.current))
    }
}

impl Shared {
    pub(super) fn offer(&self, fields: &[u8]) {
        let mut approval = lock(&self.approval);
        approval.waiting = Table::decode(fields).map(|table| (digest(fields), table));
        self.review(&mut approval);
    }

    fn review(&self, approval: &mut Approval) {
        let Approval { allowed, current, .. } = *approval;
        let is_newer = |(digest, table): &mut (Digest, Table)| match allowed {
            None => self.is_newer(table),
            Some(allowed) => allowed.contains(digest) && ![*digest, allowed[1]].contains(&current),
        };
        if let Some((digest, table)) = approval.waiting.take_if(is_newer) {
            approval.current = digest;
            self.adopt(table);
        }
        if !approval.holds() {
            self.is_confirmed.store(false, Ordering::Release);
        }
    }
}

#[doc(hidden)]
impl Users {
    /// Call it with each new catalog.
    pub fn follow(&self, catalog: &Catalog) {
        if let Some(policy) = catalog.policy() {
            let mut approval = lock(&self.0.approval);
            approval.allowed = Some(policy.users);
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
    use quorate_core::base::{GROUP_ONE, NodeSet};
    use quorate_core::catalog::Class;
    use quorate_core::catalog::policy::Policy;
    use quorate_core::protocol::ProtocolKind;
    use quorate_resp::acl::{VERSION_FIELD, encode_list};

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
