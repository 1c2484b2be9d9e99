//! HoneyBadgerBFT's messages and records in traces.

use quorate_consensus::honeybadger;
use quorate_core::base::Body;
use quorate_core::wire::honeybadger::{Message, Note};

/// The most characters shown of a protocol step. The remainder is only erasure-coded shards and threshold
/// shares.
const STEP_CHARS_MAX: usize = 120;

fn step_text(payload: &Body) -> String {
    match honeybadger::Message::decode(payload) {
        Some(step) => format!("{step:?}").chars().take(STEP_CHARS_MAX).collect(),
        None => format!("{} malformed bytes", payload.len()),
    }
}

pub(super) fn message_text(message: &Message) -> String {
    match message {
        Message::Step { epoch, payload } => format!("Step epoch {epoch} {}", step_text(payload)),
        Message::Request { batch } => format!("Request {}/{}", batch.origin, batch.sequence),
        Message::Entries { entries, .. } => {
            format!("Entries {:?}", entries.iter().map(|entry| entry.slot.0).collect::<Vec<_>>())
        }
        Message::Digests { from, digests } => format!("Digests of {} slots from {from}", digests.len() / 32),
        Message::Checkpointing { body } => format!("Checkpointing {} B", body.len()),
        message => format!("{message:?}"),
    }
}

pub(super) fn note_text(note: &Note) -> String {
    match note {
        Note::Proposed { epoch, .. } => format!("proposed in epoch {epoch}"),
        Note::Sent { epoch, payload, .. } => format!("sent in epoch {epoch} {}", step_text(payload)),
        Note::Decided { entry } => {
            format!("decided {}={}/{} in epoch {}", entry.slot, entry.origin, entry.sequence, entry.term)
        }
        note => format!("{note:?}").chars().take(STEP_CHARS_MAX).collect(),
    }
}
