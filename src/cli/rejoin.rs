//! `node.rejoin`: a node that has lost its data directory replaces the member that it was, at the same addresses.
//!
//! That member may have voted, so the node gets a new id and key. Both are in the data directory, whose file `member.toml` overrides the
//! configuration. The file `rejoining` holds the old id until the replacement has finished.

use crate::exit::{Exit, Failure};
use crate::init::member_toml_with_id;
use crate::output::Output;
use crate::{files, operator_key};
use quorate_control::members::blocking::write_charter;
use quorate_control::members::nodes::Nodes;
use quorate_control::members::{Control, Joiner, Options, Request, Signer};
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_node::startup::safeguards;
use quorate_replica::identity::keys;
use quorate_replica::identity::members::{self, plan};
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::{self, Resolved};
use quorate_runtime::fs;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::pkcs11::Purpose;
use quorate_runtime::io::restart;
use quorate_runtime::log::{Identity, superblock};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const REJOINING: &str = "rejoining";
/// The subdirectory to which the old contents of the data directory are moved.
const LEFT_OVER: &str = "before-rejoin";
const STEP_WAIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The id, the public keys and the region of a node that has the addresses of the member that it replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Successor {
    id: MemberId,
    key: PublicKey,
    signing_key: VerifyingKey,
    region: Option<String>,
}

impl Successor {
    pub fn parse(text: &str) -> Result<Successor, String> {
        let mut parts = text.trim().splitn(4, ':');
        let mut read = || {
            let id = MemberId::new(parts.next()?.parse().ok()?)?;
            let key = PublicKey::parse(parts.next()?).ok()?;
            let signing_key = VerifyingKey::parse(parts.next()?).ok()?;
            Some(Successor { id, key, signing_key, region: parts.next().map(String::from) })
        };
        read().ok_or_else(|| "it is not ID:KEY:KEY; copy it from the log of the node that rejoins".into())
    }

    fn of(config: &Resolved) -> Successor {
        let Member { key, signing_key, .. } = members::configured(config);
        Successor { id: config.member_id(), key, signing_key, region: config.region().map(String::from) }
    }

    /// Builds the request that replaces `old`. The node takes the addresses of `old`, or keeps its own if it
    /// is already a member.
    pub fn replace(&self, old: MemberId, now: &Membership) -> Result<Request, Failure> {
        let listed =
            plan::position_of(self.id, now).or(plan::position_of(old, now)).map_err(Failure::usage)?;
        let listed = now.members.iter().find(|it| it.id == listed).expect("it is a member");
        let Successor { id, key, signing_key, region } = self.clone();
        let member = Member { id: id.position(), key, signing_key, ..listed.clone() };
        Ok(Request::Replace(old, Joiner { id, member, region }))
    }
}

impl std::fmt::Display for Successor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}", self.id, self.key, self.signing_key)?;
        self.region.iter().try_for_each(|region| write!(f, ":{region}"))
    }
}

/// The oldest member with this node's peer address.
fn holder(config: &Resolved, now: &Membership) -> Option<MemberId> {
    let holders = now.members.iter().filter(|member| member.peer == config.own_member().peer);
    holders.map(|member| now.id_at(member.id)).min()
}

/// Queries the nodes, and returns their answers with the current membership. `None` unless a majority
/// answers.
fn find_members(config: &Resolved, access: &Access) -> Option<(Nodes, Membership)> {
    let nodes = Some(Nodes::find(config, &[], access)).filter(|nodes| !nodes.answers.is_empty())?;
    let now = match members::has_learners(config) {
        true => nodes.membership.clone(),
        false => {
            let token = Token::read(&config.admin.token_file).ok()?;
            block_on(Control::new(config, access.with_token(token), STEP_WAIT).members()).ok()?
        }
    };
    // Without a majority no replacement could finish, and the rest of the old directory may still be needed.
    (now.voters().len() / 2 < nodes.answers.len()).then_some((nodes, now))
}

