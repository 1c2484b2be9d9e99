//! Lists the files of a data directory that a compaction does not erase and that may hold keys or values. All
//! calls block.
//!
//! Unknown files are listed too, so any new kind of file in the directory must be added here. Nothing is
//! deleted, because a file may be the only copy of acknowledged writes.

use super::compaction::Kept;
use crate::index_files::IndexFiles;
use crate::snapshot_files::{self, TEMPORARY};
use crate::value_files;
use quorate_runtime::config::Resolved;
use quorate_runtime::{fs, log};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The node's own files and directories that never hold a key or a value. Evidence has only digests and signatures.
const WITHOUT_DATA: &[&str] = &[
    "audit.pending",
    "backup.progress",
    "backup.stopped",
    "ballast",
    "charter",
    "crashes",
    "evidence",
    "former-nodes",
    "key",
    "members",
    "peers",
    "permits",
    "presigned",
    "rejoining",
    "rolled-back",
    "skipped-entries",
    "superblock",
    "token-key",
];
/// The extensions of settings and credentials, which an operator may keep in the directory too.
const OF_SETTINGS: &[&str] = &["toml", "charter", "key", "token", "password", "crt", "crl", "pem"];
/// The suffixes of other versions of a file.
const SUFFIXES: [&str; 4] = [TEMPORARY, ".next", ".new", ".standby"];

const REJOINED: &str = "it has the node's files from before a rejoin, which may be the only copy of queued or eventual writes; \
                        delete it, or move it off the node";
const FATAL: &str = "it has a log entry that stopped the node, which is the only copy of writes that were skipped; see \
                     `quorate inspect entry`, then delete it";
const UNKNOWN: &str = "the node does not use it, and cannot tell what it holds; delete it, or move it out of the data directory";

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Whether the name is `prefix`, a number and `suffix`.
fn is_numbered(name: &str, prefix: &str, suffix: &str) -> bool {
    let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Returns true for a file that a compaction erases or that holds no data.
type Rule = Box<dyn Fn(&Path) -> bool>;

/// The rule for the files in `directory`, or `None` if it is not one of the node's directories.
fn rule_of(directory: &Path, config: &Resolved) -> Option<Rule> {
    let data = &config.node.dir;
    if name_of(directory) == "snapshots" {
        let is_mark = |name: &str| [".fence", ".copy", ".discard"].iter().any(|it| is_numbered(name, "", it));
        return Some(Box::new(move |path| {
            snapshot_files::owner_of(path).is_some() || is_mark(name_of(path))
        }));
    }
    (0..config.cluster.shards).find_map(|shard| -> Option<Rule> {
        let (wal, indexes) = (log::directory(data, shard.into()), IndexFiles::of(data, shard));
        let is_archive = |name: &str| ["archive-1", "archive-2"].contains(&name);
        if directory == wal {
            Some(Box::new(move |path| is_numbered(name_of(path), "", ".wal") || is_archive(name_of(path))))
        } else if name_of(directory) == name_of(&wal).replacen("wal", "headers", 1) {
            // This directory has copies of the log files' headers. Each is emptied together with its log
            // file, so only one without its log file may hold data.
            let has_original =
                move |stem: &str| [stem, &format!("{stem}.wal")].iter().any(|it| fs::exists(&wal.join(it)));
            Some(Box::new(move |path| name_of(path).strip_suffix(".headers").is_some_and(&has_original)))
        } else if directory == value_files::directory(data, shard) {
            Some(Box::new(|path| [".values", ".index"].iter().any(|it| is_numbered(name_of(path), "", it))))
        } else if directory == indexes.directory() {
            Some(Box::new(crate::index_files::is_own))
        } else {
            None
        }
    })
}

/// Whether an entry of the data directory itself is erased by a compaction, or never holds data.
fn is_known(path: &Path, config: &Resolved) -> bool {
    let name = name_of(path);
    let name = SUFFIXES.iter().fold(name, |name, suffix| name.strip_suffix(suffix).unwrap_or(name));
    let tls = config.tls.iter().flat_map(|tls| {
        [&tls.ca_file, &tls.client_ca_file, &tls.crl_file]
            .into_iter()
            .flatten()
            .chain([&tls.cert_file, &tls.key_file])
    });
    let own = [&config.node.key_file, &config.node.charter_file, &config.admin.token_file];
    let mut configured = own.into_iter().chain(&config.admin.read_token_file).chain(tls);
    WITHOUT_DATA.contains(&name)
        || name == "deferred.log"
        || ["peers-", "damaged-log-"].iter().any(|prefix| is_numbered(name, prefix, ""))
        || name.rsplit_once('.').is_some_and(|(_, extension)| OF_SETTINGS.contains(&extension))
        || configured.any(|file| file.starts_with(path.with_file_name(name)))
}

/// Whether a file, or any below a directory, has a byte that is not zero. Links are not followed.
fn has_content(path: &Path) -> io::Result<bool> {
    let kind = path.symlink_metadata()?.file_type();
    if kind.is_dir() {
        return Ok(fs::list(path)?.iter().any(|inner| may_hold_data(inner)));
    }
    if !kind.is_file() {
        return Ok(false);
    }
    let (mut file, mut bytes) = (fs::File::open(path)?, vec![0; 64 << 10]);
    loop {
        match file.read(&mut bytes)? {
            0 => return Ok(false),
            len if bytes[..len].iter().any(|byte| *byte != 0) => return Ok(true),
            _ => {}
        }
    }
}

fn may_hold_data(path: &Path) -> bool {
    // The file system's own directory belongs to root.
    has_content(path)
        .unwrap_or_else(|error| error.kind() != io::ErrorKind::NotFound && name_of(path) != "lost+found")
}

/// The files in the data directory that a compaction leaves, and that may hold data.
pub(crate) fn foreign_files(config: &Resolved) -> Vec<Kept> {
    let (mut found, mut unreadable) = (Vec::<(PathBuf, &str)>::new(), Vec::new());
    let mut list = |directory: &Path| {
        fs::list(directory)
            .map_err(|error| unreadable.push(Kept::after_error(directory.into(), error)))
            .unwrap_or_default()
    };
    for path in list(&config.node.dir) {
        match (name_of(&path), rule_of(&path, config)) {
            (_, Some(is_own)) => {
                found.extend(list(&path).into_iter().filter(|it| !is_own(it)).map(|it| (it, UNKNOWN)))
            }
            ("before-rejoin", _) => found.push((path, REJOINED)),
            ("fatal-entries", _) => found.extend(list(&path).into_iter().map(|it| (it, FATAL))),
            _ if is_known(&path, config) => {}
            _ => found.push((path, UNKNOWN)),
        }
    }
    let found = found.into_iter().filter(|(path, _)| may_hold_data(path));
    found.map(|(path, why)| Kept { path, why: why.into() }).chain(unreadable).collect()
}
