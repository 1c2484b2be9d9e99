//! Paxos messages and records in traces. A ballot is written as its round and its proposer, like `3.2`.

use quorate_core::wire::Entry;
use quorate_core::wire::paxos::{Ballot, Kind, Message, Note};

fn ballot_text(ballot: Ballot) -> String {
    match ballot {
        Ballot::CHOSEN => "chosen".into(),
        _ => format!("{}.{}", ballot.round(), ballot.0 as u32),
    }
}

fn entries_text(entries: &[Entry]) -> String {
    let text = |entry: &Entry| format!("{}={}/{}@{}", entry.slot, entry.origin, entry.sequence, entry.term);
    entries.iter().map(text).collect::<Vec<_>>().join(" ")
}

pub(super) fn message_text(message: &Message) -> String {
    let kind = match &message.kind {
        Kind::Promise { slot, accepted, entries, has_more } => {
            let more = if *has_more { " and more" } else { "" };
            format!("Promise {slot} [{}] of {}{more}", entries_text(entries), ballot_text(*accepted))
        }
        Kind::Accept { entries } => format!("Accept [{}]", entries_text(entries)),
        Kind::Decided { ends, entries } => format!("Decided [{}] ends {ends}", entries_text(entries)),
        Kind::Chunk { ends, slot, offset, total, .. } => {
            format!("Piece of {slot}: {offset}.. of {total} ends {ends}")
        }
        kind => format!("{kind:?}"),
    };
    format!("{kind} ballot {} commit {}", ballot_text(message.ballot), message.commit)
}

pub(super) fn note_text(note: &Note) -> String {
    match note {
        Note::Promised { ballot } => format!("promised {}", ballot_text(*ballot)),
        Note::PromisedSlot { slot, ballot } => format!("promised {} for {slot}", ballot_text(*ballot)),
        Note::Accepted { ballot, entry, .. } => {
            format!("accepted {} in {}", entries_text(std::slice::from_ref(entry)), ballot_text(*ballot))
        }
        Note::Chosen { commit } => format!("chosen through {commit}"),
    }
}
