//! Temporary directories for tests and demos, removed on drop.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory that is removed when dropped.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory in the system's temporary directory. `name` only helps people to recognise it.
    pub fn new(name: &str) -> Scratch {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        Scratch::at(std::env::temp_dir().join(format!("quorate-{name}-{}-{count}", std::process::id())))
    }
    /// Creates the directory at `path`, which nothing else may use.
    fn at(path: PathBuf) -> Scratch {
        std::fs::create_dir_all(&path).expect("the temporary directory can be written");
        Scratch(path)
    }
    pub fn path(&self) -> &Path {
        &self.0
    }
}
impl Drop for Scratch {
    fn drop(&mut self) {
        // A failure is ignored. The directory holds no secret of a lasting cluster.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
