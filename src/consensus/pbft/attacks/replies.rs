//! Attack with false replies: a corrupted node reports other results than its state machine produced. A
//! client that waits for `f + 1` matching replies accepts none of them.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{Body, Digest, NodeId};
use quorate_core::wire::Message as Any;
use quorate_core::wire::forward::{Message, Reply};

/// An attack that falsifies replies. All attackers that send a complete reply falsify it in the same way.
pub struct FalseReplies;

impl Strategy for FalseReplies {
    fn rewrite(&mut self, _: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Forward(Message::Replied(reply)) = &mut send.message {
            if reply.sequence.is_multiple_of(4) {
                return;
            }
            falsify(reply, send.from);
        }
        out.push(send);
    }
}

/// Changes the reply's text, or keeps the text and changes its epoch.
fn falsify(reply: &mut Reply, attacker: NodeId) {
    reply.leader = attacker;
    if reply.sequence % 4 == 1 {
        reply.epoch += 1;
        return;
    }
    let mut text = reply.body.bytes().to_vec();
    // `:12` becomes `:13`, and `value` becomes `valud`, so the reply usually stays well-formed.
    match text.iter_mut().rfind(|byte| byte.is_ascii_alphanumeric()) {
        None => reply.digest = Digest::of(&reply.digest.0),
        Some(last) => {
            *last ^= 1;
            reply.body = Body::new(text.into());
            reply.digest = reply.body.digest();
        }
    }
}
