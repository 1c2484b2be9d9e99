//! Formats messages, records and answers as single lines, for scenario files and for the traces of runs.
//!
//! Some labels differ from the names in the code: "floor" is a compaction point or the lowest pending
//! sequence number, "boot" an incarnation, "piece" a snapshot chunk, "outline" a snapshot's manifest,
//! "charter" an epoch certificate, "succession" a vote for one, and "spoilt" an invalid MAC.

mod honeybadger;
mod paxos;

use quorate_consensus::raft::Role;
use quorate_core::wire::forward::Message as Forward;
use quorate_core::wire::hop::Answer;
use quorate_core::wire::pbft::{
    Accusation, Certificate, Collected, MacVotes, Message as Pbft, Note, Proposal, SignedProposals, Status,
    Vote, digest,
};
use quorate_core::wire::raft::{AppendOutcome, Message as Raft};
use quorate_core::wire::{Entry, Message, Record};

pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

/// Formats an entry as its term and its commands. If the commands are not text, shows the submitting front
/// end (the origin) and its sequence number instead.
pub fn entry_text(entry: &Entry) -> String {
    let Entry { term, origin, sequence, .. } = entry;
    match std::str::from_utf8(entry.body.bytes()) {
        Ok(text) if text.chars().all(|c| c.is_ascii_graphic()) => format!("{term}:{text}"),
        _ => format!("{term}:{origin}/{sequence}"),
    }
}

/// Formats a message, beginning with its kind.
pub fn brief(message: &Message) -> String {
    match message {
        Message::Forward(Forward::Compare { body }) => format!("comparison of {} B", body.len()),
        Message::Forward(Forward::Admin { body }) => format!("admin message of {} B", body.len()),
        Message::Forward(Forward::Catalog { body }) => format!("catalog of {} B", body.len()),
        Message::Forward(Forward::Members { body }) => format!("membership of {} B", body.len()),
        Message::Raft(message) => raft_text(message),
        Message::Pbft(message) => pbft_text(message),
        Message::Forward(Forward::Batch { batch, attempt }) => {
            format!(
                "Forward {}/{} floor {} attempt {attempt}",
                batch.origin, batch.sequence, batch.min_pending
            )
        }
        Message::Forward(Forward::Refused { boot, sequence, attempt, why, .. }) => {
            format!("Refused boot {boot} {sequence} attempt {attempt}: {why:?}")
        }
        Message::Forward(Forward::StaleRead { boot, id, .. }) => format!("StaleRead boot {boot} {id}"),
        Message::Forward(Forward::Read { boot, id, .. }) => format!("Read boot {boot} {id}"),
        Message::Forward(Forward::Report { clock, position }) => format!("Report {clock}, batch {position}"),
        Message::Forward(Forward::Replied(reply)) => {
            format!("Replied boot {} {} with {:?}", reply.boot, reply.sequence, reply.digest)
        }
        Message::Paxos(message) => paxos::message_text(message),
        Message::HoneyBadger(message) => honeybadger::message_text(message),
        Message::Eventual(packet) => format!("{packet:?}"),
    }
}

