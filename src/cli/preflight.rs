//! What `quorate config check` examines besides the settings: the files, addresses and kernel that `start` needs.
//!
//! It changes nothing and binds none of the node's ports, so it is safe beside a running node.

use quorate_core::crypto::SecretKey;
use quorate_core::wire::members::MemberId;
use quorate_node::admin::service;
use quorate_replica::identity::keys::Secrets;
use quorate_replica::identity::members::{self, plan};
use quorate_replica::snapshot_files::load;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::process;
use quorate_runtime::log::superblock::{self, SuperblockError};
use quorate_runtime::log::{self, Identity, LogError};
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::net::{ToSocketAddrs, UdpSocket};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// The outcome of all checks.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Each of these keeps the node from starting, or from working once it has.
    pub problems: Vec<String>,
    /// What could not be checked.
    pub notes: Vec<String>,
}

pub(super) fn examine(config: &Resolved) -> Findings {
    // `start` also raises the memlock limit before it checks it.
    process::raise_locked_memory();
    let mut notes = Vec::new();
    let results = [
        key(config, &mut notes),
        Token::read(&config.admin.token_file).map(drop).map_err(|error| error.to_string()),
        config
            .admin
            .read_token_file
            .iter()
            .try_for_each(|file| Token::read(file).map(drop))
            .map_err(|error| quorate_runtime::http::token::about_read_token(&error)),
        crate::tls::check(config, &mut notes),
        members::certificates(config).map(drop).map_err(|error| error.to_string()),
        data(config, &mut notes),
        addresses(config, &mut notes),
        listener("client.listen", &config.client.listen),
        config.client.cluster_listen().map_or(Ok(()), |address| listener("client.cluster_port", &address)),
        listener("peer.listen", &config.peer.listen),
        listener("admin.listen", &config.admin.listen),
        service::check_io_uring(config.io.backend).map_err(|error| error.to_string()),
    ];
    notes.extend(quorate_node::resource_warnings(config));
    Findings { problems: results.into_iter().filter_map(Result::err).collect(), notes }
}

/// Checks that the node's key file, or its next key, matches the public key that the other nodes expect.
fn key(config: &Resolved, notes: &mut Vec<String>) -> Result<(), String> {
    let Secrets { own, next } = Secrets::read(config).map_err(|error| error.to_string())?;
    let (id, file) = (config.node.id, config.node.key_file.display());
    let stored = members::stored::read(&config.node.dir)
        .filter(|now| members::has_learners(config) && plan::is_member(config.member_id(), now));
    let stored = stored.and_then(|now| now.members.into_iter().find(|member| member.id == id));
    let listed = stored.map_or(config.own_member().key, |member| member.key);
    if own.public() == listed || next.as_ref().map(SecretKey::public) == Some(listed) {
        return Ok(());
    }
    if listed != config.own_member().key {
        return Err(format!(
            "the keys of node {id} were rotated, and neither {file} nor {file}.next has the current one; restore both files, or replace the node"
        ));
    }
    let cure = format!("set node.key_file to the key that `quorate init` wrote for node {id}");
    if let Some(owner) = config.cluster.members.iter().find(|member| member.key == own.public()) {
        return Err(format!("the key file {file} belongs to node {}, not to node {id}; {cure}", owner.id));
    }
    // A rotated key is listed in the replicated state only. Every rotation leaves a next key beside the node's own.
    if config.group.protocol.capabilities().is_reconfigurable()
        && !members::has_learners(config)
        && next.is_some()
    {
        notes.push(format!(
            "the key in {file} has been rotated, so it was not compared with the configuration"
        ));
        return Ok(());
    }
    Err(format!(
        "the key file {file} has the public key {}, but the configuration lists {listed} for node {id}, so the other \
         nodes would reject it; {cure}",
        own.public()
    ))
}

/// Compares the configuration's addresses with the membership stored in the data directory.
fn addresses(config: &Resolved, notes: &mut Vec<String>) -> Result<(), String> {
    let Some(now) = members::stored::read(&config.node.dir) else { return Ok(()) };
    let others = config.cluster.members.iter().filter(|member| member.id != config.node.id);
    let differences =
        others.filter_map(|member| members::address_differences(MemberId::at(member.id, 0)?, member, &now));
    notes.extend(
        differences.map(|text| format!("{text}; update this file, or run `quorate ctl members readdress`")),
    );
    members::check_addresses(config, &now)
}

