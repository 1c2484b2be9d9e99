//! Probes this machine for what files cannot tell: whether io_uring works, and how long a sync takes.

use super::host::Root;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const BLOCK: [u8; 4096] = [0xA5; 4096];
const WRITES_MAX: usize = 500;
const MEASURE_FOR: Duration = Duration::from_secs(2);

/// Reports whether io_uring is allowed. On the real machine it tries the system call, because a seccomp
/// filter can refuse what the sysctl allows.
pub(super) fn io_uring(root: &Root) -> Option<String> {
    if root.is_this_machine() {
        return Some(
            io_uring::IoUring::new(1).map_or_else(|error| format!("refused: {error}"), |_| "allowed".into()),
        );
    }
    root.read("proc/sys/kernel/io_uring_disabled").map(|value| match value.as_str() {
        "0" => "allowed".into(),
        _ => format!("kernel.io_uring_disabled = {value}"),
    })
}

/// The median and the 99th percentile of synced writes. Like the log, it overwrites blocks that the file already has.
pub(super) fn sync_micros(directory: &Path) -> std::io::Result<(u64, u64)> {
    let file = tempfile::tempfile_in(directory)?;
    file.write_all_at(&BLOCK.repeat(WRITES_MAX), 0)?;
    file.sync_all()?;
    let (started, mut micros) = (Instant::now(), Vec::new());
    while micros.is_empty() || (micros.len() < WRITES_MAX && started.elapsed() < MEASURE_FOR) {
        let before = Instant::now();
        file.write_all_at(&BLOCK, (micros.len() * BLOCK.len()) as u64)?;
        file.sync_data()?;
        micros.push(before.elapsed().as_micros() as u64);
    }
    micros.sort_unstable();
    Ok((micros[micros.len() / 2], micros[micros.len() * 99 / 100]))
}
