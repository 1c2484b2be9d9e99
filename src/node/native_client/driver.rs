//! An I/O driver that runs a native client's agents on the caller's thread, whenever the caller reaps or
//! parks.
//!
//! A load generator and its native client then share a thread, an io_uring and a wake-up, as in an
//! application that links the client. Their traffic stays in memory (`io::pipe`). These agents cannot receive
//! anything from other threads, because no doorbell wakes a caller that is parked here.

use crate::event_loop::{Core, Running};
use quorate_core::base::{Instant, Stamp};
use quorate_replica::error::CoreError;
use quorate_runtime::io::driver::{Buffer, BufferId, Doorbell, Fd, FileId, Op, OpenOptions, Token};
use quorate_runtime::io::pipe::Pipes;
use quorate_runtime::io::{Completion, Driver, Uring};
use quorate_runtime::meter::Report;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A driver that also runs agents on the caller's thread whenever the caller reaps or parks.
pub struct InlineAgentsDriver {
    driver: Uring,
    pipes: Pipes,
    /// `None` while the agents work, during which they use this value as their driver.
    agents: Option<Running>,
    /// The agent index for the caller's operations, which follows the last agent's.
    guest: u8,
    /// The completions of the caller's operations, until the caller reaps them.
    waiting: Vec<Completion>,
}

impl InlineAgentsDriver {
    /// Starts all agents. They run for as long as the driver is used.
    pub(crate) fn begin(core: Core, driver: Uring) -> Result<InlineAgentsDriver, CoreError> {
        let (pipes, guest) = (Pipes::default(), core.agents.len() as u8);
        let mut beside = InlineAgentsDriver { driver, pipes, agents: None, guest, waiting: Vec::new() };
        beside.agents = Some(Running::begin(core, &mut beside)?);
        Ok(beside)
    }
    /// Lets the agents work once. Returns how much was done.
    fn turn(&mut self, agents: &mut Running) -> usize {
        let mut waiting = std::mem::take(&mut self.waiting);
        let done = agents.turn(self, &mut waiting);
        self.waiting = waiting;
        done
    }
}

impl Driver for InlineAgentsDriver {
    fn submit(&mut self, op: Op, token: Token) {
        let agent = if self.agents.is_some() { self.guest } else { token.agent };
        let token = Token { agent, ..token };
        if let Some(op) = self.pipes.submit(op, token) {
            self.driver.submit(op, token);
        }
    }
    fn reap(&mut self, out: &mut Vec<Completion>) {
        let Some(mut agents) = self.agents.take() else {
            self.driver.reap(out);
            return self.pipes.reap(out);
        };
        if self.waiting.is_empty() {
            self.turn(&mut agents);
        }
        self.agents = Some(agents);
        out.append(&mut self.waiting);
    }
    fn park(&mut self, until: Option<Instant>) {
        let mut agents = self.agents.take().expect("agents do not park");
        loop {
            let done = self.turn(&mut agents);
            if !self.waiting.is_empty() || until.is_some_and(|until| until <= self.now()) {
                break;
            }
            if done == 0 && !self.pipes.is_ready() {
                let due = agents.deadline();
                self.driver.park(Some(until.map_or(due, |until| until.min(due))));
            }
        }
        self.agents = Some(agents);
    }

    fn now(&self) -> Instant {
        self.driver.now()
    }
    fn suspended(&self) -> std::time::Duration {
        self.driver.suspended()
    }
    fn fresh(&self) -> Instant {
        self.driver.fresh()
    }
    fn clock(&self) -> Stamp {
        self.driver.clock()
    }
    fn listen(&mut self, address: &str) -> io::Result<Fd> {
        let listener = self.driver.listen(address)?;
        self.pipes.listens(address, listener);
        Ok(listener)
    }
    fn local_address(&self, fd: Fd) -> io::Result<String> {
        self.pipes
            .address(fd)
            .map_or_else(|| self.driver.local_address(fd), |address| Ok(address.to_string()))
    }
    fn peer_address(&self, fd: Fd) -> io::Result<String> {
        self.pipes.address(fd).map_or_else(|| self.driver.peer_address(fd), |address| Ok(address.to_string()))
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
    fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        self.pipes.received(buffer).unwrap_or_else(|| self.driver.received(buffer, len))
    }
    fn recycle(&mut self, buffer: BufferId) {
        if !self.pipes.recycle(buffer) {
            self.driver.recycle(buffer);
        }
    }
    fn report(&self, core: &str, to: &mut dyn Report) {
        self.driver.report(core, to);
    }
    fn doorbell(&self) -> Arc<dyn Doorbell> {
        self.driver.doorbell()
    }
}
