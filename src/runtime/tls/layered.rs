//! [`Layered`]: a driver whose sockets go through a TLS [`Layer`]. Everything else goes to the driver below.

use super::Layer;
use crate::io::driver::{Doorbell, OpenOptions};
use crate::io::{Buffer, BufferId, Completion, Driver, Fd, FileId, Op, Token};
use quorate_core::base::{Instant, Stamp};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The driver that the user of a [`Layer`] sees. Its sockets cannot move to another driver.
///
/// A user that has the driver to itself calls `reap` and `park` as usual. On a shared driver, the owner passes completions to
/// [`Layer::complete`] instead.
pub struct Layered<'a> {
    pub(super) layer: &'a mut Layer,
    pub(super) driver: &'a mut dyn Driver,
}

impl Driver for Layered<'_> {
    fn submit(&mut self, op: Op, token: Token) {
        self.layer.submit(op, token, self.driver);
    }
    fn reap(&mut self, out: &mut Vec<Completion>) {
        let start = out.len();
        self.driver.reap(out);
        out.drain(start..).for_each(|completion| self.layer.complete(completion, self.driver));
        self.layer.work(self.driver);
        while let Some(completion) =
            self.layer.agent_with_events().and_then(|agent| self.layer.completion(agent))
        {
            out.push(completion);
        }
    }
    fn park(&mut self, until: Option<Instant>) {
        if !self.layer.has_work() {
            self.driver.park(until.into_iter().chain(self.layer.deadline()).min());
        }
    }
    fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        self.layer.received(buffer, len)
    }
    fn recycle(&mut self, buffer: BufferId) {
        self.layer.recycle(buffer);
    }
    fn peer_name(&self, fd: Fd) -> Option<String> {
        self.layer.peer_name(fd)
    }

    fn now(&self) -> Instant {
        self.driver.now()
    }
    fn fresh(&self) -> Instant {
        self.driver.fresh()
    }
    fn suspended(&self) -> std::time::Duration {
        self.driver.suspended()
    }
    fn clock(&self) -> Stamp {
        self.driver.clock()
    }
    fn listen(&mut self, address: &str) -> io::Result<Fd> {
        self.driver.listen(address)
    }
    fn listen_first(&mut self, address: &str) -> io::Result<(Fd, String)> {
        self.driver.listen_first(address)
    }
    fn listen_beside(&mut self, address: &str) -> io::Result<Fd> {
        self.driver.listen_beside(address)
    }
    fn local_address(&self, fd: Fd) -> io::Result<String> {
        self.driver.local_address(fd)
    }
    fn peer_address(&self, fd: Fd) -> io::Result<String> {
        self.driver.peer_address(fd)
    }
    fn unacknowledged(&self, fd: Fd) -> Option<u64> {
        self.driver.unacknowledged(fd)
    }
    fn open(&mut self, path: &Path, options: OpenOptions) -> io::Result<FileId> {
        self.driver.open(path, options)
    }
    fn is_direct(&self, file: FileId) -> bool {
        self.driver.is_direct(file)
    }
    fn file_len(&self, file: FileId) -> io::Result<u64> {
        self.driver.file_len(file)
    }
    fn truncate(&mut self, file: FileId) -> io::Result<()> {
        self.driver.truncate(file)
    }
    fn close_file(&mut self, file: FileId) {
        self.driver.close_file(file);
    }
    fn sync_directory(&mut self, path: &Path) -> io::Result<()> {
        self.driver.sync_directory(path)
    }
    fn buffer(&mut self, capacity: usize) -> Buffer {
        self.driver.buffer(capacity)
    }
    fn release(&mut self, buffer: Buffer) {
        self.driver.release(buffer);
    }
    fn doorbell(&self) -> Arc<dyn Doorbell> {
        self.driver.doorbell()
    }
}