/// Gives a node that has lost its data a new identity, after waiting until a majority answers. Returns
/// whether it did so.
pub(crate) fn prepare(config: &Resolved, file: &Path, output: Output) -> Result<bool, Failure> {
    let data = &config.node.dir;
    let is_lost = !superblock::path(data).exists() || safeguards::check_not_rolled_back(data).is_err();
    if !is_lost && members::check_not_removed(config).is_ok() {
        return Ok(false);
    }
    let access = crate::tls::access_for(config)?;
    let _alone =
        superblock::path(data).exists().then(|| superblock::lock(data)).transpose().map_err(io_failure)?;
    let mut found = find_members(config, &access);
    if found.is_none() {
        (output.progress())(
            "this node cannot use its data directory, and waits for a majority of the members in order to rejoin",
        );
    }
    while found.is_none() && is_lost {
        std::thread::sleep(RETRY_PAUSE);
        found = find_members(config, &access);
    }
    // If no member has this node's address, the node was removed or never was a member. The normal start
    // reports that.
    let Some((nodes, now)) = found else { return Ok(false) };
    let Some(old) = holder(config, &now) else { return Ok(false) };
    if let Some((address, _)) =
        nodes.answers.iter().find(|(address, _)| config.own_member().admin.as_ref() == Some(address))
    {
        return Err(Failure::usage(format!(
            "node {old} runs at {address}, so this process cannot take its place; stop it first"
        )));
    }
    let id =
        now.next_id().ok_or_else(|| Failure::usage("all 63 positions are taken; remove a node first"))?;
    if let Some(path) = [file, &config.admin.token_file].iter().find(|path| is_inside(path, data)) {
        return Err(Failure::usage(format!(
            "node.rejoin empties node.dir, but {} is in it; move that file",
            path.display()
        )));
    }
    let failure = |error: io::Error| Failure::io(data, "prepare it for a new member", &error);
    write_identity(config, [old, id]).map_err(failure)?;
    if members::has_learners(config) {
        let charter = data.join("charter");
        // An empty file says that the members are still the initial ones.
        fs::update(&charter, b"", 0o644).map_err(failure)?;
        write_charter(&now, nodes.signed_catalog(config, &access).as_ref(), &charter)?;
    }
    // The superblock comes last. Until it exists, a restart repeats the preparation.
    let identity = Identity { cluster: config.cluster.id.0, node: id.position() };
    superblock::create(data, identity, config.cluster.shards.into()).map_err(io_failure)?;
    (output.progress())(&format!("node {old} has lost its data, and rejoins as node {id}"));
    Ok(true)
}

fn io_failure(error: impl ToString) -> Failure {
    Failure::new(Exit::Io, error.to_string())
}

fn is_inside(path: &Path, directory: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| directory.canonicalize().is_ok_and(|it| path.starts_with(it)))
}

fn write_identity(config: &Resolved, [old, id]: [MemberId; 2]) -> io::Result<()> {
    let data = &config.node.dir;
    let text = match std::fs::read_to_string(&config.node.key_file) {
        Ok(text) => keys::successor(text.trim(), Purpose::Node)?,
        Err(_) => keys::generate(None, Purpose::Node, config.cluster.post_quantum)?,
    };
    std::fs::create_dir_all(data)?;
    move_aside(data)?;
    keys::write(&data.join("key"), &text)?;
    let key = keys::read(&data.join("key"))?;
    let member = config::Member {
        key: key.public(),
        signing_key: Some(key.signing().public()),
        ..config.own_member().clone()
    };
    let text = format!(
        "# Written by `quorate start`. It overrides the configuration, because this node has replaced node {old}.\n{}{}",
        member_toml_with_id("joined", id.get(), &member),
        config::regions::line("region", config.region())
    );
    fs::update(&data.join(REJOINING), format!("{old}\n").as_bytes(), 0o644)?;
    fs::update(&data.join(config::MEMBER_FILE), text.as_bytes(), 0o644)
}

