//! Envelope encryption of a frame's bodies (its payloads), so that a leader encrypts a batch once for all
//! followers. The bodies are encrypted under a one-time *content key*. Each link encrypts only that key, the
//! message headers, and the *table* that lists the bodies' digests.
//!
//! ```text
//! header | content key, table, message headers | AEAD tag | bodies
//!        | under the link's key                           | under the content key
//! ```
//!
//! A frame has this layout if both sides have announced `CAPABILITY_ENVELOPE` and its bodies reach 8 KiB.
//!
//! A content key encrypts one plaintext. Every recipient knows that key, so the bodies are authenticated by
//! their digests in the table. AES links therefore use plain CTR mode for them, which is faster than GCM.
//! ChaCha20-Poly1305 appends its AEAD tag.

use super::frame::{HEADER_BYTES, Header};
use crate::crypto::DirectionKeys;
use crate::crypto::link_keys::{CIPHER_OVERHEAD, ContentKey};
use bytes::Bytes;
use std::ops::Range;

/// For fewer bytes, setting up a key costs about as much as it saves.
const BODY_BYTES_MIN: usize = 8 << 10;
const KEY_BYTES: usize = 32;

/// The bodies that were encrypted last, kept for the frames to other peers. It holds their key, so drop it
/// after each pass of the event loop.
#[derive(Default)]
pub struct SharedBodies(Option<Encrypted>);

pub(super) struct Encrypted {
    /// The frame's table, which identifies the bodies.
    table: Vec<u8>,
    pub key: ContentKey,
    pub ciphertext: Bytes,
}

/// The most that encryption adds to a frame.
pub(super) fn overhead(keys: &DirectionKeys) -> usize {
    KEY_BYTES + CIPHER_OVERHEAD + keys.content_overhead()
}

/// Returns whether a frame with this many bytes of bodies uses envelope encryption.
pub(super) fn applies(keys: &DirectionKeys, body_bytes: usize) -> bool {
    keys.uses_envelopes() && BODY_BYTES_MIN <= body_bytes
}

impl SharedBodies {
    /// Encrypts the bodies that `table` lists. If the previous frame had the same bodies and cipher, its
    /// ciphertext is reused.
    pub(super) fn encrypt(
        &mut self,
        keys: &DirectionKeys,
        header: &Header,
        table: &[u8],
        bodies: &[Bytes],
    ) -> &Encrypted {
        self.0.take_if(|last| last.table != table || !last.key.suits(keys));
        self.0.get_or_insert_with(|| {
            let mut text = Vec::with_capacity(header.length);
            bodies.iter().for_each(|body| text.extend_from_slice(body));
            let key = keys.encrypt_content(header.nonce(), &mut text);
            Encrypted { table: table.to_vec(), key, ciphertext: text.into() }
        })
    }
}