/// Checks the data directory: its identity, its permissions and, unless the node is running, its log.
fn data(config: &Resolved, notes: &mut Vec<String>) -> Result<(), String> {
    let (dir, identity) = (&config.node.dir, Identity { cluster: config.cluster.id.0, node: config.node.id });
    quorate_node::startup::safeguards::check_not_rolled_back(dir).map_err(|error| error.to_string())?;
    members::check_not_removed(config).map_err(|error| error.to_string())?;
    let file = superblock::path(dir);
    let bytes = fs::read(&file).map_err(|error| match error.kind() {
        ErrorKind::NotFound => SuperblockError::Missing { file: file.clone() }.to_string(),
        _ => no_access(&file, &error),
    })?;
    let found = superblock::validate(&file, &bytes, Some(identity)).map_err(|error| error.to_string())?;
    if found.membership != [0; 32] && found.membership != config.membership().0 {
        return Err(SuperblockError::Regrouped { file }.to_string());
    }
    let shards = 0..u16::from(config.cluster.initial_shards);
    can_write(&file).map_err(|error| no_access(&file, &error))?;
    can_create_in(dir).map_err(|error| no_access(dir, &error))?;
    shards.clone().try_for_each(|shard| can_use(&log::directory(dir, shard)))?;
    // A start creates these two if they are missing.
    [load::snapshots(dir), load::evidence(dir)]
        .iter()
        .filter(|dir| dir.exists())
        .try_for_each(|dir| can_use(dir))?;
    if !found.established {
        return Ok(());
    }
    if !is_listed_as_locked(&file) {
        let check = |shard| match log::inspect::log(dir, identity, shard, &mut |_, _| (), &mut |_| ())? {
            report if found.generation < report.generation => {
                Err(LogError::Generation { log: report.generation, superblock: found.generation + 1 })
            }
            report if 0 < report.segments => Ok(()),
            _ => Err(LogError::Wiped { directory: log::directory(dir, shard) }),
        };
        let Err(error) = shards.into_iter().try_for_each(check) else { return Ok(()) };
        // `/proc/locks` does not list a node in another container, so try the lock itself. That comes last,
        // because holding it would make a concurrent start fail.
        if !matches!(superblock::lock(dir), Err(SuperblockError::InUse { .. })) {
            return Err(error.to_string());
        }
    }
    notes.push("the node is running, so its log was not read".into());
    Ok(())
}

/// Whether the kernel lists a lock on this file, such as `1: FLOCK ADVISORY WRITE 4711 08:01:393222 0 EOF`.
fn is_listed_as_locked(file: &Path) -> bool {
    let (Ok(locks), Ok(file)) = (fs::read_to_string("/proc/locks"), fs::metadata(file)) else { return false };
    let name = format!(" {:02x}:{:02x}:{} ", libc::major(file.dev()), libc::minor(file.dev()), file.ino());
    locks.lines().any(|line| line.contains("FLOCK") && line.contains(&name))
}

/// Whether this user may add files to a directory and write those that are in it.
fn can_use(dir: &Path) -> Result<(), String> {
    let entries =
        can_create_in(dir).and_then(|()| fs::read_dir(dir)).map_err(|error| no_access(dir, &error))?;
    for path in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()) {
        match can_write(&path) {
            // A running node renames and removes files.
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(no_access(&path, &error)),
            _ => (),
        }
    }
    Ok(())
}

fn can_write(file: &Path) -> io::Result<()> {
    OpenOptions::new().read(true).write(true).open(file).map(drop)
}

/// Asks for a file without a name, which leaves no trace. The kernel checks permissions first, so "unsupported" means allowed.
fn can_create_in(dir: &Path) -> io::Result<()> {
    match OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).open(dir) {
        Err(error) if error.raw_os_error() != Some(libc::EOPNOTSUPP) => Err(error),
        _ => Ok(()),
    }
}

fn no_access(path: &Path, error: &io::Error) -> String {
    format!(
        "{}: {error}; it must exist, and the user that runs the node must be able to read and write it",
        path.display()
    )
}

fn listener(key: &str, address: &str) -> Result<(), String> {
    if address.contains('/') {
        let dir = Path::new(address).parent().unwrap_or(Path::new("/"));
        return can_create_in(dir)
            .map_err(|error| format!("{key} is {address}, in {}", no_access(dir, &error)));
    }
    let found = address.to_socket_addrs().map_err(|error| {
        format!("{key} is {address}, which cannot be resolved ({error}); correct the name or set {key}")
    })?;
    // Any free UDP port shows whether the address is this machine's, and takes nothing from a node that starts meanwhile.
    let is_local = |mut address: std::net::SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    };
    match found.into_iter().any(is_local) {
        true => Ok(()),
        false => Err(format!(
            "{key} is {address}, which is not an address of this machine; run the check on the node's host, or set {key}"
        )),
    }
}
