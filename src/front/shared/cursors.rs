//! [`Cursors`]: the open cursors of `FT.AGGREGATE`. Any connection of the node can read one, if it has the same *scope*: the encoded name and access rules of the user who opened it.

use quorate_core::base::{Instant, Prng, SortedMap};
use quorate_resp::acl::{Table, decode_list};
use quorate_resp::batch::Frames;
use quorate_resp::coordination::search::Cursor;
use std::time::Duration;

const CURSORS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 20;

/// The cursors by id, each with its deadline, its size and the result of `creation` for its scope.
#[derive(Debug, Default)]
pub(crate) struct Cursors(SortedMap<u64, (Instant, usize, Option<u64>, Cursor)>);

/// When the user of a scope was created. A new user can have the name and the rules of a deleted one, and so
/// an equal scope.
fn creation(users: &Table, scope: &[u8]) -> Option<u64> {
    let name = decode_list(Frames::new(scope).next()?.args().next()?)?.next()?;
    users.find(name).map(|account| account.created)
}

impl Cursors {
    /// Stores a cursor, and returns its id.
    pub fn keep(&mut self, now: Instant, users: &Table, mut cursor: Cursor) -> Result<u64, String> {
        self.0.retain(|_, (deadline, ..)| now < *deadline);
        let bytes = cursor.bytes();
        if CURSORS_MAX <= self.0.len() || BYTES_MAX < bytes + self.0.values().map(|it| it.1).sum::<usize>() {
            return Err(format!(
                "ERR a node keeps at most {CURSORS_MAX} cursors with {BYTES_MAX} bytes; end unused ones with FT.CURSOR DEL"
            ));
        }
        // Ids are random, so that one from another node or from before a restart finds nothing. They have 52
        // bits, so that clients can hold them in a double.
        let mut random = Prng::from_seed(now.0);
        while cursor.id == 0 || self.0.contains_key(&cursor.id) {
            cursor.id = random.next_u64() >> 12;
        }
        let (id, created) = (cursor.id, creation(users, &cursor.scope));
        self.0.insert(id, (now.after(Duration::from_millis(cursor.idle_ms_max)), bytes, created, cursor));
        Ok(id)
    }

    pub fn take(&mut self, now: Instant, users: &Table, id: u64, scope: &[u8]) -> Option<Cursor> {
        self.0.get(&id).filter(|(deadline, _, created, cursor)| {
            now < *deadline && cursor.scope == scope && *created == creation(users, scope)
        })?;
        self.0.remove(&id).map(|(.., cursor)| cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::acl::encode_list;
    use quorate_resp::{Op, batch};

    #[test]
    fn a_recreated_user_cannot_read_the_cursor_of_the_deleted_one() {
        let [old, new] = [1_u64, 2].map(|created| {
            let value = [&created.to_le_bytes()[..], &encode_list(&["on", "~a:*", "+@all"])].concat();
            Table::of_fields([(&b"uapp"[..], &value[..])].into_iter())
        });
        let (mut cursors, mut scope) = (Cursors::default(), Vec::new());
        batch::write(&mut scope, Op::Scope, 0, [&old.users["app"].scope[..]].into_iter());
        let cursor = Cursor { scope: scope.clone(), idle_ms_max: 1000, ..Cursor::default() };
        let id = cursors.keep(Instant::ZERO, &old, cursor).unwrap();
        assert!(cursors.take(Instant::ZERO, &new, id, &scope).is_none());
        assert!(cursors.take(Instant::ZERO, &old, id, &scope).is_some());
    }
}
