//! Commands on hidden records: users, quotas, the audit trail, the catalog, `ONCE`, and writes queued during a partition.

pub(crate) mod acl;
pub mod audit;
pub(crate) mod balance;
pub(crate) mod catalog;
pub mod deferred;
pub(crate) mod named;
pub(crate) mod quota;
