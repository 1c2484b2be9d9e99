//! Chooses the data directory of a bench. It is a new directory on the first real disk among the usual
//! locations, and is removed when the bench ends.

use super::error::LoadError;
use super::machine::Filesystem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The data directory of a run. It is removed on drop unless it is kept.
pub struct Place {
    dir: PathBuf,
    keep: bool,
}

impl Place {
    /// Creates the directory under `wanted`, or else under the first writable disk among the temporary
    /// directory, /var and the current directory. With `volatile`, an in-memory file system is accepted too.
    pub fn choose(wanted: Option<&Path>, volatile: bool) -> Result<Place, LoadError> {
        let candidates = match wanted {
            Some(dir) => vec![dir.to_path_buf()],
            None => usual_places(),
        };
        let mut refusal = None;
        for candidate in candidates {
            match Place::within(&candidate, wanted.is_some(), volatile) {
                Ok(place) => return Ok(place),
                // Report the first error, which concerns the location that users expect.
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        Err(refusal.expect("there is at least one candidate"))
    }

    /// Creates a new directory in `parent`. `wanted` means that the user has named `parent`, which is then
    /// created too.
    fn within(parent: &Path, wanted: bool, volatile: bool) -> Result<Place, LoadError> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("quorate-bench-{}-{count}", std::process::id()));
        let made = if wanted { std::fs::create_dir_all(&dir) } else { std::fs::create_dir(&dir) };
        made.map_err(|source| LoadError::file(&dir, "create it", source))?;
        let place = Place { dir, keep: false };
        match Filesystem::of(&place.dir) {
            Some(found) if found.is_memory() && !volatile => {
                Err(LoadError::NoDisk { path: parent.to_path_buf(), kind: found.kind })
            }
            _ => Ok(place),
        }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Keeps the directory, to investigate a failure.
    #[cfg(test)]
    pub(crate) fn keep(&mut self) {
        self.keep = true;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.keep {
            // A failed removal cannot be fixed here and does not affect the result.
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

fn usual_places() -> Vec<PathBuf> {
    let current = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("."));
    vec![std::env::temp_dir(), PathBuf::from("/var/tmp"), current]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memory_file_system_is_refused_if_writes_must_be_durable() {
        let memory = Path::new("/dev/shm");
        if Filesystem::of(memory).is_some_and(|found| found.is_memory()) {
            let refused = Place::choose(Some(memory), false).err().unwrap();
            assert!(matches!(&refused, LoadError::NoDisk { kind, .. } if kind == "tmpfs"), "{refused}");
            assert_eq!(refused.exit_code(), 2);
            let place = Place::choose(Some(memory), true).unwrap();
            assert!(place.path().is_dir());
            let path = place.path().to_path_buf();
            drop(place);
            assert!(!path.exists());
        }
        assert!(Place::choose(Some(Path::new("/proc")), true).is_err());
    }

    #[test]
    fn the_directory_is_removed_unless_kept() {
        let mut place = Place::choose(None, true).unwrap();
        let path = place.path().to_path_buf();
        place.keep();
        drop(place);
        assert!(path.is_dir());
        std::fs::remove_dir(&path).unwrap();
    }
}
