//! Builds and authenticates (*seals*) outgoing frames, with one [`Sealer`] per link (connection to a peer).
//! `frame` describes the format.

use super::Message;
use super::codec::{self, HeaderBuffer};
use super::envelope::{self, SharedBodies};
use super::frame::{
    BODIES_MAX, FRAME_BYTES_AIM, FRAME_BYTES_MAX, HEADER_BOUND, HEADER_BYTES, Header, MESSAGES_MAX, Priority,
    RENEWAL_STEP, TABLE_LINE, bytes_max,
};
use crate::base::{Body, GroupId, NodeId};
use crate::crypto::DirectionKeys;
use crate::crypto::link_keys::CIPHER_OVERHEAD;
use bytes::Bytes;

/// Builds and authenticates the frames that this node sends over one link.
pub struct Sealer {
    from: NodeId,
    /// The keys, indexed by priority.
    keys: [DirectionKeys; 2],
    /// The size limit of a frame, in bytes.
    frame_bytes_max: usize,
    /// The frame that is being filled, for each priority.
    drafts: [Draft; 2],
    /// The bodies of the message that is being added. The vector is reused for its capacity.
    bodies: Vec<Body>,
}

/// Messages that will share a frame.
#[derive(Default)]
struct Draft {
    /// The counter of the next frame.
    counter: u64,
    /// The frame's table, with the digest and length of each body (payload).
    table: Vec<u8>,
    headers: HeaderBuffer,
    bodies: Vec<Bytes>,
    body_bytes: usize,
    messages: usize,
}

/// A frame ready to be sent.
#[derive(Clone, Debug)]
pub struct Sealed {
    /// The frame's bytes, in order. Bodies are shared with the original buffers and not copied.
    pub parts: Vec<Bytes>,
    /// The total length of the parts.
    pub bytes: usize,
    /// The number of messages in the frame.
    pub messages: usize,
}

/// Why a message was not added to a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotTaken {
    /// The frame is full and must be sealed first.
    Full,
    /// The message does not fit even an empty frame.
    TooLarge {
        /// The minimum size of a frame with this message.
        bytes: usize,
        /// The number of bodies in the message.
        bodies: usize,
    },
}

impl Sealer {
    /// Creates the sealer for a newly established link.
    pub fn new(from: NodeId, keys: DirectionKeys) -> Sealer {
        let keys = keys.split_by_priority();
        Sealer {
            from,
            keys,
            frame_bytes_max: FRAME_BYTES_MAX,
            drafts: Default::default(),
            bodies: Vec::new(),
        }
    }
    /// Switches a priority to its next keys, from the next frame on. Call it at most once per frame. The
    /// receiver must support feature level 3.
    pub fn renew(&mut self, priority: Priority) {
        self.keys[priority as usize] = self.keys[priority as usize].renewed();
        self.drafts[priority as usize].counter += RENEWAL_STEP;
    }
    /// Sets the size limit of frames to the largest that `to` accepts.
    pub fn allow(&mut self, to: NodeId) {
        self.frame_bytes_max = bytes_max(to);
    }
    /// Adds a message to the next frame of this priority.
    pub fn push(&mut self, priority: Priority, group: GroupId, message: &Message) -> Result<(), NotTaken> {
        let overhead = overhead(&self.keys[priority as usize], usize::MAX);
        let draft = &mut self.drafts[priority as usize];
        // Collect the bodies only once, because a view-change's body is encoded and hashed on each call.
        codec::for_each_body(message, |body| self.bodies.push(body.clone()));
        let bytes = codec::headers_bound(message)
            + self.bodies.iter().map(|body| TABLE_LINE + body.len()).sum::<usize>();
        let (bodies, taken) = (self.bodies.len(), self.bodies.drain(..));
        let alone = HEADER_BYTES + overhead + bytes;
        if self.frame_bytes_max < alone || BODIES_MAX < bodies {
            return Err(NotTaken::TooLarge { bytes: alone, bodies });
        }
        let full = draft.messages == MESSAGES_MAX
            || BODIES_MAX < draft.bodies.len() + bodies
            || FRAME_BYTES_AIM < draft.bytes() + overhead + bytes;
        if full && 0 < draft.messages {
            return Err(NotTaken::Full);
        }
        codec::encode(&mut draft.headers, group, message);
        for body in taken {
            draft.table.extend_from_slice(&body.digest().0);
            draft.table.extend_from_slice(&(body.len() as u32).to_le_bytes());
            draft.table.extend_from_slice(&[0; 12]);
            draft.body_bytes += body.len();
            draft.bodies.push(body.bytes().clone());
        }
        draft.messages += 1;
        Ok(())
    }
    /// Returns the number of messages that wait for the next frame of this priority.
    pub fn waiting(&self, priority: Priority) -> usize {
        self.drafts[priority as usize].messages
    }
    /// Returns the bytes of the waiting messages of both priorities.
    pub fn waiting_bytes(&self) -> usize {
        self.drafts.iter().map(|draft| draft.bytes() - HEADER_BYTES).sum()
    }
    /// Finishes and authenticates the next frame of this priority. A frame without messages serves as a
    /// keepalive.
    pub fn seal(&mut self, priority: Priority) -> Sealed {
        self.seal_sharing(priority, &mut SharedBodies::default())
    }
    /// Like [`Sealer::seal`], but reuses the ciphertext if another link has just sealed the same bodies.
    pub fn seal_sharing(&mut self, priority: Priority, shared: &mut SharedBodies) -> Sealed {
        let (draft, keys) = (&mut self.drafts[priority as usize], &self.keys[priority as usize]);
        let encrypted = keys.encrypts();
        let header = Header {
            length: draft.bytes() + overhead(keys, draft.body_bytes),
            messages: draft.messages,
            bodies: draft.bodies.len(),
            headers_len: draft.headers.len(),
            priority,
            encrypted,
            from: self.from,
            counter: draft.counter,
            mac: [0; 32],
        };
        assert!(header.length <= self.frame_bytes_max);
        assert_eq!(draft.table.len() + draft.headers.len(), header.front());
        let bound = header.bound_bytes();
        let mut hasher = keys.mac_hasher();
        [&bound[..], &draft.table, &draft.headers].iter().for_each(|part| hasher.add(part));
        let mac = hasher.mac();
        let sealed = if encrypted {
            draft.build_encrypted(&header, &bound, &mac, keys, shared)
        } else {
            draft.build_plain(&header, &bound, &mac)
        };
        draft.start_next();
        sealed
    }
}

