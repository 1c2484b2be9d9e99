//! The messages between `ctl backup` and a node.
//!
//! `POST /backup/survey` returns a [`Survey`]. `POST /backup/capture` takes a `CaptureRequest` and returns
//! [`Frame`]s until it closes the connection. The frames of one group are contiguous, and groups come in any
//! order. A state is captured when a *marker*, a read of a random key, executes. One member, the *source*,
//! sends the state. In a Byzantine-tolerant group the other members, the *verifiers*, send only its
//! fingerprint.
//!
//! ```text
//! frame    kind u8 · group u32 · length u32 · payload        (little endian)
//! ```

use super::manifest::{Locations, Manifest};
use bytes::Bytes;
use futures_lite::AsyncReadExt;
use quorate_core::base::{Digest, GroupId};
use quorate_replica::groups::captures::CaptureItem;
use quorate_replica::sync::env;
use quorate_runtime::http::client::{Access, ClientError};
use quorate_store::Damage;
use quorate_store::snapshot::ranges::Indexing;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::time::Duration;

/// The path of the survey.
pub(crate) const SURVEY_PATH: &str = "/backup/survey";
/// The path of a capture.
pub(crate) const CAPTURE_PATH: &str = "/backup/capture";
/// The most groups in one capture request.
pub const GROUPS_PER_REQUEST_MAX: usize = 256;
/// The longest payload of a frame.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// How long a client waits for the next frame. A working node sends one every second.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long a source may send no data, and how long verifiers may take beyond ten times the source's time.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(30);

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// The node's position.
    pub node: u8,
    /// Why `manifest` may be out of date, if it may.
    pub stale: Option<String>,
    /// The version of the catalog.
    pub version: u64,
    /// The cluster's shape.
    pub manifest: Manifest,
    /// The position and admin endpoint of each node that has one.
    pub endpoints: Vec<(u8, String)>,
    /// The id and logical size of each group of which this node holds data.
    pub sizes: Vec<(u32, u64)>,
    /// The groups in which this node's state differs from another's, and no quorum decides.
    #[serde(default)]
    pub disputed: Vec<u32>,
}

/// The whole answer to a survey.
#[derive(Serialize, Deserialize)]
pub struct SurveyReply {
    #[serde(flatten)]
    pub survey: Survey,
    #[serde(default)]
    pub locations: Locations,
}

/// The path that sends one marker to all partitions of a class, so that they are captured between the same
/// transactions.
pub(crate) const BARRIER_PATH: &str = "/backup/barrier";

/// Asks a node for the state of some groups at a marker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaptureRequest {
    /// The ids of the groups.
    pub groups: Vec<u32>,
    /// What the node does.
    #[serde(flatten)]
    pub role: Role,
}

/// A node's part in a capture.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Submit this marker, and send the states.
    Source([u8; 32]),
    /// Wait for the marker with this hash, and send only the fingerprints of the states.
    Verifier([u8; 32]),
}

/// The summary of a captured state that replicas compare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint {
    /// The state digest.
    pub digest: Digest,
    /// The slot of the marker.
    pub slot: u64,
    /// The length of the snapshot.
    pub bytes: u64,
}

/// Checks a snapshot and computes its [`Fingerprint`].
pub struct Fingerprinting {
    indexing: Indexing,
    bytes: u64,
}

impl Default for Fingerprinting {
    fn default() -> Fingerprinting {
        Fingerprinting { indexing: Indexing::begin(), bytes: 0 }
    }
}

impl Fingerprinting {
    /// Reads the next bytes, and returns how many there were so far.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<u64, Damage> {
        self.bytes += chunk.len() as u64;
        self.indexing.feed(chunk).map(|()| self.bytes)
    }
    /// Checks that the snapshot is complete, and is one of `group`.
    pub fn finish(self, group: GroupId) -> Result<Fingerprint, Damage> {
        let index = self.indexing.finish()?;
        let (id, digest) = (index.manifest().id(), index.manifest().digest());
        if id.group != group {
            return Err(Damage::Malformed { at: 0, what: "it is the snapshot of another group" });
        }
        Ok(Fingerprint { digest, slot: id.slot.0, bytes: self.bytes })
    }
}

