//! Control over a file's pages in the kernel's page cache.

use std::os::fd::RawFd;

/// Asks the kernel to drop a file's clean pages, and to start writing the dirty ones, which the next call
/// then drops. May wait for the file system. This is only advice: no data is lost, and none becomes durable.
pub fn release(file: RawFd) {
    // SAFETY: no pointers are passed. Failing only leaves the pages where they are.
    unsafe { libc::posix_fadvise(file, 0, 0, libc::POSIX_FADV_DONTNEED) };
}

/// For tests: how many bytes of a non-empty file are in the page cache. `None` on tmpfs, which keeps them
/// nowhere else.
pub fn held_bytes(file: &std::fs::File) -> Option<usize> {
    use std::os::fd::AsRawFd;
    let (descriptor, len) = (file.as_raw_fd(), file.metadata().unwrap().len() as usize);
    // SAFETY: all zeros are a valid statfs; the mapping is never read and ends here; `pages` has a byte for each of its pages.
    unsafe {
        let mut system: libc::statfs = std::mem::zeroed();
        assert_eq!(libc::fstatfs(descriptor, &mut system), 0);
        let page = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        let mut pages = vec![0u8; len.div_ceil(page)];
        let map = libc::mmap(std::ptr::null_mut(), len, libc::PROT_READ, libc::MAP_SHARED, descriptor, 0);
        assert_eq!((libc::mincore(map, len, pages.as_mut_ptr()), libc::munmap(map, len)), (0, 0));
        let held = pages.iter().filter(|state| *state & 1 == 1).count();
        (system.f_type != libc::TMPFS_MAGIC).then_some(held * page)
    }
}

/// Reserves space for later buffered writes, without changing the file's length.
pub fn reserve(file: RawFd, bytes: u64) -> std::io::Result<()> {
    // SAFETY: no pointers are passed.
    match unsafe { libc::fallocate(file, libc::FALLOC_FL_KEEP_SIZE, 0, bytes as i64) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