fn raft_text(message: &Raft) -> String {
    match message {
        Raft::Vote { term, last_slot, last_term, pre, transfer } => {
            let kind = if *pre { "PreVote" } else { "Vote" };
            let transfer = if *transfer { " by transfer" } else { "" };
            format!("{kind} term {term} last {last_slot}@{last_term}{transfer}")
        }
        Raft::VoteReply { term, granted, pre } => {
            let kind = if *pre { "PreVoteReply" } else { "VoteReply" };
            format!("{kind} term {term} {}", if *granted { "granted" } else { "denied" })
        }
        Raft::Append { term, prev_slot, prev_term, commit, entries, round } => {
            let entries: Vec<String> = entries.iter().map(entry_text).collect();
            let round = if *round == 0 { String::new() } else { format!(" round {round}") };
            let entries = entries.join(" ");
            format!("Append term {term} prev {prev_slot}@{prev_term} commit {commit} [{entries}]{round}")
        }
        Raft::AppendReply { term, outcome, round } => {
            let outcome = match outcome {
                AppendOutcome::Matched { slot } => format!("matched {slot}"),
                AppendOutcome::Conflict { prev_slot, slot, term } => {
                    format!("conflict at {prev_slot}, try {slot}@{term}")
                }
                AppendOutcome::Stale => "stale".to_string(),
            };
            let round = if *round == 0 { String::new() } else { format!(" round {round}") };
            format!("AppendReply term {term} {outcome}{round}")
        }
        Raft::Heartbeat { term, commit, round } => {
            let round = if *round == 0 { String::new() } else { format!(" round {round}") };
            format!("Heartbeat term {term} commit {commit}{round}")
        }
        Raft::HeartbeatReply { term, round, lags } => {
            let round = if *round == 0 { String::new() } else { format!(" round {round}") };
            let lags = if *lags { " lags" } else { "" };
            format!("HeartbeatReply term {term}{round}{lags}")
        }
        Raft::Chunk { term, slot, offset, total, body, .. } => {
            format!("Piece term {term} of {slot}: {offset}..{} of {total}", offset + body.len() as u64)
        }
        Raft::ChunkReply { term, slot, next, installed } => {
            let what = if *installed { "installed".to_string() } else { format!("next {next}") };
            format!("PieceReply term {term} of {slot}: {what}")
        }
        Raft::Marker { term, slot, slot_term, .. } => format!("Marker term {term} at {slot}@{slot_term}"),
        Raft::ReadIndex { term, .. } => format!("ReadIndex term {term}"),
        Raft::ReadIndexReply { term, slot, .. } => match slot {
            Some(slot) => format!("ReadIndexReply term {term} at {slot}"),
            None => format!("ReadIndexReply term {term} refused"),
        },
        Raft::TimeoutNow { term } => format!("TimeoutNow term {term}"),
        Raft::Signal { term, signal } => format!("{signal:?} term {term}"),
    }
}

fn votes_text(votes: &[Vote]) -> String {
    let one = |vote: &Vote| format!("{}={:?}", vote.slot, vote.digest);
    votes.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn status_text(status: Status) -> String {
    let Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs } = status;
    let changing = if active { "" } else { " changing" };
    let flags = [(bodies, " bodies"), (complains, " complains"), (directly, " directly"), (moves, " moves")];
    let flags: String = flags.into_iter().filter_map(|(is_set, word)| is_set.then_some(word)).collect();
    let bad_macs: String = bad_macs.iter().map(|node| format!(" spoilt-by-{node}")).collect();
    format!("Status view {view}{changing} stable {stable} executed {executed}{flags}{bad_macs}")
}

fn pbft_text(message: &Pbft) -> String {
    match message {
        Pbft::PrePrepare { view, proposals, .. } => {
            let early = |p: &Proposal| if p.early { " early" } else { "" };
            let one = |p: &Proposal| format!("{}={:?}{}", p.entry.slot, p.vote().digest, early(p));
            let all: Vec<String> = proposals.iter().map(one).collect();
            format!("PrePrepare view {view} [{}]", all.join(" "))
        }
        Pbft::Prepare { view, votes } => format!("Prepare view {view} [{}]", votes_text(votes)),
        Pbft::Commit { view, votes } => format!("Commit view {view} [{}]", votes_text(votes)),
        Pbft::Checkpoint { vote, .. } | Pbft::CosignedCheckpoint { vote, .. } => {
            format!("Checkpoint {}", votes_text(&[*vote]))
        }
        Pbft::ViewChange(change) => {
            let prepared: Vec<Vote> = change.prepared.iter().map(|p| p.vote).collect();
            format!("ViewChange view {} stable {} P [{}]", change.view, change.stable, votes_text(&prepared))
        }
        Pbft::NewView(view) => format!("NewView view {} of {}", view.view, view.changes.len()),
        Pbft::MacVotes(MacVotes { phase, view, votes, .. }) => {
            format!("Ballot: {phase:?} view {view} [{}]", votes_text(votes))
        }
        Pbft::Collected(Collected { phase, view, certificates }) => {
            let one = |one: &Certificate| {
                let voters: Vec<String> = one.macs.iter().map(|(node, _)| node.to_string()).collect();
                format!("{} by {}", votes_text(&[one.vote]), voters.join(","))
            };
            let all: Vec<String> = certificates.iter().map(one).collect();
            format!("Collected: {phase:?} view {view} [{}]", all.join(" "))
        }
        Pbft::Status(status) => status_text(*status),
        Pbft::Idle { status, .. } => format!("Idle {}", status_text(*status)),
        Pbft::Decided { entries, votes } => {
            let slots: Vec<u64> =
                entries.iter().map(|e| e.slot.0).chain(votes.iter().map(|v| v.slot.0)).collect();
            format!("Decided {slots:?}")
        }
        Pbft::Want { votes } => format!("Want [{}]", votes_text(votes)),
        Pbft::Have { entries } => format!("Have {:?}", entries.iter().map(|e| e.slot.0).collect::<Vec<_>>()),
        Pbft::Request { batch } => format!("Request {}/{}", batch.origin, batch.sequence),
        Pbft::Body { batch } => format!("Body {}/{}", batch.origin, batch.sequence),
        Pbft::Holds { body, .. } => format!("Holds {}/{}", body.origin, body.sequence),
        Pbft::Shown { proposals } => match SignedProposals::decode(proposals.bytes()) {
            Some(proposals) => format!("Shown view {} [{}]", proposals.view, votes_text(&proposals.votes)),
            None => "Shown nothing".to_string(),
        },
        Pbft::Accuse { proof } => match Accusation::decode(proof.bytes()) {
            Some(Accusation { accused, proof, .. }) => format!("Accuse {accused}: {}", proof.describe()),
            None => "Accuse of nothing".to_string(),
        },
        Pbft::EpochVote(statement) | Pbft::CosignedEpochVote(statement, _) => {
            format!("Succession epoch {} after {}", statement.epoch, votes_text(&[statement.vote]))
        }
        Pbft::EpochCertificate(certificate) => {
            format!(
                "Charter of epoch {} after {}",
                certificate.membership.epoch,
                votes_text(&[certificate.vote])
            )
        }
        Pbft::ChunkRequest { slot, offset, ranges, .. } if ranges.is_empty() => {
            format!("PieceWant of the outline of {slot} at {offset}")
        }
        Pbft::ChunkRequest { slot, offset, ranges, .. } => {
            format!("PieceWant of {} ranges of {slot} at {offset}", ranges.len() / 4)
        }
        Pbft::Chunk { slot, offset, total, body, .. } => {
            format!("Piece of {slot}: {offset}..{} of {total}", offset + body.len() as u64)
        }
    }
}