/// One message in the answer to a `CaptureRequest`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// The node is waiting for the markers, or is working. This is the first frame, and is repeated while
    /// there is no other.
    Alive,
    /// From the source: the next bytes of a snapshot.
    Chunk(GroupId, Bytes),
    /// From the source: the snapshot is complete.
    End(GroupId),
    /// From a verifier.
    Fingerprint(GroupId, Fingerprint),
    /// The node cannot capture the group, and says why.
    Failed(GroupId, String),
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        let frame = |kind: u8, group: &GroupId, payload: &[u8]| {
            [&[kind][..], &group.0.to_le_bytes(), &(payload.len() as u32).to_le_bytes(), payload].concat()
        };
        match self {
            Frame::Alive => frame(1, &GroupId(0), &[]),
            Frame::Chunk(group, bytes) => frame(2, group, bytes),
            Frame::End(group) => frame(3, group, &[]),
            Frame::Fingerprint(group, Fingerprint { digest, slot, bytes }) => {
                frame(4, group, &[&digest.0[..], &slot.to_le_bytes(), &bytes.to_le_bytes()].concat())
            }
            Frame::Failed(group, why) => frame(5, group, why.as_bytes()),
        }
    }

    /// Reads the next frame.
    pub fn read(from: &mut impl Read) -> io::Result<Frame> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "it sent an invalid frame");
        let [kind] = take(from)?;
        let group = GroupId(u32::from_le_bytes(take(from)?));
        let length = u32::from_le_bytes(take(from)?) as usize;
        if PAYLOAD_BYTES_MAX < length {
            return Err(invalid());
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload)?;
        Ok(match kind {
            1 => Frame::Alive,
            2 => Frame::Chunk(group, payload.into()),
            3 => Frame::End(group),
            4 => {
                let fields = &mut &payload[..];
                let digest = Digest(take(fields)?);
                let (slot, bytes) = (u64::from_le_bytes(take(fields)?), u64::from_le_bytes(take(fields)?));
                Frame::Fingerprint(group, Fingerprint { digest, slot, bytes })
            }
            5 => Frame::Failed(group, String::from_utf8_lossy(&payload).escape_debug().take(300).collect()),
            _ => return Err(invalid()),
        })
    }
}

fn take<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// The reading end of a capture.
pub(super) struct Transfer {
    body: env::Body,
    /// The groups that have not ended. `current` is the one in progress.
    expected: BTreeSet<GroupId>,
    current: Option<GroupId>,
}

impl Transfer {
    pub async fn open(
        (address, query): (&str, &str),
        access: &Access,
        groups: BTreeSet<GroupId>,
        role: Role,
    ) -> Result<Transfer, ClientError> {
        let request = CaptureRequest { groups: groups.iter().map(|group| group.0).collect(), role };
        let request = serde_json::to_vec(&request).expect("plain data");
        let client = env::Client::new(address, SILENCE_MAX, access);
        Ok(Transfer {
            body: client.post_streaming(&[CAPTURE_PATH, query].concat(), &request).await?,
            expected: groups,
            current: None,
        })
    }

    pub async fn next_frame(&mut self) -> io::Result<Frame> {
        // A node that always has bytes ready must not keep the other transfers from running.
        env::yield_now().await;
        let mut header = [0; 9];
        self.body.read_exact(&mut header).await?;
        let length = u32::from_le_bytes(*header.last_chunk().expect("it has nine bytes")) as usize;
        let mut payload = vec![0; if PAYLOAD_BYTES_MAX < length { 0 } else { length }];
        self.body.read_exact(&mut payload).await?;
        Frame::read(&mut Read::chain(&header[..], &payload[..]))
    }

    /// The next item from a source, or `None` after its last group.
    pub async fn next_item(&mut self) -> Result<Option<(GroupId, CaptureItem)>, String> {
        let began = env::now();
        while !self.expected.is_empty() {
            let frame =
                self.next_frame().await.map_err(|error| format!("the transfer broke off ({error})"))?;
            let (group, item) = match frame {
                Frame::Alive if env::since(began) < STALL_MAX => continue,
                Frame::Alive => return Err(format!("it sent no data for {} s", STALL_MAX.as_secs())),
                Frame::Fingerprint(..) => return Err("it sent an unexpected frame".into()),
                Frame::Chunk(group, chunk) => (group, CaptureItem::Chunk(chunk)),
                Frame::End(group) => (group, CaptureItem::End),
                Frame::Failed(group, why) => (group, CaptureItem::Failed(why)),
            };
            if self.current.take().unwrap_or(group) != group || !self.expected.contains(&group) {
                return Err("it sent an unexpected group".into());
            }
            match item {
                CaptureItem::Chunk(_) => self.current = Some(group),
                _ => _ = self.expected.remove(&group),
            }
            return Ok(Some((group, item)));
        }
        Ok(None)
    }
}
