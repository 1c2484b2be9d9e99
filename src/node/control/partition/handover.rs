//! A removed node reaches no group. It sends its queued writes to a member's admin endpoint, and the member submits them.
//!
//! ```text
//! request    queue u64 · (length u32 · a write as the queue's file has it)*
//! response   JSON: the groups' replies in hexadecimal, and where each ends
//! ```

use super::queue::{Queue, decode_write, encode, write_record};
use crate::context::Context;
use crate::groups::Directory;
use crate::sync::bell::once;
use bytes::{Buf, BufMut};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{GroupId, level};
use quorate_core::wire::members::Membership;
use quorate_front::shared::caller::Replies;
use quorate_front::shared::partition::Write;
use quorate_resp::deferred::{Condition, HANDED_OVER, Head, Outcome, Status};
use quorate_resp::reply::{Version, Writer};
use quorate_runtime::http::client::Client;
use quorate_runtime::http::message::{LARGE_BODY_BYTES_MAX, Request, Response};
use quorate_runtime::http::token::Token;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const PATH: &str = "/members/queued-writes";
const WAIT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Answer {
    replies: String,
    ends: Vec<u32>,
}

/// Sends as many of `sequences` as fit into a request. `attempt` chooses the member.
pub(super) fn send(
    queue: &Queue,
    (group, sequences): (GroupId, &[u64]),
    (membership, token): (&Membership, Option<Token>),
    attempt: usize,
) -> Result<Replies, String> {
    let mut body = queue.id().to_le_bytes().to_vec();
    for (sequence, write) in queue.writes_of(group).take(sequences.len()) {
        let record = write_record(sequence, write);
        if LARGE_BODY_BYTES_MAX < body.len() + 4 + record.len() {
            break;
        }
        body.put_u32_le(record.len() as u32);
        body.put_slice(&record);
    }
    let member = &membership.members[attempt % membership.members.len()];
    let reply =
        Client::new(&member.admin, WAIT, token).post_body(PATH, &body).map_err(|why| why.to_string())?;
    let answer: Answer = serde_json::from_str(&reply.body).map_err(|why| why.to_string())?;
    let bytes = from_hex(&answer.replies).ok_or("the replies are not hexadecimal")?;
    Ok(Replies { bytes: bytes.into(), ends: answer.ends })
}

fn decode(mut body: &[u8]) -> Option<(u64, Vec<(u64, Write)>)> {
    let (queue, mut writes) = (body.try_get_u64_le().ok()?, Vec::<(u64, Write)>::new());
    while let Ok(length) = body.try_get_u32_le() {
        writes.push(decode_write(body.split_off(..length as usize)?)?);
    }
    let group = writes.first()?.1.group;
    writes.iter().all(|(_, write)| write.group == group).then_some((queue, writes))
}

/// `POST /members/queued-writes`. The rules of the users are those that this node knows.
pub(crate) async fn submit(context: &Context, request: &Request) -> Result<Response, Response> {
    let refuse = |status, why: &str| Response::text(status, format!("{why}\n"));
    let (queue, writes) =
        decode(&request.body).ok_or_else(|| refuse(400, "the body is no list of writes"))?;
    let access = context.probe.groups().filter(|_| level::CAPACITY <= context.status.facts().feature_level);
    let access = access.ok_or_else(|| refuse(409, "this needs feature level 5"))?;
    let (fronts, (floor, Write { group, .. })) =
        (access.directory.routes().latest().fronts.clone(), &writes[0]);
    let (mut bytes, mut ends) = (Vec::new(), Vec::new());
    if is_gone(&access.directory, *group) {
        for _ in &writes {
            Writer::new(&mut bytes, Version::Resp2).bulk(&Outcome::error(Status::Failed, DROPPED).encode());
            ends.push(bytes.len() as u32);
        }
        return Ok(Response::json(200, &serde_json::json!(Answer { replies: to_hex(&bytes), ends })));
    }
    if !fronts.users().is_confirmed() {
        return Err(refuse(503, "this node does not know the users yet"));
    }
    let quota = access.directory.latest().all.get(group).map_or(0, |group| group.memory_max());
    for (sequence, write) in &writes {
        let (sequence, floor) = (*sequence, floor | HANDED_OVER);
        let head = Head { queue, sequence, floor, quota, condition: Condition::Always };
        encode(write, head, fronts.users(), &mut bytes);
    }
    let (give, take) = once();
    access.caller.call(*group, bytes.into(), true, move |result| give.give(result));
    let Some(Ok(replies)) = take.await else { return Err(refuse(503, "the group did not answer")) };
    let answer = Answer { replies: to_hex(&replies.bytes), ends: replies.ends };
    Ok(Response::json(200, &serde_json::json!(answer)))
}

pub(super) const DROPPED: &str =
    "ERR the group of this write was dropped, with its keys, or replaced by a resize";

pub(super) fn is_gone(directory: &Directory, group: GroupId) -> bool {
    let catalog = &directory.latest().catalog;
    catalog.has_dropped(group) || catalog.class_of(group).is_some_and(|class| !catalog.is_owner(class))
}