/// Moves the data directory's contents into a new subdirectory of `LEFT_OVER`. Nothing is deleted: the files
/// may hold the only copy of queued writes, or of the audit trail.
fn move_aside(data: &Path) -> io::Result<()> {
    let mut entries = fs::list(data)?;
    entries.retain(|path| !path.ends_with(LEFT_OVER) && !path.ends_with("lost+found"));
    entries.sort_by_key(|path| *path != superblock::path(data));
    let numbered = |number: u32| data.join(LEFT_OVER).join(number.to_string());
    let to: PathBuf = (1..).map(numbered).find(|path| !path.exists()).expect("the numbers do not end");
    for path in entries {
        std::fs::create_dir_all(&to)?;
        fs::rename(&path, &to.join(path.file_name().unwrap_or_default()))?;
    }
    fs::sync_directory(data)
}

/// Carries out the node's unfinished replacement in the background. Returns whether there is one.
pub(crate) fn finish(config: &Resolved, file: &Path, output: Output) -> Result<bool, Failure> {
    let path = config.node.dir.join(REJOINING);
    let old = std::fs::read_to_string(&path).ok().and_then(|text| MemberId::new(text.trim().parse().ok()?));
    let Some(old) = old else { return Ok(false) };
    let mut access = crate::tls::access_for(config)?;
    let key_file =
        std::env::var_os("QUORATE_OPERATOR_KEY").map_or(file.with_file_name("operator.key"), PathBuf::from);
    let config = config.clone();
    let body = move || {
        let (successor, mut reported) = (Successor::of(&config), None);
        while let Err(Failure { message, .. }) = attempt(&config, old, &key_file, &access) {
            if reported.replace(message.clone()).is_none_or(|before| before != message) {
                (output.progress())(&format!(
                    "this node has not replaced node {old} yet: {message}. It keeps trying. An operator can run `quorate ctl members \
                     replace --id {old} --successor {successor}`"
                ));
            }
            std::thread::sleep(RETRY_PAUSE);
            // The certificate or the read token may have been replaced meanwhile.
            access = crate::tls::access_for(&config).unwrap_or(access);
        }
        // If the file stays, the next start finds nothing to do.
        let _ = std::fs::remove_file(&path);
        (output.progress())(&format!("node {} has replaced node {old}", successor.id));
    };
    let spawned = std::thread::Builder::new().name("rejoin".into()).spawn(body);
    spawned
        .map(|_| true)
        .map_err(|error| io_failure(format!("cannot start a thread: {error}; raise the limit of processes")))
}

/// Tries once to replace the member `old` with this node. Succeeds at once if that has already happened.
fn attempt(config: &Resolved, old: MemberId, key_file: &Path, access: &Access) -> Result<(), Failure> {
    let (_, now) = find_members(config, access)
        .ok_or_else(|| Failure::new(Exit::Error, "no majority of the members answers"))?;
    let (id, own) = (config.member_id(), members::configured(config));
    let has_joined = plan::has_joined(id, &own, &now);
    if has_joined && plan::has_left(old, &now) {
        return Ok(());
    }
    let was_member =
        members::stored::read(&config.node.dir).is_some_and(|it| plan::has_joined(id, &own, &it));
    if !has_joined && !was_member && !now.is_free(id) {
        // Another node has taken the new id first. Without a superblock, the restart chooses another one.
        std::fs::remove_file(superblock::path(&config.node.dir)).map_err(io_failure)?;
        return Err(io_failure(restart::now()));
    }
    let token = Token::read(&files::token_file(config)).map_err(io_failure)?;
    let load = || operator_key::load(key_file);
    let control =
        Control { signer: Signer::Load(&load), ..Control::new(config, access.with_token(token), STEP_WAIT) };
    let request = Successor::of(config).replace(old, &now)?;
    block_on(control.submit(&request, &Options::default()))
        .map(drop)
        .map_err(|stopped| stopped.failure.into())
}
