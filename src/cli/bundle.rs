//! Bundles: tar archives that hold the files of one node, of the operator, or of a bug report.

use crate::exit::Failure;
use crate::files::{NodeLayout, OPERATOR_TOKEN, make_dir};
use quorate_runtime::config::Layers;
use quorate_runtime::fs as durable;
use std::fs::File;
use std::io::{self, BufWriter, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

pub(crate) const DIRECTORY: &str = "bundles";
/// The configuration in the operator's bundle.
pub(crate) const CLUSTER: &str = "cluster.toml";
/// How much of a bundle is kept in memory while it is read.
const MEMORY_BYTES_MAX: u64 = 16 << 20;
/// The configuration is always read into memory.
const CONFIG_BYTES_MAX: u64 = 16 << 20;

pub(crate) struct Entry {
    pub path: PathBuf,
    pub mode: u32,
    pub content: Content,
}

pub(crate) enum Content {
    Directory,
    Bytes(Vec<u8>),
    /// The bytes are in this file.
    File(PathBuf),
}

impl Content {
    /// Its size, and its bytes.
    pub fn open(&self) -> io::Result<(u64, Box<dyn Read + '_>)> {
        Ok(match self {
            Content::Directory => (0, Box::new(io::empty())),
            Content::Bytes(bytes) => (bytes.len() as u64, Box::new(&bytes[..])),
            Content::File(path) => (path.metadata()?.len(), Box::new(File::open(path)?)),
        })
    }
}

pub(crate) fn write(path: &Path, entries: &[Entry]) -> Result<(), Failure> {
    let pack = || {
        let mut archive = tar::Builder::new(BufWriter::new(durable::stage(path, &[], 0o600)?));
        for Entry { path, mode, content } in entries {
            let (mut header, (size, bytes)) = (tar::Header::new_gnu(), content.open()?);
            header.set_entry_type(match content {
                Content::Directory => tar::EntryType::Directory,
                _ => tar::EntryType::Regular,
            });
            header.set_size(size);
            header.set_mode(*mode);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(quorate_runtime::io::clock::wall().0 / 1000);
            archive.append_data(&mut header, path, bytes)?;
        }
        let staged = archive.into_inner()?.into_inner()?;
        staged.as_file().sync_all()?;
        durable::publish(staged, path).map(drop)
    };
    pack().map_err(|error| Failure::io(path, "write it", &error))
}

pub(crate) fn is_config(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "toml") && path.components().count() == 1
}

/// Reads a bundle. Entries that do not fit in memory go to synced files in the directory `spool`, which the
/// caller removes.
pub(crate) fn read(path: &Path, spool: &Path) -> Result<Vec<Entry>, Failure> {
    let source: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(|error| Failure::io(path, "read it", &error))?),
    };
    let (mut archive, mut entries, mut space) = (tar::Archive::new(source), Vec::new(), MEMORY_BYTES_MAX);
    let invalid = |_| not_a_bundle(path);
    for entry in archive.entries().map_err(invalid)? {
        let mut entry = entry.map_err(invalid)?;
        let name = PathBuf::from_iter(
            entry.path().map_err(invalid)?.components().filter(|it| *it != Component::CurDir),
        );
        let (kind, size, mode) =
            (entry.header().entry_type(), entry.size(), entry.header().mode().map_err(invalid)? & 0o755);
        let is_plain = (kind.is_file() || kind.is_dir())
            && name.components().all(|it| matches!(it, Component::Normal(_)));
        let (copied, content) = match () {
            _ if !is_plain => return Err(not_a_bundle(path)),
            _ if kind.is_dir() => (0, Content::Directory),
            _ if size <= space || is_config(&name) && size <= CONFIG_BYTES_MAX => {
                let mut bytes = Vec::new();
                space = space.saturating_sub(size);
                (entry.read_to_end(&mut bytes).map_err(invalid)? as u64, Content::Bytes(bytes))
            }
            _ => {
                make_dir(spool)?;
                let file = spool.join(entries.len().to_string());
                let copied = copy_new(&mut entry, &file, mode);
                (copied.map_err(|error| Failure::io(&file, "write it", &error))?, Content::File(file))
            }
        };
        if copied != size {
            return Err(not_a_bundle(path));
        }
        entries.push(Entry { path: name, mode, content });
    }
    Ok(entries)
}

