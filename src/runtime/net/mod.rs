//! Peer networking: links (authenticated connections) between nodes, their handshakes, and the splitting of
//! streams into frames, which are batches of messages under one MAC.
//!
//! In each pair, the node with the higher id connects. Both sides send a plaintext hello (node, cluster,
//! incarnation, version, configuration fingerprint, capabilities), which becomes the prologue of the Noise
//! handshake. Each direction's keys derive from its half of the Noise split, never from the public handshake
//! hash.
//!
//! The limits, with their reasons:
//!
//! - A frame between nodes has at most 2 MiB, and one to a native client at most the replies to one batch
//!   (bounds receive buffers).
//! - A frame must arrive within 30 s (a corrupted length field would otherwise swallow later frames).
//! - Reading from peers pauses while 64 MiB are unprocessed (bounds memory when the disk stalls).
//! - Reading from a native client pauses at 4 MiB (votes must not queue behind a client's flood).
//!
//! A lagging node knows outdated keys, but needs a connection to catch up. So a node that holds two keys
//! offers the second to a peer that rejects the first. Each side accepts the keys of its own epoch.
//!
//! Where a peer's listed address fails, the dialer alternates between it and a second one: that in its own
//! configuration, or the one that `POST /members/addresses` has announced. So nodes that have moved can form
//! the quorum that records their move.

pub mod assembler;
pub(crate) mod backoff;
pub(crate) mod connection;
pub mod continuity;
pub mod handshake;
pub(crate) mod queue;
pub mod rx;
pub mod tx;