fn note_text(note: &Note) -> String {
    match note {
        Note::View { view, active, .. } => format!("view {view}{}", if *active { "" } else { " changing" }),
        Note::PrePrepared { view, entry } => {
            format!("pre-prepared {}={:?} view {view}", entry.slot, digest(entry))
        }
        Note::Assigned { view, vote } => format!("assigned {} view {view}", votes_text(&[*vote])),
        Note::Prepared { view, vote } => format!("prepared {} view {view}", votes_text(&[*vote])),
        Note::Committed { vote } => format!("committed {}", votes_text(&[*vote])),
        Note::Learned { entry } => format!("learned {}={:?}", entry.slot, digest(entry)),
        Note::Epoch { since, .. } => format!("epoch after {since}"),
        Note::Passed { vote } => format!("passed {}", votes_text(&[*vote])),
        Note::Checkpoint { vote, stable, .. } => {
            format!("checkpoint {}{}", votes_text(&[*vote]), if *stable { " stable" } else { "" })
        }
    }
}

/// Formats a log record.
pub fn record_text(record: &Record) -> String {
    match record {
        Record::Catalog { .. } => "catalog".into(),
        Record::Drop { group } => format!("drop group {group}"),
        Record::Pbft { note, .. } => note_text(note),
        Record::Vote { term, vote, .. } => match vote {
            Some(candidate) => format!("term {term} vote {candidate}"),
            None => format!("term {term}"),
        },
        Record::Entry { entry, .. } => format!("{}={}", entry.slot, entry_text(entry)),
        Record::Marker { slot, reset, .. } => format!("marker {slot}{}", if *reset { " reset" } else { "" }),
        Record::Compaction { slot, reset, .. } => {
            format!("floor {slot}{}", if *reset { " reset" } else { "" })
        }
        Record::Paxos { note, .. } => paxos::note_text(note),
        Record::HoneyBadger { note, .. } => honeybadger::note_text(note),
    }
}

/// Formats an answer to a client.
pub fn answer_text(answer: &Answer) -> String {
    match answer {
        Answer::Group(group) => format!("answers of group {group}"),
        Answer::Write { sequence, .. } => format!("write {sequence} answered"),
        Answer::Read { id, .. } => format!("read {id} answered"),
        Answer::WriteFailed { sequence, why } => format!("write {sequence} fails: {why:?}"),
        Answer::ReadFailed { id, why } => format!("read {id} fails: {why:?}"),
        Answer::Vouched { sequence, from, digest, .. } => {
            format!("write {sequence} is {digest:?} to node {from}")
        }
        Answer::Superseded { sequence } => format!("writes up to {sequence} have no answer"),
    }
}
