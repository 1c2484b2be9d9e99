//! Request-reply calls between nodes, carried in the messages of `Topic::Healing` and `Topic::Signatures`.
//! Integers are little-endian.
//!
//! ```text
//! request         0  id: 8 bytes  path and query  '\n'  body
//! part of reply   1  id: 8 bytes  index: u8  count: u8  bytes     (all parts: status u16, body)
//! ```

use super::mail::PAYLOAD_BYTES_MAX;
use crate::sync::bell::{Give, once};
use crate::sync::env;
use quorate_core::base::{NodeId, lock};
use quorate_runtime::http::client::Reply;
use quorate_runtime::http::message::{Method, Request, Response};
use std::sync::Mutex;

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
const PART_BYTES: usize = PAYLOAD_BYTES_MAX - 11;
/// The most parts of a reply. It is enough for the largest share of an operator's signature, and fewer than
/// the receiver's inbox holds per sender.
const PARTS_MAX: u8 = 20;

pub type Id = [u8; 8];

/// The requests of this node that await a reply.
#[derive(Default)]
pub struct Calls(Mutex<Vec<Call>>);

struct Call {
    to: NodeId,
    id: Id,
    parts: Vec<Vec<u8>>,
    reply: Give<Vec<u8>>,
}

/// Forgets a call whose caller has given up.
struct Waiting<'c>(&'c Calls, Id);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).retain(|call| call.id != self.1);
    }
}

impl Calls {
    /// Sends a request and waits for its reply. Returns `None` for a malformed reply, and never returns if a
    /// message is lost. The request must fit into one message.
    pub async fn post(&self, to: NodeId, path: &str, body: &[u8], send: impl FnOnce(&[u8])) -> Option<Reply> {
        // The id is random, because a counter could match a reply meant for this node's previous process.
        let (id, (reply, whole)): (Id, _) = (*env::random_bytes().first_chunk()?, once());
        lock(&self.0).push(Call { to, id, parts: Vec::new(), reply });
        let _waiting = Waiting(self, id);
        send(&[&[REQUEST], &id[..], path.as_bytes(), b"\n", body].concat());
        let whole = whole.await?;
        let (status, body) = whole.split_first_chunk()?;
        Some(Reply { status: u16::from_le_bytes(*status), body: String::from_utf8(body.into()).ok()? })
    }

    /// Passes a reply to its caller, or returns a request.
    pub fn receive(&self, from: NodeId, message: &[u8]) -> Option<(Id, Request)> {
        let (kind, rest) = message.split_first()?;
        match (*kind, rest.split_first_chunk()?) {
            (REQUEST, (id, rest)) => return Some((*id, decode_request(rest)?)),
            (REPLY, (id, [index, count @ ..=PARTS_MAX, part @ ..])) => {
                let mut calls = lock(&self.0);
                let awaits =
                    |call: &Call| (call.to, &call.id, call.parts.len()) == (from, id, (*index).into());
                let at = calls.iter().position(awaits)?;
                calls[at].parts.push(part.into());
                if usize::from(*count) <= calls[at].parts.len() {
                    let call = calls.remove(at);
                    call.reply.give(call.parts.concat());
                }
            }
            _ => {}
        }
        None
    }
}

fn decode_request(bytes: &[u8]) -> Option<Request> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let target =
        str::from_utf8(&bytes[..end]).ok().filter(|it| it.bytes().all(|byte| byte.is_ascii_graphic()))?;
    let ((path, query), body) = (target.split_once('?').unwrap_or((target, "")), bytes[end + 1..].to_vec());
    let (path, query, body_bytes) = (path.into(), query.into(), body.len());
    Some(Request {
        method: Method::Post,
        path,
        query,
        bearer: None,
        host: None,
        origin: None,
        body_bytes,
        body,
        keep_alive: false,
    })
}

/// Splits a reply into messages.
pub fn encode_reply(id: Id, response: &Response) -> Vec<Vec<u8>> {
    let whole = [&response.status.to_le_bytes(), response.body.as_bytes()].concat();
    let (parts, limit) = (whole.chunks(PART_BYTES), usize::from(PARTS_MAX) * PART_BYTES);
    if limit < whole.len() {
        let why = format!("the reply has {} bytes, and a peer link carries {limit}", whole.len());
        return encode_reply(id, &Response::text(500, why));
    }
    let count = parts.len() as u8;
    parts.zip(0..).map(|(part, index)| [&[REPLY], &id[..], &[index, count], part].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use quorate_catalog::CATALOG_BYTES_MAX;

    /// Calls node 2, and receives a reply of `bytes` bytes from `from`, without the part `lost`.
    fn exchange(bytes: usize, from: u8, lost: Option<usize>) -> Option<(u16, usize)> {
        let calls = Calls::default();
        let answer = |message: &[u8]| {
            (0..14).for_each(|end| assert!(calls.receive(NodeId(1), &message[..end]).is_none()));
            let (id, request) = calls.receive(NodeId(1), message).unwrap();
            assert_eq!(
                (&*request.path, request.parameter("b"), &*request.body),
                ("/a", Some("1"), &b"x\ny"[..])
            );
            let mut parts = encode_reply(id, &Response::text(200, "z".repeat(bytes)));
            _ = lost.map(|index| parts.remove(index));
            parts.iter().for_each(|part| {
                assert!(part.len() <= PAYLOAD_BYTES_MAX && calls.receive(NodeId(from), part).is_none())
            });
        };
        let reply = block_on(poll_once(calls.post(NodeId(2), "/a?b=1", b"x\ny", answer))).flatten();
        assert!(lock(&calls.0).is_empty());
        reply.map(|reply| (reply.status, reply.body.len()))
    }

    #[test]
    fn a_reply_counts_only_whole_and_from_the_node_that_was_asked() {
        assert_eq!(exchange(0, 2, None), Some((200, 0)));
        assert_eq!(exchange(CATALOG_BYTES_MAX, 2, None), Some((200, CATALOG_BYTES_MAX)));
        assert_eq!(exchange(CATALOG_BYTES_MAX, 2, Some(3)), None);
        assert_eq!(exchange(10, 3, None), None);
        assert_eq!(exchange(1 << 20, 2, None).unwrap().0, 500);
    }
}
