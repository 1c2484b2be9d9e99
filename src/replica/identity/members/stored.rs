//! The file `members` in the data directory: the newest membership of group 1 that the node has followed, or
//! the one that shows its removal. If members change by joint consensus, the node starts from it. Otherwise
//! it is used only for checks before a start.
//!
//! The log cannot replace the file: the node may have learned the membership from a peer, and may have
//! rejected an unsigned one that is in the log. `quorate ctl` also finds the current nodes in the file.

use quorate_core::base::Digest;
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::members::Membership;
use quorate_runtime::fs as durable;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Far above the largest membership.
const BYTES_MAX: u64 = 1 << 20;

/// The path of the file, which holds a digest followed by the [`Notice`] that it covers.
pub(crate) fn path(data: &Path) -> PathBuf {
    data.join("members")
}

/// `None` if the file is missing or damaged. The node then starts from its log.
pub fn read(data: &Path) -> Option<Membership> {
    let mut bytes = Vec::new();
    durable::File::open(&path(data)).ok()?.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (digest, notice) = bytes.split_first_chunk()?;
    Notice::decode(notice).filter(|_| Digest::of(notice).0 == *digest).map(|notice| notice.0)
}

/// Replaces the file atomically and durably.
pub fn write(data: &Path, membership: &Membership) -> io::Result<()> {
    let notice = Notice::encode(membership);
    durable::replace(&path(data), [&Digest::of(&notice).0[..], &notice].concat(), 0o666)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::NodeId;
    use quorate_core::base::hex::{from_hex, to_hex};
    use quorate_core::wire::members::Member;
    use quorate_runtime::io::scratch::Scratch;
    use std::fs;

    #[test]
    fn the_stored_form_stays_readable_and_a_damaged_file_is_ignored() {
        let scratch = Scratch::new("stored-members");
        let (data, fixture) = (scratch.path(), include_str!("stored.hex").trim());
        let members = (1..=2).map(|id| Member::bare(NodeId(id))).collect();
        let learners = [NodeId(2)].into_iter().collect();
        let membership = Membership { epoch: 3, members, learners, ..Membership::default() };
        assert_eq!(read(data), None);
        write(data, &membership).unwrap();
        assert_eq!(to_hex(&fs::read(path(data)).unwrap()), fixture);
        assert_eq!(read(data), Some(membership));
        let mut damaged = from_hex(fixture).unwrap();
        damaged[32] ^= 4;
        fs::write(path(data), damaged).unwrap();
        assert_eq!(read(data), None);
    }
}
