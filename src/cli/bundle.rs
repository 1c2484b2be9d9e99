//! Bundles: small tar archives that hold the files of one node, of the operator, or of a bug report.

use crate::exit::Failure;
use crate::files::{NodeLayout, OPERATOR_TOKEN, make_dir};
use quorate_runtime::config::Layers;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

pub(crate) const DIRECTORY: &str = "bundles";
/// The configuration in the operator's bundle.
pub(crate) const CLUSTER: &str = "cluster.toml";
const BYTES_MAX: u64 = 64 << 20;

pub(crate) struct Entry {
    pub path: PathBuf,
    pub mode: u32,
    /// `None` for a directory.
    pub content: Option<Vec<u8>>,
}

pub(crate) fn write(path: &Path, entries: &[Entry]) -> Result<(), Failure> {
    let pack = || {
        let mut archive = tar::Builder::new(Vec::new());
        for Entry { path, mode, content } in entries {
            let (mut header, bytes) = (tar::Header::new_gnu(), content.as_deref().unwrap_or_default());
            header.set_entry_type(if content.is_some() {
                tar::EntryType::Regular
            } else {
                tar::EntryType::Directory
            });
            header.set_size(bytes.len() as u64);
            header.set_mode(*mode);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(quorate_runtime::io::clock::wall().0 / 1000);
            archive.append_data(&mut header, path, bytes)?;
        }
        quorate_runtime::fs::replace(path, archive.into_inner()?, 0o600)
    };
    pack().map_err(|error| Failure::io(path, "write it", &error))
}

pub(crate) fn read(path: &Path) -> Result<Vec<Entry>, Failure> {
    let source: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(|error| Failure::io(path, "read it", &error))?),
    };
    let mut archive = tar::Archive::new(source.take(BYTES_MAX));
    let unpack = |entry: io::Result<tar::Entry<_>>| {
        let (mut entry, mut bytes) = (entry?, Vec::new());
        let (path, kind) = (
            PathBuf::from_iter(entry.path()?.components().filter(|it| *it != Component::CurDir)),
            entry.header().entry_type(),
        );
        let is_plain = (kind.is_file() || kind.is_dir())
            && path.components().all(|it| matches!(it, Component::Normal(_)));
        if !is_plain || entry.read_to_end(&mut bytes)? as u64 != entry.size() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Entry { path, mode: entry.header().mode()? & 0o755, content: kind.is_file().then_some(bytes) })
    };
    archive.entries().and_then(|entries| entries.map(unpack).collect()).map_err(|_| not_a_bundle(path))
}

pub(crate) fn not_a_bundle(path: &Path) -> Failure {
    Failure::usage(format!(
        "{} is not a whole bundle; copy it again from the directory {DIRECTORY} that `quorate init --hosts` wrote",
        path.display()
    ))
}

/// Adds a file or directory under `dir`, if it exists.
fn gather(dir: &Path, path: &Path, entries: &mut Vec<Entry>) -> Result<(), Failure> {
    let (Ok(name), Ok(metadata)) = (path.strip_prefix(dir), path.metadata()) else { return Ok(()) };
    let unreadable = |error| Failure::io(path, "read it", &error);
    let content = metadata.is_file().then(|| std::fs::read(path)).transpose().map_err(unreadable)?;
    entries.push(Entry { path: name.into(), mode: metadata.permissions().mode() & 0o777, content });
    let inner =
        if metadata.is_dir() { quorate_runtime::fs::list(path).map_err(unreadable)? } else { Vec::new() };
    inner.iter().try_for_each(|path| gather(dir, path, entries))
}

/// The files that the settings of a configuration name, but for those in `omitted`. The configuration comes last, so that a bundle that
/// is cut off has none.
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

/// It has no key of a node.
pub(crate) fn of_operator(
    first: &NodeLayout,
    keys: impl Iterator<Item = PathBuf>,
) -> Result<PathBuf, Failure> {
    let further = Vec::from_iter(keys.chain([OPERATOR_TOKEN, "ca.key"].map(PathBuf::from)));
    let mut entries =
        named_by(&first.config, &["node.dir", "node.key_file", "tls.cert_file", "tls.key_file"], &further)?;
    entries.last_mut().into_iter().for_each(|config| config.path = CLUSTER.into());
    let token = quorate_core::base::hex::to_hex(&quorate_runtime::io::entropy::random_bytes()) + "\n";
    entries.insert(0, Entry { path: "agent.token".into(), mode: 0o600, content: Some(token.into()) });
    save(&first.config, Path::new("operator"), &entries)
}

/// The line that brings a node's bundle to its host.
pub(crate) fn command(node: &NodeLayout, bundle: &Path) -> String {
    let host = node.peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    format!("  ssh {host} sudo quorate install - < {}\n", quoted(bundle))
}

/// A path as one word of a shell.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it)) {
        text
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
