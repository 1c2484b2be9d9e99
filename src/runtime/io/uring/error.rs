//! Errors from creating a ring. Each names the limit or policy responsible and how to lift it.

use std::io;

/// The driver could not be created. The node reports the error and exits with the exit code for I/O errors.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// A sysctl disables io_uring.
    #[error(
        "io_uring is disabled on this machine: kernel.io_uring_disabled = {value}; \
         set it to 0 (`sysctl -w kernel.io_uring_disabled=0`){}",
        if *.value == 1 { ", or run as a member of the group kernel.io_uring_group" } else { "" }
    )]
    Disabled {
        /// The value of `kernel.io_uring_disabled`.
        value: u8,
    },
    /// A seccomp filter refuses io_uring.
    #[error(
        "a seccomp filter of this container or service refuses io_uring ({source}); allow io_uring_setup, io_uring_enter and \
         io_uring_register in its profile (docker, podman: --security-opt seccomp=PROFILE.json; systemd: SystemCallFilter=@aio)"
    )]
    Seccomp {
        /// The error from the operating system.
        source: io::Error,
    },
    /// The kernel lacks a required feature.
    #[error(
        "this kernel ({release}) does not support {need}; Quorate needs Linux 5.19 or newer, and 6.1 or newer is recommended"
    )]
    Kernel {
        /// The kernel release, as `uname -r` prints it.
        release: String,
        /// The missing feature.
        need: &'static str,
    },
    /// Not enough memory, or not enough lockable memory.
    #[error(
        "the kernel has no memory for {what} (RLIMIT_MEMLOCK is {memlock}); raise the limit to 8 MiB or more \
         (`ulimit -l 8192`; systemd: LimitMEMLOCK=8M; docker: --ulimit memlock=8388608) or the container's memory limit"
    )]
    Memory {
        /// What the memory was needed for.
        what: &'static str,
        /// The value of `RLIMIT_MEMLOCK`, as text.
        memlock: String,
    },
    /// Setup failed for another reason.
    #[error("cannot set up io_uring: {what}: {source}")]
    Setup {
        /// The step that failed.
        what: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// The system settings that explain why the kernel refused io_uring.
pub(super) struct Machine {
    /// `kernel.io_uring_disabled`, 0 where the kernel has no such switch.
    pub switch: u8,
    /// Whether a seccomp filter is on for this process.
    pub filtered: bool,
    /// The kernel release, as `uname -r` prints it.
    pub release: String,
    /// The value of `RLIMIT_MEMLOCK`, as text.
    pub memlock: String,
}

impl Machine {
    pub(super) fn look() -> Machine {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let status = read("/proc/self/status");
        let seccomp = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
        Machine {
            switch: read("/proc/sys/kernel/io_uring_disabled").trim().parse().unwrap_or(0),
            filtered: seccomp.is_some_and(|mode| mode.trim() == "2"),
            release: read("/proc/sys/kernel/osrelease").trim().to_string(),
            memlock: crate::io::process::memlock()
                .map_or("unlimited".into(), |bytes| format!("{} KiB", bytes / 1024)),
        }
    }

    /// Turns the kernel's error for the step `what` into an error that names the cause.
    pub(super) fn explain(&self, what: &'static str, source: io::Error) -> DriverError {
        match source.raw_os_error() {
            Some(libc::EPERM | libc::EACCES | libc::ENOSYS) if 0 < self.switch => {
                DriverError::Disabled { value: self.switch }
            }
            Some(libc::EPERM | libc::EACCES | libc::ENOSYS) if self.filtered => {
                DriverError::Seccomp { source }
            }
            Some(libc::ENOSYS) => DriverError::Kernel { release: self.release.clone(), need: "io_uring" },
            Some(libc::ENOMEM) => DriverError::Memory { what, memlock: self.memlock.clone() },
            _ => DriverError::Setup { what, source },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(switch: u8, filtered: bool, code: i32) -> String {
        let machine = Machine { switch, filtered, release: "5.4.0".into(), memlock: "64 KiB".into() };
        machine.explain("the ring", io::Error::from_raw_os_error(code)).to_string()
    }

    #[test]
    fn each_refusal_names_its_remedy() {
        assert!(explain(2, false, libc::EPERM).contains("kernel.io_uring_disabled = 2"));
        assert!(explain(1, false, libc::EPERM).contains("kernel.io_uring_group"));
        assert!(explain(0, true, libc::EPERM).contains("seccomp"));
        assert!(explain(0, true, libc::ENOSYS).contains("seccomp"));
        assert!(explain(0, false, libc::ENOSYS).contains("5.4.0"));
        assert!(explain(0, false, libc::ENOMEM).contains("64 KiB"));
        assert!(explain(0, false, libc::EINVAL).contains("the ring"));
    }
}
