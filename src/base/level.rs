//! Feature levels: which commands and formats a group may use. The level is replicated state and only rises (`store::level`).

/// The level of release 0.1.0.
pub const FIRST: u64 = 1;
/// Adds transactions and more string, hash and key commands. An unknown command gives an error and no longer ends its batch.
pub const TRANSACTIONS: u64 = 2;
/// The highest level that this build supports.
pub const NEWEST: u64 = TRANSACTIONS;
