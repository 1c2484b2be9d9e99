//! What all Byzantine protocols share. Nodes, native clients and operator commands use these types instead of any protocol's own.
//!
//! - [`Quorum`]: how many replicas must agree.
//! - [`Tally`] and [`replies_needed`]: voting on the replicas' replies.
//! - [`CertificateChain`]: proves the current membership to someone who knows only the initial one.
//! - [`FaultProof`], [`Claim`] and [`Verdict`]: evidence. Each protocol defines its own proofs; everyone else handles them as bytes.
//! - [`CheckpointSchedule`] and [`Certified`]: certified state transfer.
//! - [`Attack`]: fault injection for tests.
//!
//! The cores also share `Download` and `Uploads`, the two sides of a state transfer, and `reconfiguration`, which checks an operator's
//! request and turns the members' signatures into an epoch certificate.

mod attack;
mod chain;
mod download;
mod evidence;
pub(super) mod pipeline;
mod quorum;
mod reconfiguration;
mod replies;
pub(super) mod spacing;
pub(super) mod trail;
mod transfer;

pub use attack::{Attack, MessageFate, Outbound};
pub(super) use chain::is_signed;
pub use chain::{CertificateChain, quorum_of};
pub(super) use download::{Chunk, ChunkRequest, Download, Offer, TransferMessages, Uploads, sort_offers};
pub(crate) use evidence::report_bad_request;
pub use evidence::{Claim, FAULTY_REGION, FaultProof, Verdict};
pub(crate) use quorate_core::wire::bft::signed_by_origins;
pub use quorate_core::wire::bft::{EpochCertificate, NULL, Vote, signed_batch};
pub use quorum::Quorum;
pub(super) use reconfiguration::{
    Certificates, EpochVoteOutcome, EpochVotes, SignedEpochVote, check_ids, check_next,
};
pub use replies::{DEFERRAL_MAX, Tally, replies_needed};
pub use transfer::{Certified, CheckpointSchedule};
pub(super) use transfer::{SNAPSHOT_BYTES_MIN, SNAPSHOT_EVERY, short_log_bytes, snapshot_bytes};
