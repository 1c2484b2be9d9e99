//! Lets a read of all partitions detect that it has seen only part of a transaction, from feature level 6 on.
//!
//! Each group keeps a number, its *balance*. A transaction that writes gives each of its groups a random
//! *amount*, which the group adds to its balance in the commit. The amounts of one transaction sum to zero.
//! So the balances that come with the replies to a read sum to zero if the read has seen each transaction in
//! all its groups or in none, and otherwise only by a chance of 2^-64.
//!
//! ```text
//! reply   >2 · the balance as an integer · the command's own reply
//! ```

use super::Id;
use crate::Op;
use crate::command::Group;
use crate::read::{self, Kind};
use crate::waiting::hash;
use quorate_core::base::Prng;

/// A command flag that asks for the balance with the reply, on a command for which [`can_report`] is true.
/// Such commands take no locks, so this flag can share the bit of `FLAG_UNLOCKED`.
pub const FLAG_BALANCE: u8 = 4;

const HEADER: &[u8] = b">2\r\n";

/// Whether the command is a listing or a search.
pub fn can_report(op: Op) -> bool {
    op.is_read() && (matches!(op, Op::Keys | Op::Dbsize) || op.group() == Group::Search)
}

/// The amounts of a transaction's `count` groups.
pub fn amounts(id: &Id, count: usize) -> Vec<u64> {
    let mut prng = Prng::from_seed(hash(id));
    let mut amounts = Vec::from_iter((1..count).map(|_| prng.next_u64()));
    amounts.push(sum(amounts.iter().copied()).wrapping_neg());
    amounts
}

/// The sum modulo 2^64.
pub fn sum(balances: impl Iterator<Item = u64>) -> u64 {
    balances.fold(0, u64::wrapping_add)
}

/// The bytes that precede the command's own reply.
pub fn header(balance: u64) -> Vec<u8> {
    [HEADER, format!(":{}\r\n", balance as i64).as_bytes()].concat()
}

/// Takes the header from the front of a reply. An error has none, and neither has a reply below feature level 6.
pub fn take(reply: &mut &[u8]) -> Option<u64> {
    let mut rest = reply.strip_prefix(HEADER)?;
    let balance: i64 = read::number(read::expect(&mut rest, Kind::Integer)?.bytes)?;
    *reply = rest;
    Some(balance as u64)
}
