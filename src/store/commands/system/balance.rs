//! Stores the group's [balance](quorate_resp::coordination::balance), a sum by which a read of all partitions
//! detects that it has seen only part of a transaction. The balance survives `FLUSHALL`, and the new groups
//! of a resize begin with 0.
//!
//! ```text
//! audit::PREFIX · x · b   a string: the balance u64
//! ```

use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::table::audit::{PREFIX, TRANSACTIONS};
use quorate_core::base::{Stamp, level};
use quorate_resp::batch::Command;
use quorate_resp::coordination::balance::{FLAG_BALANCE, can_report, header};

fn key() -> Vec<u8> {
    [&PREFIX[..], &[TRANSACTIONS, b'b']].concat()
}

fn get(state: &State) -> u64 {
    let stored = state.look_string(&key()).ok().flatten();
    stored.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// Adds the amount of a transaction that commits.
pub(crate) fn add(state: &mut State, amount: u64) {
    if amount != 0 && level::V6 <= state.level {
        let (key, balance) = (key(), get(state).wrapping_add(amount));
        state.put_string(state.table.place(&key), &key, &balance.to_le_bytes(), Stamp::ZERO);
    }
}

/// Begins the reply with the balance, if the command asks for it.
#[inline]
pub(crate) fn report(state: &State, command: &Command<'_>, reply: &mut Reply<'_>) {
    if command.flags & FLAG_BALANCE != 0 && can_report(command.op) && level::V6 <= state.level {
        reply.raw(&header(get(state)));
    }
}
