//! Hands over the queued writes of a removed node. Such a node can reach no group, so it sends the writes to
//! a member's admin endpoint, and the member submits them.
//!
//! ```text
//! request    queue u64 · (length u32 · a write as the queue's file has it)*
//! response   JSON: the groups' replies in hexadecimal, and where each ends
//! ```

use super::delivery::{self, Batch};
use super::former_nodes::{self, REFUSED_PERMANENTLY};
use super::queue::{decode_write, write_record};
use bytes::{Buf, BufMut};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::{Member, Membership};
use quorate_front::shared::caller::Replies;
use quorate_replica::context::Context;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::sync::env;
use quorate_resp::deferred::Outcome;
use quorate_resp::reply::{Version, Writer};
use quorate_runtime::http::client::{Access, ClientError};
use quorate_runtime::http::message::{LARGE_BODY_BYTES_MAX, Request, Response};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

const PATH: &str = "/members/queued-writes";
const WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const WARN_EVERY: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Answer {
    replies: String,
    ends: Vec<u32>,
}

/// Sends a removed node's requests to one member, and after a failure to the next.
pub(super) struct HandoverClient {
    directory: Directory,
    members: Vec<Member>,
    /// The number of failed requests so far, which selects the member to ask.
    failures: usize,
    access: Access,
    key: Option<SigningKey>,
    events: EventSink,
    warned_at: Option<Instant>,
}

impl HandoverClient {
    pub async fn new(
        directory: &Directory,
        membership: Membership,
        access: Access,
        events: EventSink,
    ) -> HandoverClient {
        let (key, members) = (former_nodes::own_key(directory).await, membership.members);
        HandoverClient {
            directory: directory.clone(),
            members,
            failures: 0,
            access,
            key,
            events,
            warned_at: None,
        }
    }

    pub fn member(&self) -> &Member {
        &self.members[self.failures % self.members.len()]
    }

    /// The body of the response, if the member has accepted the request.
    pub async fn post(&mut self, path: &str, body: &[u8]) -> Option<String> {
        let path = former_nodes::signed_path(&self.directory, self.key.as_ref(), path, body);
        match env::Client::new(&self.member().admin, WAIT, &self.access).post_body(&path, body).await {
            Ok(reply) => return Some(reply.body),
            Err(ClientError::Refused { status: REFUSED_PERMANENTLY, body, .. }) => {
                let what = format!(
                    "the members refuse this node's writes, which stay in its directory: {}",
                    body.trim()
                );
                self.events.emit(Event::Warning { what });
                self.directory.unlogged().is_refused.set(1);
            }
            Err(why) => self.give_up_on_member(&why.to_string()),
        }
        env::sleep(RETRY_PAUSE).await;
        None
    }

    /// Switches to the next member. A failure is logged only once every member has been tried.
    pub fn give_up_on_member(&mut self, why: &str) {
        if self.members.len() <= self.failures + 1
            && self.warned_at.is_none_or(|at| WARN_EVERY <= env::since(at))
        {
            let node = self.member().id;
            let what = format!(
                "cannot hand over this node's writes to node {node}, and keeps trying: {}",
                why.trim()
            );
            self.events.emit(Event::Warning { what });
            self.warned_at = Some(env::now());
        }
        self.failures += 1;
    }

    /// Sends as much of the batch as fits into a request. Returns the results of its first writes.
    pub async fn send_queued(&mut self, batch: &Batch) -> Vec<Outcome> {
        let mut body = batch.queue.to_le_bytes().to_vec();
        for record in batch.writes.iter().map(|(sequence, write)| write_record(*sequence, write)) {
            if LARGE_BODY_BYTES_MAX < body.len() + 4 + record.len() {
                break;
            }
            body.put_u32_le(record.len() as u32);
            body.put_slice(&record);
        }
        let answer = self.post(PATH, &body).await.and_then(|text| serde_json::from_str::<Answer>(&text).ok());
        let replies =
            answer.and_then(|it| Some(Replies { bytes: from_hex(&it.replies)?.into(), ends: it.ends }));
        replies.iter().flat_map(delivery::outcomes).collect()
    }
}

fn decode(mut body: &[u8]) -> Option<Batch> {
    let (queue, mut writes) = (body.try_get_u64_le().ok()?, Vec::new());
    while let Ok(length) = body.try_get_u32_le() {
        writes.push(decode_write(body.split_off(..length as usize)?)?);
    }
    let group = writes.first()?.1.group;
    writes.iter().all(|(_, write)| write.group == group).then_some(Batch {
        queue,
        writes,
        is_handed_over: true,
    })
}

/// `POST /members/queued-writes`. The writes are checked against the access rules that this node knows.
pub async fn submit(context: &Context, request: &Request) -> Result<Response, Response> {
    let refuse = |status, why: &str| Response::text(status, format!("{why}\n"));
    let batch = decode(&request.body).ok_or_else(|| refuse(400, "the body is no list of writes"))?;
    let access = context.probe.groups().ok_or_else(|| refuse(503, "the node is starting; try again"))?;
    access.directory.check_served().map_err(|why| refuse(503, &why))?;
    former_nodes::admit(context, &access.directory, request).await?;
    if !delivery::confirm_users(access).await {
        return Err(refuse(503, "this node does not know the users yet"));
    }
    let (mut bytes, mut ends) = (Vec::new(), Vec::new());
    for outcome in delivery::submit(access, &batch).await {
        Writer::new(&mut bytes, Version::Resp2).bulk(&outcome.encode());
        ends.push(bytes.len() as u32);
    }
    match ends.is_empty() {
        true => Err(refuse(503, "the group did not answer")),
        false => Ok(Response::json(200, &serde_json::json!(Answer { replies: to_hex(&bytes), ends }))),
    }
}
