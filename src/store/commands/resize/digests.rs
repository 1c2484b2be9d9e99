//! [`PieceDigest`]: the hash of a stream of pieces. In a Byzantine-tolerant class, every replica of an old group computes
//! the pieces, and every replica of a new group hashes those that it applies. So the node that sends them is not trusted.

pub use crate::commands::state::resize::PieceDigest;
use quorate_core::base::Digest;
use quorate_resp::batch::Frames;

impl PieceDigest {
    /// Adds a piece that a source has produced.
    pub fn add(&mut self, piece: &[u8]) {
        let mut args = Frames::new(piece).take(1).flat_map(|frame| frame.args());
        let (header, body) = args.next().zip(args.next()).unwrap_or_default();
        self.add_numbered(self.count + 1, header, body);
    }

    /// A replica that has missed a piece, because it has restarted or fetched a snapshot, ignores the rest. Its digest
    /// then matches no other.
    pub(super) fn add_numbered(&mut self, number: u64, header: &[u8], body: &[u8]) {
        if number == self.count + 1 {
            let hash = blake3::Hasher::new().update(&self.digest.0).update(header).update(body).finalize();
            *self = PieceDigest { digest: Digest(hash.into()), count: number };
        }
    }
}