/// Writes and syncs a file that must not exist, and returns its size.
pub(crate) fn copy_new(from: &mut dyn Read, to: &Path, mode: u32) -> io::Result<u64> {
    let mut file = durable::write_new(to, &[], mode)?;
    let copied = io::copy(from, &mut file)?;
    file.sync_all().map(|()| copied)
}

pub(crate) fn not_a_bundle(path: &Path) -> Failure {
    Failure::usage(format!(
        "{} is not a whole bundle; copy it again from the directory {DIRECTORY} that `quorate init` or `restore` wrote",
        path.display()
    ))
}

/// Adds a file or directory under `dir`, if it exists.
fn gather(dir: &Path, path: &Path, entries: &mut Vec<Entry>) -> Result<(), Failure> {
    let (Ok(name), Ok(metadata)) = (path.strip_prefix(dir), path.metadata()) else { return Ok(()) };
    let unreadable = |error| Failure::io(path, "read it", &error);
    let content = if metadata.is_file() { Content::File(path.into()) } else { Content::Directory };
    entries.push(Entry { path: name.into(), mode: metadata.permissions().mode() & 0o777, content });
    let inner =
        if metadata.is_dir() { quorate_runtime::fs::list(path).map_err(unreadable)? } else { Vec::new() };
    inner.iter().try_for_each(|path| gather(dir, path, entries))
}

/// Collects the files that a configuration's settings name, except for the settings in `omitted`. The
/// configuration comes last, so that a truncated bundle has none.
fn named_by(config: &Path, omitted: &[&str], further: &[PathBuf]) -> Result<Vec<Entry>, Failure> {
    let (dir, layers, mut entries) =
        (quorate_runtime::fs::parent(config), Layers::from_file(config)?, Vec::new());
    let paths = layers.all().filter(|(knob, ..)| {
        knob.kind == quorate_runtime::config::knobs::Kind::Path && !omitted.contains(&knob.key)
    });
    for path in paths
        .filter_map(|(_, text, _)| text.map(PathBuf::from))
        .chain(further.iter().cloned())
        .chain([config.into()])
    {
        gather(dir, &dir.join(path), &mut entries)?;
    }
    Ok(entries)
}

fn save(config: &Path, name: &Path, entries: &[Entry]) -> Result<PathBuf, Failure> {
    let dir = config.with_file_name(DIRECTORY);
    let path = dir.join(name).with_extension("tar");
    make_dir(&dir).and_then(|()| write(&path, entries)).map(|()| path)
}

pub(crate) fn of_node(node: &NodeLayout) -> Result<PathBuf, Failure> {
    save(
        &node.config,
        Path::new(node.config.file_name().unwrap_or_default()),
        &named_by(&node.config, &[], &[])?,
    )
}

/// Writes the operator's bundle, which contains no node's key.
pub(crate) fn of_operator(
    first: &NodeLayout,
    keys: impl Iterator<Item = PathBuf>,
) -> Result<PathBuf, Failure> {
    let further = Vec::from_iter(keys.chain([OPERATOR_TOKEN, "ca.key"].map(PathBuf::from)));
    let mut entries =
        named_by(&first.config, &["node.dir", "node.key_file", "tls.cert_file", "tls.key_file"], &further)?;
    entries.last_mut().into_iter().for_each(|config| config.path = CLUSTER.into());
    let token = quorate_core::base::hex::to_hex(&quorate_runtime::io::entropy::random_bytes()) + "\n";
    entries
        .insert(0, Entry { path: "agent.token".into(), mode: 0o600, content: Content::Bytes(token.into()) });
    save(&first.config, Path::new("operator"), &entries)
}

/// Returns the shell command that installs a node's bundle on its host.
pub(crate) fn command(node: &NodeLayout, bundle: &Path) -> String {
    let host = node.peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    format!("  ssh {host} sudo quorate install - < {}\n", quoted(bundle))
}

/// Quotes a path as one shell word.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it)) {
        text
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
