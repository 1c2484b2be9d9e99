//! Decides whether a member accepts the writes that a removed node hands over.
//!
//! The membership forgets removed nodes, so each node records the last removed node of each position in the
//! file `former-nodes`: its signing key, and whether it was proven Byzantine. The admin token is enough to
//! authorise a handover, except in a zero-trust cluster. There an expelled node has that token too, so the
//! request must be signed by a recorded node. A node that joins later copies the records of the other nodes.

use crate::members::nodes::{admins, ask_all};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Arrange, Digest, NodeId, NodeSet, level};
use quorate_core::crypto::{Keyring, Signature, SigningKey, VerifyingKey};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::identity::keys::Secrets;
use quorate_replica::identity::members::plan::has_left;
use quorate_replica::sync::env::{self, fs};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::message::{Request, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

const FILE_NAME: &str = "former-nodes";
const PERIOD: Duration = Duration::from_secs(1);
/// The HTTP status of a permanent refusal, which no retry can change.
pub(super) const REFUSED_PERMANENTLY: u16 = 410;

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
struct FormerNode {
    id: u32,
    signing_key: String,
    is_byzantine: bool,
}

/// Reads the file. A missing or damaged file counts as empty.
async fn read(directory: &Directory) -> Vec<FormerNode> {
    let path = directory.config().node.dir.join(FILE_NAME);
    let bytes = env::unblock(move || fs::read(&path)).await.unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn proven_faulty(context: &Context) -> NodeSet {
    context.status.proofs().iter().map(|(proven, _)| NodeId(proven.node)).collect()
}

/// Adds to the file, which keeps the last node at each position. Returns false if that fails; a full disk is reported elsewhere.
async fn add(directory: &Directory, new: Vec<FormerNode>) -> bool {
    if new.is_empty() {
        return true;
    }
    let mut all = [read(directory).await, new].concat();
    let position = |node: &FormerNode| MemberId::new(node.id).map(MemberId::position);
    all.arrange_by_key(|node| (position(node), Reverse((node.id, node.is_byzantine))));
    all.dedup_by_key(|node| position(node));
    let (path, text) = (directory.config().node.dir.join(FILE_NAME), json!(all).to_string());
    env::unblock(move || fs::replace(&path, text, 0o600)).await.is_ok()
}

/// `GET /members/former`.
pub async fn show(context: &Context) -> Response {
    let Some(directory) = context.probe.groups().map(|access| &access.directory) else {
        return Response::text(503, "this node is starting\n");
    };
    let cluster = directory.config().cluster.id.to_string();
    Response::json(200, &json!({"cluster": cluster, "former_nodes": read(directory).await}))
}

/// Fetches the other members' records, and returns those that more than f members report. `None` unless a
/// majority answers.
async fn inherited(
    directory: &Directory,
    membership: &Membership,
    access: &Access,
) -> Option<Vec<FormerNode>> {
    let answers =
        ask_all(&Vec::from_iter(admins(membership)), "/members/former", directory.config(), access).await;
    let list = |(_, answer): &(String, Value)| Vec::<FormerNode>::deserialize(&answer["former_nodes"]).ok();
    let lists = Vec::from_iter(answers.iter().filter_map(list));
    let faulty = if directory.needs_signed_nodes() { (membership.members.len() - 1) / 3 } else { 0 };
    let is_attested = |node: &&FormerNode| faulty < lists.iter().filter(|it| it.contains(node)).count();
    let attested = lists.iter().flatten().filter(is_attested).cloned().collect();
    (membership.members.len() / 2 < lists.len()).then_some(attested)
}

/// Keeps the file up to date.
pub async fn record(context: Rc<Context>) {
    let Some(directory) = context.probe.groups().map(|access| &access.directory) else { return };
    let mut before = context.membership.latest();
    let mut must_inherit = directory.config().cluster.joined.is_some();
    loop {
        let proven_before = proven_faulty(&context);
        env::sleep(PERIOD).await;
        let (now, proven) = (context.membership.latest(), proven_faulty(&context).or(proven_before));
        let id_of = |position| before.membership.id_at(position);
        let left = before.membership.members.iter().filter(|it| has_left(id_of(it.id), &now.membership));
        let left = left.map(|member| FormerNode {
            id: id_of(member.id).get(),
            signing_key: member.signing_key.to_string(),
            is_byzantine: proven.contains(member.id),
        });
        if add(directory, left.collect()).await {
            before = now;
        }
        if must_inherit
            && !before.membership.retired.is_empty()
            && level::V6 <= context.status.facts().feature_level
            && let Some(records) = inherited(directory, &before.membership, &context.admin_access).await
        {
            must_inherit = !add(directory, records).await;
        }
    }
}

fn signed_text(directory: &Directory, path: &str, body: &[u8]) -> Vec<u8> {
    [&b"quorate handover 1"[..], &directory.config().cluster.id.0, &Digest::of(body).0, path.as_bytes()]
        .concat()
}

/// Returns this node's signing key, as listed in the last membership that it knows.
pub(crate) async fn own_key(directory: &Directory) -> Option<SigningKey> {
    let config = directory.config().clone();
    let (position, current) = (config.node.id, directory.membership().latest());
    let Secrets { own, next } = env::unblock(move || Secrets::read(&config).ok()).await?;
    let listed = current.membership.signing_keys().find(|(node, _)| *node == position).map(|(_, key)| key);
    // The membership may no longer list this node. Then the next key is the one in force, unless a rotation
    // was interrupted.
    Some(next.filter(|next| listed.is_none_or(|key| key == next.signing().public())).unwrap_or(own).signing())
}

/// Appends this node's id and its signature of the request to `path`, as a query.
pub(super) fn signed_path(
    directory: &Directory,
    key: Option<&SigningKey>,
    path: &str,
    body: &[u8],
) -> String {
    let signature = key.map(|key| to_hex(&key.sign(&signed_text(directory, path, body)).0));
    format!("{path}?id={}&signature={}", directory.config().member_id(), signature.unwrap_or_default())
}

/// Checks the sender of a handover, and returns its id. A node of release 0.3.0 sends no id.
pub(super) async fn admit(
    context: &Context,
    directory: &Directory,
    request: &Request,
) -> Result<Option<MemberId>, Response> {
    let id = request.parameter("id").and_then(|id| MemberId::new(id.parse().ok()?));
    let all = read(directory).await;
    let known = all.iter().find(|node| Some(node.id) == id.map(MemberId::get));
    if let Some(FormerNode { id, is_byzantine: true, .. }) = known {
        return Err(Response::text(REFUSED_PERMANENTLY, format!("node {id} was expelled as Byzantine\n")));
    }
    let is_signed = || {
        let key = VerifyingKey::parse(&known?.signing_key).ok()?;
        let signature = Signature(from_hex(request.parameter("signature")?)?.try_into().ok()?);
        let (position, text) = (id?.position(), signed_text(directory, &request.path, &request.body));
        Keyring::checking([(position, key)]).verify(position, &text, &signature).then_some(())
    };
    if directory.latest().catalog.policy().is_some() && is_signed().is_none() {
        let why =
            "in a zero-trust cluster this needs the signature of a node whose removal this member has seen\n";
        return Err(Response::text(403, why));
    }
    match id.filter(|id| !has_left(*id, &context.membership.latest().membership)) {
        Some(id) => {
            Err(Response::text(503, format!("this member has not heard that node {id} was removed\n")))
        }
        None => Ok(id),
    }
}

#[test]
fn the_format_is_fixed() {
    let nodes = [FormerNode { id: 66, signing_key: "ab".into(), is_byzantine: true }];
    let text = r#"[{"id":66,"signing_key":"ab","is_byzantine":true}]"#;
    assert_eq!(serde_json::from_str::<Vec<FormerNode>>(text).unwrap(), nodes);
}
