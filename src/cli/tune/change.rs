//! Writes host settings, and keeps their old values so that `revert` can restore them.

use super::examine::value_of;
use super::host::Root;
use crate::{Exit, Failure};
use quorate_runtime::fs as durable;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path};

/// Where the old values are saved. It is under `/run`, because a reboot resets the settings too. Only root
/// can write there, unlike in a node's directory.
const SAVED_DIRECTORY: &str = "run/quorate-tune";
const SAVED_FILE: &str = "saved.json";

/// The value that each file had before the first `apply`.
type Saved = BTreeMap<String, String>;

#[derive(Debug, serde::Serialize)]
pub(super) struct Change {
    pub path: String,
    pub from: String,
    pub to: String,
    /// Why it has not taken effect.
    pub error: Option<String>,
}

impl Change {
    pub fn new(root: &Root, path: &str, to: &str) -> Change {
        let from = root.read(path).map(|content| value_of(path, &content)).unwrap_or_default();
        Change { path: path.into(), from, to: to.into(), error: None }
    }
}

pub(super) fn apply(root: &Root, changes: &mut [Change]) -> Result<(), Failure> {
    if changes.is_empty() {
        return Ok(());
    }
    let (_lock, mut saved) = (lock(root)?, load(root)?);
    for change in changes.iter() {
        saved.entry(change.path.clone()).or_insert_with(|| change.from.clone());
    }
    store(root, &saved)?;
    write_all(root, changes);
    Ok(())
}

/// Restores the saved values. Those that cannot be restored stay saved for another attempt.
pub(super) fn revert(root: &Root, is_dry_run: bool) -> Result<Vec<Change>, Failure> {
    let is_locked = !is_dry_run && root.0.join(SAVED_DIRECTORY).exists();
    let (_lock, mut saved) = (is_locked.then(|| lock(root)).transpose()?, load(root)?);
    // A file is gone if its device was unplugged.
    let changes = saved.iter().filter(|(path, _)| root.0.join(path).exists());
    let changes = changes.map(|(path, old)| Change::new(root, path, old));
    let mut changes: Vec<Change> = changes.filter(|change| change.from != change.to).collect();
    if is_locked {
        write_all(root, &mut changes);
        saved.retain(|path, _| changes.iter().any(|change| change.path == *path && change.error.is_some()));
        store(root, &saved)?;
    }
    Ok(changes)
}

/// Writes all changes, then reads them back. The check comes last, because one setting can overwrite another.
fn write_all(root: &Root, changes: &mut [Change]) {
    for change in changes.iter_mut() {
        change.error = write(root, &change.path, &change.to).err().map(|error| error.to_string());
    }
    for change in changes.iter_mut().filter(|change| change.error.is_none()) {
        let now = Change::new(root, &change.path, &change.to).from;
        change.error = (now != change.to).then(|| format!("it reads back as '{now}'"));
    }
}

fn write(root: &Root, path: &str, value: &str) -> io::Result<()> {
    // A copy of /sys can hold links into the real one.
    let file = root.0.join(path).canonicalize()?;
    if !["sys", "proc"].iter().any(|top| file.starts_with(root.0.join(top))) {
        return Err(io::Error::other(format!("it leads to {}, outside sys and proc", file.display())));
    }
    File::options().write(true).truncate(true).open(file)?.write_all(format!("{value}\n").as_bytes())
}

fn lock(root: &Root) -> Result<File, Failure> {
    let directory = root.0.join(SAVED_DIRECTORY);
    let file = fs::create_dir_all(&directory).and_then(|()| File::open(&directory));
    file.and_then(|file| file.lock().map(|()| file)).map_err(|error| cannot_save(&directory, &error))
}

fn load(root: &Root) -> Result<Saved, Failure> {
    let path = root.0.join(SAVED_DIRECTORY).join(SAVED_FILE);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Saved::new()),
        bytes => bytes.map_err(|error| Failure::io(&path, "read", &error))?,
    };
    let is_relative =
        |name: &String| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    serde_json::from_slice(&bytes).ok().filter(|saved: &Saved| saved.keys().all(is_relative)).ok_or_else(
        || {
            let path = path.display();
            Failure::new(
                Exit::Error,
                format!("{path} is damaged; remove it, and reboot to restore the old settings"),
            )
        },
    )
}

fn store(root: &Root, saved: &Saved) -> Result<(), Failure> {
    let path = root.0.join(SAVED_DIRECTORY).join(SAVED_FILE);
    let text = serde_json::to_string_pretty(saved).expect("strings are JSON");
    durable::replace(&path, text, 0o666).map_err(|error| cannot_save(&path, &error))
}

fn cannot_save(path: &Path, error: &io::Error) -> Failure {
    let path = path.display();
    Failure::new(Exit::Io, format!("{path}: cannot save the old values ({error}); run this command as root"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_does_not_stay_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root(directory.path().canonicalize().unwrap());
        fs::create_dir(root.0.join("sys")).unwrap();
        fs::write(root.0.join("sys/policy"), "old").unwrap();
        std::os::unix::fs::symlink("policy", root.0.join("sys/alias")).unwrap();
        let mut changes =
            [Change::new(&root, "sys/policy", "first"), Change::new(&root, "sys/alias", "second")];
        apply(&root, &mut changes).unwrap();
        assert_eq!(changes.map(|change| change.error), [Some("it reads back as 'second'".into()), None]);
        assert!(revert(&root, false).unwrap().iter().all(|change| change.error.is_none()));
        assert_eq!(root.read("sys/policy").unwrap(), "old");
    }
}
