//! False replies: what the liar's store says that it replied is not what it replied. Who waits for `f + 1` equal replies believes none.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{Body, Digest, NodeId};
use quorate_core::wire::Message as Any;
use quorate_core::wire::forward::{Message, Reply};

/// An attack that falsifies replies. All liars tell one lie of a reply that each says whole.
pub struct FalseReplies;

impl Strategy for FalseReplies {
    fn twist(&mut self, _: &mut AttackContext, mut said: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Forward(Message::Replied(reply)) = &mut said.message {
            if reply.sequence.is_multiple_of(4) {
                return;
            }
            falsify(reply, said.from);
        }
        out.push(said);
    }
}

/// Another text, or the right one in another epoch.
fn falsify(reply: &mut Reply, attacker: NodeId) {
    reply.leader = attacker;
    if reply.sequence % 4 == 1 {
        reply.epoch += 1;
        return;
    }
    let mut text = reply.body.bytes().to_vec();
    // `:12` becomes `:13`, and `value` `valud`: mostly as well formed as the right one.
    match text.iter_mut().rfind(|byte| byte.is_ascii_alphanumeric()) {
        None => reply.digest = Digest::of(&reply.digest.0),
        Some(last) => {
            *last ^= 1;
            reply.body = Body::new(text.into());
            reply.digest = reply.body.digest();
        }
    }
}
