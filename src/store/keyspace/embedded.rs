//! Stores and reads large values for the embedded engine.
//!
//! The engine has no front end that fetches chunks later, so it reads them at once. It therefore needs no
//! *holds*, which keep the chunks of a deleted value for a reader.

use super::Keyspace;
use crate::commands::state::builder::Builder;
use crate::commands::types::blob::{self, collect};
use crate::commands::types::upload;
use crate::table::model::Model;
use quorate_core::base::{Origin, Stamp};
use quorate_resp::blob::Window;
use quorate_resp::read::{self, Kind};

impl Keyspace {
    /// Adds a chunk to an upload of the front end `origin`. After a gap the upload stays incomplete, and
    /// expires.
    pub fn stage(&mut self, origin: Origin, upload: &[u8], index: u32, chunk: &[u8]) {
        self.state.entry.origin = origin;
        let _gap = upload::add_to_message(&mut self.state, upload, index, chunk);
    }

    /// Ends an upload, and returns its bytes.
    pub fn take_staged(&mut self, origin: Origin, upload: &[u8]) -> Option<Vec<u8>> {
        self.state.entry.origin = origin;
        upload::take_message(&mut self.state, upload)
    }

    /// Whether `key` is a model to which only native clients may push, each for its own worker.
    pub fn binds_workers(&self, key: &[u8]) -> bool {
        Model::load(&self.state, key).is_ok_and(|model| model.settings.is_native_only)
    }

    /// Sets a string of any size.
    pub fn put_large(&mut self, key: &[u8], value: &[u8]) {
        let mut builder = Builder::default();
        builder.push(&mut self.state, value);
        let stored = builder.finish(&mut self.state);
        self.state.put_string(self.state.table.place(key), key, &stored, Stamp::ZERO);
    }

    /// Appends a reply to `out`, with the bytes of its large values.
    pub fn expand(&self, mut reply: &[u8], out: &mut Vec<u8>) {
        while let (before, Some(item)) = (reply, read::item(&mut reply)) {
            let payload = Window::split_reply(item.bytes).filter(|_| item.kind == Kind::Reference);
            let window = payload.and_then(|(_, window)| Window::parse(window));
            match window.and_then(|window| Some((window.len, blob::pieces(&self.state.table, window)?))) {
                Some((len, pieces)) => {
                    out.reserve(len + 64);
                    out.extend_from_slice(format!("${len}\r\n").as_bytes());
                    pieces.iter().for_each(|piece| out.extend_from_slice(piece));
                    out.extend_from_slice(b"\r\n");
                }
                None => out.extend_from_slice(&before[..before.len() - reply.len()]),
            }
        }
    }

    /// Frees every chunk that no key or upload has. The state then does not depend on how commands were grouped into batches.
    pub fn free_chunks(&mut self) {
        let state = &mut self.state;
        loop {
            collect::step(state);
            match state.table.blobs().first_hold().map(<[u8]>::to_vec) {
                Some(key) => _ = state.table.remove(state.table.place(&key), &key),
                None if state.table.blobs().first_unused().is_some() => {}
                None => return,
            }
        }
    }
}