/// The bytes that encryption adds to a frame.
fn overhead(keys: &DirectionKeys, body_bytes: usize) -> usize {
    match keys.encrypts() {
        false => 0,
        true if envelope::applies(keys, body_bytes) => envelope::overhead(keys),
        true => CIPHER_OVERHEAD,
    }
}

impl Draft {
    /// The frame's bytes, without encryption.
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.table.len() + self.headers.len() + self.body_bytes
    }
    fn start_next(&mut self) {
        self.counter += 1;
        self.table.clear();
        self.headers.clear();
        self.bodies.clear();
        self.body_bytes = 0;
        self.messages = 0;
    }
    /// Builds an unencrypted frame without copying its bodies. `bound` holds the header's fields that `mac`
    /// covers.
    fn build_plain(&mut self, header: &Header, bound: &[u8; HEADER_BOUND], mac: &[u8; 32]) -> Sealed {
        let mut front = Vec::with_capacity(HEADER_BYTES + header.front());
        [&bound[..], mac, &self.table, &self.headers].iter().for_each(|part| front.extend_from_slice(part));
        let mut parts = Vec::with_capacity(1 + self.bodies.len());
        parts.push(Bytes::from(front));
        parts.append(&mut self.bodies);
        Sealed { parts, bytes: header.length, messages: self.messages }
    }
    /// Builds an encrypted frame. Encryption costs one copy of the bodies.
    fn build_encrypted(
        &mut self,
        header: &Header,
        bound: &[u8; HEADER_BOUND],
        mac: &[u8; 32],
        keys: &DirectionKeys,
        shared: &mut SharedBodies,
    ) -> Sealed {
        let content = envelope::applies(keys, self.body_bytes)
            .then(|| shared.encrypt(keys, header, &self.table, &self.bodies));
        let (key, inline) = content.map_or((&[][..], &self.bodies[..]), |it| (it.key.bytes(), &[]));
        let mut frame = Vec::with_capacity(header.length - content.map_or(0, |it| it.ciphertext.len()));
        [&bound[..], mac, key, &self.table, &self.headers]
            .iter()
            .for_each(|part| frame.extend_from_slice(part));
        inline.iter().for_each(|body| frame.extend_from_slice(body));
        frame.extend_from_slice(&[0; CIPHER_OVERHEAD]);
        keys.encrypt_in_place(header.nonce(), bound, &mut frame[HEADER_BYTES..]);
        let parts = [frame.into()].into_iter().chain(content.map(|it| it.ciphertext.clone())).collect();
        Sealed { parts, bytes: header.length, messages: self.messages }
    }
}