/// Decrypts a frame of either layout in place. Returns the range that then holds the table, the message
/// headers and the bodies, or `None` if an AEAD tag is wrong. The caller must check the bodies against their
/// digests.
pub(super) fn decrypt(keys: &DirectionKeys, header: &Header, frame: &mut [u8]) -> Option<Range<usize>> {
    let (text, end) = (&mut frame[HEADER_BYTES..], header.length - CIPHER_OVERHEAD);
    let front = KEY_BYTES..KEY_BYTES + header.front();
    if !applies(keys, text.len().saturating_sub(header.front() + overhead(keys))) {
        return keys.decrypt_in_place(header.nonce(), &header.bound_bytes(), text).map(|_| HEADER_BYTES..end);
    }
    let (envelope, bodies) = text.split_at_mut(front.end + CIPHER_OVERHEAD);
    let key = keys.decrypt_in_place(header.nonce(), &header.bound_bytes(), envelope)?.first_chunk_mut()?;
    keys.decrypt_content(key, bodies)?;
    // Close the gap that the first AEAD tag leaves.
    envelope.copy_within(front, KEY_BYTES + CIPHER_OVERHEAD);
    Some(HEADER_BYTES + KEY_BYTES + CIPHER_OVERHEAD..header.length - keys.content_overhead())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Body, GroupId, NodeId};
    use crate::crypto::link_keys::{LinkKeys, switch_to_aes, use_envelopes};
    use crate::wire::frame::{FrameError, Priority};
    use crate::wire::{Message, forward, opener::Opener, sealer::Sealer};

    fn keys(secret: u8) -> LinkKeys {
        let [send, receive] = [(); 2].map(|()| DirectionKeys::derive(&[secret; 32], true));
        LinkKeys { send, receive }
    }

    fn message(byte: u8, length: usize) -> Message {
        let (body, leader) = (Body::new(vec![byte; length].into()), NodeId(1));
        let reply =
            forward::Reply { boot: 1, lane: 0, sequence: 1, leader, epoch: 0, digest: body.digest(), body };
        forward::Message::Replied(reply).into()
    }

    struct Link(Sealer, Opener);

    impl Link {
        fn new(keys: LinkKeys) -> Link {
            Link(Sealer::new(NodeId(1), keys.send), Opener::new(NodeId(1), keys.receive))
        }
        fn seal(&mut self, message: &Message, shared: &mut SharedBodies) -> Vec<Bytes> {
            self.0.push(Priority::Bulk, GroupId(1), message).unwrap();
            self.0.seal_sharing(Priority::Bulk, shared).parts
        }
        /// Returns the frame's last part.
        fn carry(&mut self, message: &Message, shared: &mut SharedBodies) -> Bytes {
            let (mut parts, mut opened) = (self.seal(message, shared), Vec::new());
            assert!(!parts.concat().windows(16).any(|bytes| bytes == [7; 16]));
            self.1.open(parts.concat().into(), &mut opened).unwrap();
            assert!(opened.len() == 1 && opened[0].message == *message);
            parts.pop().unwrap()
        }
    }

    #[test]
    fn every_length_near_the_threshold_opens_also_after_a_renewal() {
        for (keys, tag_bytes) in [(keys(1), CIPHER_OVERHEAD), (switch_to_aes(keys(1)), 0)] {
            let (margin, mut link) = (2 * overhead(&keys.send), Link::new(use_envelopes(keys)));
            for length in BODY_BYTES_MIN - margin..BODY_BYTES_MIN + margin {
                link.0.renew(Priority::Bulk);
                let last = link.carry(&message(7, length), &mut SharedBodies::default());
                assert_eq!(last.len() == length + tag_bytes, BODY_BYTES_MIN <= length);
            }
        }
    }

    #[test]
    fn only_equal_bodies_under_the_same_cipher_share_a_ciphertext() {
        let [mut a, mut b, mut aes] =
            [keys(1), keys(2), switch_to_aes(keys(3))].map(use_envelopes).map(Link::new);
        let (batch, shared) = (message(7, BODY_BYTES_MIN), &mut SharedBodies::default());
        let first = a.carry(&batch, shared);
        assert!(first.len() < Link::new(keys(4)).carry(&batch, shared).len());
        assert_eq!(first.as_ptr(), b.carry(&batch, shared).as_ptr());
        assert!(first != aes.carry(&batch, shared));
        assert!(first != a.carry(&batch, shared), "a content key was used twice");
        b.carry(&message(8, BODY_BYTES_MIN), shared);
    }

    #[test]
    fn neither_an_outsider_nor_another_recipient_can_change_a_frame() {
        let link = || Link::new(use_envelopes(switch_to_aes(keys(1))));
        let open = |frame: Vec<u8>| link().1.open(frame.into(), &mut Vec::new());
        // Both have the same content key.
        let [real, forged] =
            [7, 8].map(|byte| link().seal(&message(byte, BODY_BYTES_MIN), &mut SharedBodies::default()));
        assert_eq!(open([&real[0][..], &forged[1]].concat()), Err(FrameError::Body { index: 0 }));
        for at in 0..real.concat().len() {
            let mut frame = real.concat();
            frame[at] ^= 1;
            assert!(open(frame).is_err(), "byte {at}");
        }
    }
}
