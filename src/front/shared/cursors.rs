//! [`Cursors`]: the open cursors of aggregations. Any connection of the node can read one.

use quorate_core::base::{Instant, Prng, SortedMap};
use quorate_resp::coordination::search::Cursor;
use std::time::Duration;

const CURSORS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 20;

/// Each with its deadline and its size.
#[derive(Debug, Default)]
pub(crate) struct Cursors(SortedMap<u64, (Instant, usize, Cursor)>);

impl Cursors {
    pub fn keep(&mut self, now: Instant, mut cursor: Cursor) -> Result<u64, String> {
        self.0.retain(|_, (deadline, ..)| now < *deadline);
        let bytes = cursor.scope.len()
            + cursor.command.len()
            + cursor.rows.iter().map(|row| 32 + row.len()).sum::<usize>();
        if CURSORS_MAX <= self.0.len() || BYTES_MAX < bytes + self.0.values().map(|it| it.1).sum::<usize>() {
            return Err(format!(
                "ERR a node keeps at most {CURSORS_MAX} cursors with {BYTES_MAX} bytes; end unused ones with FT.CURSOR DEL"
            ));
        }
        // An id of another node, or from before a restart, must find nothing. It fits a double.
        let mut random = Prng::from_seed(now.0);
        while cursor.id == 0 || self.0.contains_key(&cursor.id) {
            cursor.id = random.next_u64() >> 12;
        }
        let id = cursor.id;
        self.0.insert(id, (now.after(Duration::from_millis(cursor.idle_ms_max)), bytes, cursor));
        Ok(id)
    }

    pub fn take(&mut self, now: Instant, id: u64, scope: &[u8]) -> Option<Cursor> {
        self.0.get(&id).filter(|(deadline, _, cursor)| now < *deadline && cursor.scope == scope)?;
        self.0.remove(&id).map(|(.., cursor)| cursor)
    }
}
