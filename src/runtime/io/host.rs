//! The hardware, kernel and file system of this machine, for reports.

use crate::config::auto::mounts::{self, Mount};
use crate::io::driver::{ALIGN, OpenOptions, run_alone};
use crate::io::{Buffer, Driver, Op, Uring, UringOptions, affinity, clock};
use quorate_core::base::Arrange;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// A description of the machine that ran the benchmark.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct Host {
    /// The kernel release, as `uname -r` prints it.
    pub kernel: String,
    /// The processor's model name.
    pub cpu: String,
    /// The number of cores that this process may use.
    pub cores: usize,
    /// The machine's total memory, in bytes.
    pub memory_bytes: u64,
    /// The file system that the nodes write to, if they run on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filesystem: Option<Filesystem>,
    /// The microseconds that a synced 4 KiB write takes on that file system while it is idle (median of 64).
    /// Results from a disk that takes 15 say little about one that takes 150 or 1,500.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_write_us: Option<f64>,
}

/// A file system.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq)]
pub struct Filesystem {
    /// The type, as `mount` shows it: ext4, xfs, tmpfs.
    pub kind: String,
    /// The device or other source.
    pub source: String,
    /// The file system's mount point.
    pub mount: PathBuf,
}

impl Filesystem {
    /// Whether the file system is in memory, so that nothing on it is durable.
    pub fn is_memory(&self) -> bool {
        matches!(self.kind.as_str(), "tmpfs" | "ramfs" | "devtmpfs" | "rootfs")
    }

    /// The file system that contains `path`, or `None` if the kernel does not say.
    pub fn of(path: &Path) -> Option<Filesystem> {
        let path = path.canonicalize().ok()?;
        find_mount(&std::fs::read_to_string("/proc/self/mountinfo").ok()?, &path)
    }
}

/// Finds the mount with the longest mount point above `path`. Among equal ones it takes the last, which hides
/// the others (proc(5), mountinfo).
fn find_mount(table: &str, path: &Path) -> Option<Filesystem> {
    let above = mounts::parse(table).into_iter().filter(|mount| path.starts_with(&mount.point));
    let Mount { file_system, source, point, .. } = above.max_by_key(|mount| mount.point.len())?;
    Some(Filesystem { kind: file_system, source, mount: point.into() })
}

impl Host {
    /// Describes this machine. `dir` is where the nodes write.
    pub fn look(dir: Option<&Path>) -> Host {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name));
            line.and_then(|line| line.split_once(':')).map(|(_, value)| value.trim().to_string())
        };
        let memory = field(&read("/proc/meminfo"), "MemTotal").unwrap_or_default();
        let memory_kib: u64 = memory.trim_end_matches(" kB").parse().unwrap_or(0);
        Host {
            kernel: read("/proc/sys/kernel/osrelease").trim().to_string(),
            cpu: field(&read("/proc/cpuinfo"), "model name")
                .unwrap_or_else(|| std::env::consts::ARCH.to_string()),
            cores: affinity::cores().len(),
            memory_bytes: memory_kib * 1024,
            filesystem: dir.and_then(Filesystem::of),
            sync_write_us: dir.and_then(sync_write_us),
        }
    }
}

/// The name of this host.
pub fn name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// The number of synced writes in the probe, each to a different block.
const SYNCED_WRITES: u64 = 64;

/// The median duration of a synced write in `dir`, in microseconds, or `None` if it cannot be measured.
fn sync_write_us(dir: &Path) -> Option<f64> {
    let path = dir.join("sync-probe");
    let mut driver =
        Uring::new(UringOptions { write_buffers: 0, ..UringOptions::from_environment() }).ok()?;
    let file = driver.open(&path, OpenOptions { create: true, write: true, direct: true }).ok()?;
    let mut write = |at: u64| {
        let mut buffer = Buffer::unregistered(ALIGN);
        buffer.len = ALIGN;
        let start = clock::monotonic();
        let op = Op::Write { file, offset: at * ALIGN as u64, buffer, durable: true };
        run_alone(&mut driver, op).ok()?;
        Some(clock::monotonic().since(start).as_nanos() as f64 / 1000.0)
    };
    let times: Option<Vec<f64>> = (0..SYNCED_WRITES).map(&mut write).collect();
    driver.close_file(file);
    // If this fails, the file is removed later with its directory.
    let _ = std::fs::remove_file(&path);
    let mut times = times?;
    times.arrange_by(f64::total_cmp);
    Some(times[times.len() / 2].round())
}

/// Creates a file that occupies `bytes` of the disk. It stays sparse if the file system cannot preallocate.
pub fn allocate(path: &Path, bytes: u64) -> std::io::Result<()> {
    let file = std::fs::File::create(path)?;
    // SAFETY: the call takes no pointer.
    let result = unsafe { libc::fallocate(std::os::fd::AsRawFd::as_raw_fd(&file), 0, 0, bytes as i64) };
    match std::io::Error::last_os_error() {
        _ if result == 0 => Ok(()),
        error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => file.set_len(bytes),
        error => file.set_len(0).and(Err(error)),
    }
}

/// Frees the blocks within a range of a file, which then reads as zeros. Returns false where the file system has no holes.
pub fn punch_hole(file: &crate::fs::File, offset: u64, bytes: u64) -> std::io::Result<bool> {
    let Some(file) = file.in_kernel() else {
        return std::os::unix::fs::FileExt::write_all_at(file, &vec![0; bytes as usize], offset)
            .map(|()| true);
    };
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: the call takes no pointer.
    match unsafe { libc::fallocate(std::os::fd::AsRawFd::as_raw_fd(file), mode, offset as i64, bytes as i64) }
    {
        0 => Ok(true),
        _ => Some(std::io::Error::last_os_error())
            .filter(|it| it.kind() != std::io::ErrorKind::Unsupported)
            .map_or(Ok(false), Err),
    }
}

/// The free and the total bytes of the file system at `path`.
pub fn space(path: &Path) -> Option<[u64; 2]> {
    let directory = std::fs::File::open(path).ok()?;
    // SAFETY: all zero is a valid `statvfs`, and it outlives the call.
    let found = unsafe {
        let mut found: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(std::os::fd::AsRawFd::as_raw_fd(&directory), &mut found) == 0).then_some(found)?
    };
    // Like `df`, this counts the blocks that are reserved for root neither as used nor as free.
    let usable = found.f_blocks.saturating_sub(found.f_bfree).saturating_add(found.f_bavail);
    Some([found.f_bavail, usable].map(|blocks| blocks.saturating_mul(found.f_frsize)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_newest_mount_counts() {
        let table = "22 1 8:1 / / rw - ext4 /dev/vda rw\n\
            30 22 0:20 / /tmp rw - tmpfs tmpfs rw\n\
            31 30 8:2 / /tmp/a\\040b rw,x shared:1 - xfs /dev/vdb rw\n\
            32 22 0:21 / /var rw - tmpfs first rw\n\
            33 22 8:3 / /var rw - btrfs /dev/vdc rw\n\
            nonsense\n";
        let kind = |path: &str| find_mount(table, Path::new(path)).unwrap().kind;
        assert_eq!(
            [kind("/home"), kind("/tmp/x"), kind("/tmp/a b/c"), kind("/tmpfoo"), kind("/var/x")],
            ["ext4", "tmpfs", "xfs", "ext4", "btrfs"]
        );
        assert!(find_mount(table, Path::new("/tmp")).unwrap().is_memory());
    }
}
