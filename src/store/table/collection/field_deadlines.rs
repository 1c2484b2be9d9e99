//! [`FieldDeadlines`]: what a hash's record says about the deadlines of its fields, so that the table need not read its pages.
//!
//! ```text
//! meta   first u64 · last u64        (feature level 5; empty if no field has a deadline)
//! ```

use quorate_core::base::Stamp;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FieldDeadlines {
    /// When the first field expires.
    pub first: Stamp,
    /// When the last field expires, and the key with it. Zero if some field has no deadline.
    pub last: Stamp,
}

impl FieldDeadlines {
    #[inline]
    pub fn decode(meta: &[u8]) -> Option<FieldDeadlines> {
        let both = u128::from_le_bytes(meta.try_into().ok()?);
        Some(FieldDeadlines { first: Stamp(both as u64), last: Stamp((both >> 64) as u64) })
    }
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.first.0) | u128::from(self.last.0) << 64).to_le_bytes()
    }
    #[inline]
    pub fn have_all_passed(self, now: Stamp) -> bool {
        self.last != Stamp::ZERO && self.last <= now
    }
}
