//! A node's side of proofs: it asks a question and collects the signatures, or signs what its replica has answered.

use super::{Proof, Question, Statement, is_signed};
use crate::epochs;
use crate::members::nodes::admins;
use crate::members::poll::{Answers, object, poll};
use crate::members::{Failure, Kind, signed};
use crate::network_split::former_nodes::own_key;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_catalog::Router;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Digest, GROUP_ONE, NodeId, Slot, SortedMap};
use quorate_core::crypto::Keyring;
use quorate_replica::context::Context;
use quorate_replica::groups::answers::Answer;
use quorate_replica::groups::{Directory, Group};
use quorate_replica::identity::members::{has_learners, initial_chain};
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::HTTP_TIMEOUT;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

pub const PATH: &str = "/proofs";
pub const SIGN_PATH: &str = "/proofs/sign";
/// How long a replica may take to reach the question.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(5);

fn unavailable(why: impl Into<String>) -> Failure {
    Failure::new(Kind::Unhealthy, why.into())
}

/// The question's batch, and the replica that owns its keys. Each signer finds that itself, because any other group would
/// report the keys as absent.
fn locate(directory: &Directory, question: &Question) -> Result<(Bytes, Arc<Group>), Failure> {
    if has_learners(directory.config()) {
        return Err(Failure::usage(
            "this cluster's default class tolerates only crashes, so nothing certifies its members; proofs need PBFT or HoneyBadger there",
        ));
    }
    let ((batch, keys), groups) = (question.batch().map_err(Failure::usage)?, directory.latest());
    let router = Router::new(groups.catalog.clone());
    let id = keys.first().map_or(GROUP_ONE, |key| router.group_of(key));
    if keys.iter().any(|key| router.group_of(key) != id) {
        return Err(Failure::usage("the keys are in different partitions; prove them one by one"));
    }
    let group = groups.all.get(&id).ok_or_else(|| unavailable(format!("group {id} is starting")))?;
    if !group.class.protocol.capabilities().is_byzantine() {
        let why = format!(
            "the class {:?} tolerates only crashes, so one node could have written anything to it",
            group.whole.name
        );
        return Err(Failure::usage(why));
    } else if !group.is_member || group.status.repairing.get() != 0 {
        return Err(unavailable(format!("this node has no sound replica of group {id}; ask another")));
    }
    Ok((batch, group.clone()))
}

/// Signs a statement, if this node's replica has answered its question at that slot and time.
pub async fn sign(directory: &Directory, statement: &Statement) -> Result<Value, Failure> {
    let (batch, group) = locate(directory, &statement.question)?;
    let find = async || group.store.answers.at(Slot(statement.slot), Digest::of(&batch));
    let answer = env::poll(ANSWER_WITHIN, PAUSE, find, Option::is_some)
        .await
        .filter(|it| it.time.0 == statement.time_ms);
    let answer = answer.ok_or_else(|| unavailable("this node's replica has not answered that question"))?;
    if directory.membership().latest().membership.epoch != statement.epoch {
        return Err(unavailable("this node is in another epoch"));
    }
    let (key, config) = (
        own_key(directory).await.ok_or_else(|| unavailable("this node cannot read its key"))?,
        directory.config(),
    );
    let signature = key.sign_hybrid(&statement.message(config.cluster.id, answer.digest));
    Ok(json!({ "node": config.node.id.0, "signature": to_hex(&signature.to_bytes()) }))
}

async fn ask(access: &GroupAccess, question: &Question) -> Result<Answer, Failure> {
    let ((batch, group), (give, take)) = (locate(&access.directory, question)?, once());
    access.caller.call(group.id, batch.clone(), true, move |result| give.give(result));
    if !matches!(env::timeout(ANSWER_WITHIN, take).await, Some(Some(Ok(_)))) {
        return Err(unavailable(format!("group {} has no leader or no quorum", group.id)));
    }
    let answer = group.store.answers.take_own(Digest::of(&batch));
    answer.ok_or_else(|| {
        unavailable("the replica has just answered another large question, or is being repaired; try again")
    })
}

pub async fn prove(context: &Context, access: &GroupAccess, question: Question) -> Result<Proof, Failure> {
    let (directory, Answer { slot, time, digest, reply, .. }) =
        (&access.directory, ask(access, &question).await?);
    let reply = reply.unwrap_or_default();
    if let Some(error) = reply.strip_prefix(b"-") {
        return Err(Failure::usage(format!(
            "the command fails: {}",
            String::from_utf8_lossy(error).trim_end()
        )));
    }
    let (config, current) = (directory.config(), directory.membership().latest());
    let (members, addresses) = (&current.membership, Vec::from_iter(admins(&current.membership)));
    let statement = Statement { question, slot: slot.0, time_ms: time.0, epoch: members.epoch };
    let (keys, message) =
        (Keyring::checking(members.signing_keys()), statement.message(config.cluster.id, digest));
    let signatures = |answers: &Answers| {
        let decode = |(_, it): &(String, Value)| {
            Some((u8::try_from(it["node"].as_u64()?).ok()?, it["signature"].as_str()?.to_owned()))
        };
        let is_valid = |it: &(u8, String)| {
            members.members.iter().any(|member| member.id == NodeId(it.0)) && is_signed(&keys, &message, it)
        };
        SortedMap::from_iter(answers.values.iter().filter_map(decode).filter(is_valid))
    };
    let body = &serde_json::to_vec(&statement).expect("plain data");
    let post = |address| async move {
        object(
            address,
            &Client::new(address, HTTP_TIMEOUT, &context.admin_access).post_body(SIGN_PATH, body).await?,
        )
    };
    let needed = usize::from(members.faulty) + 1;
    let signatures = signatures(
        &poll(&addresses, usize::MAX, Duration::ZERO, post, |answers| needed <= signatures(answers).len())
            .await,
    );
    if signatures.len() < needed {
        return Err(unavailable(format!(
            "{} nodes have signed the reply, but {needed} must; check that the nodes run",
            signatures.len()
        )));
    }
    let mut chain = initial_chain(config);
    chain.follow_all(epochs::certificates(directory).await.iter());
    if chain.latest().epoch < members.epoch {
        chain = signed::chain(config, &addresses, &context.admin_access).await;
    }
    let certificates = chain.charters().get(..members.epoch as usize);
    let certificates = certificates.ok_or_else(|| {
        unavailable(format!("no node has the certificate of epoch {}", chain.latest().epoch + 1))
    })?;
    Ok(Proof {
        cluster: config.cluster.id.to_string(),
        statement,
        reply: BASE64_STANDARD.encode(reply),
        signatures: signatures.into_iter().collect(),
        certificates: certificates.iter().map(|it| to_hex(it.body().bytes())).collect(),
        entries: Vec::new(),
    })
}
