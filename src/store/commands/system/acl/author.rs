//! [`Author`]: restricts what the submitter of a log entry may change in a Byzantine-tolerant group of a zero-trust cluster.
//!
//! The protocol has authenticated the submitter. A node may only read, and a native client may write within
//! its rules. The check runs inside transactions, scripts, `ONCE` and uploads, so it sees every command that
//! runs.

use super::scope::{STEPS_PER_WORK, check_prefixes};
use crate::commands::state::State;
use crate::commands::state::access::{Author, Client};
use crate::error::{CommandError, Outcome};
use quorate_catalog::clients::sender_of;
use quorate_core::base::NodeId;
use quorate_core::base::canary::{self, Canary};
use quorate_core::limits::is_client;
use quorate_resp::acl::{Budget, UNSIGNED, client_refusal, client_user};
use quorate_resp::batch::Command;
use quorate_resp::{Op, database, table};
use std::sync::Arc;

const CLOSED: &str = "TRYAGAIN this class does not have the rules of the native clients yet; if that lasts, run `quorate ctl trust enable`";

fn sender(state: &State) -> NodeId {
    sender_of(state.group, state.entry.origin.node)
}

/// Determines the author of the entry. Call it before each entry of a group that has rules for writers.
#[inline(never)]
pub(crate) fn begin_entry(state: &mut State, is_byzantine: bool) {
    let (sender, writers) = (sender(state), state.routing.writers.as_ref().filter(|_| is_byzantine));
    state.entry.access.is_guarded = writers.is_some();
    state.entry.access.author = writers.and_then(|writers| match writers.rules.get(&sender) {
        _ if canary::on(Canary::ForwardedWriteTrusted) && is_client(state.entry.origin.node) => None,
        _ if !is_client(sender) => Some(Author::Node),
        _ if writers.is_closed => Some(Author::Unknown),
        rules => {
            let (rules, known) = (rules?, &mut state.entry.access.clients);
            if known.get(&sender).is_none_or(|client| client.encoded != *rules) {
                known.insert(sender, Arc::new(parse_rules(sender, rules)));
            }
            Some(Author::Client(known[&sender].clone()))
        }
    });
}

#[cold]
fn parse_rules(sender: NodeId, encoded: &[u8]) -> Client {
    let (user, budget) = (client_user(sender, encoded), Budget::default());
    let may_set = |prefix: &&[u8]| {
        table::find(b"set")
            .is_some_and(|row| user.check_within(row, [*prefix, b""].into_iter(), &budget).is_ok())
    };
    let prefix =
        if let [only] = &user.selectors[..] { only.plain_write_prefix().filter(may_set) } else { None };
    Client {
        encoded: encoded.to_vec(),
        plain_set: prefix.map(|prefix| (prefix.to_vec(), budget.taken())),
        user,
    }
}

/// Like `admit` for a `SET` without options, with the same charge. If it returns false, `admit` must decide.
#[inline(always)]
pub(crate) fn admit_plain_set(state: &mut State, key: &[u8]) -> bool {
    let Some(author) = &state.entry.access.author else { return true };
    let steps = steps_of_plain_set(author, key);
    state.entry.work += steps.unwrap_or(0) / STEPS_PER_WORK;
    steps.is_some()
}

#[inline(never)]
fn steps_of_plain_set(author: &Author, key: &[u8]) -> Option<u64> {
    let Author::Client(client) = author else { return None };
    let (prefix, steps) = client.plain_set.as_ref()?;
    Some(steps + database::name(key).strip_prefix(&prefix[..])?.len() as u64)
}

/// Fails if the command may make a change that the entry's author is not allowed to make.
#[inline(always)]
pub(crate) fn admit(state: &mut State, command: &Command<'_>) -> Outcome {
    if state.entry.access.author.is_none() { Ok(()) } else { check(state, command) }
}

/// Checks a command against the entry's author. Commands that only support reads, such as `WATCH`, are
/// allowed to all.
#[inline(never)]
fn check(state: &mut State, command: &Command<'_>) -> Outcome {
    let serves_reads = match command.op {
        Op::Watch | Op::Hold | Op::Relay => true,
        Op::Script => command.args().next().is_some_and(|verb| verb.eq_ignore_ascii_case(b"EXISTS")),
        op => op.is_read(),
    };
    // `SETACL` has its own check.
    let user = match state.entry.access.author.as_ref().filter(|_| !serves_reads && command.op != Op::SetAcl)
    {
        None => return Ok(()),
        Some(Author::Node) => return refuse(state, UNSIGNED),
        Some(Author::Unknown) => return Err(CommandError::text(CLOSED)),
        Some(Author::Client(client)) => &client.user,
    };
    // The other internal commands only wrap a command, which is checked when it runs.
    let Some(row) = table::find(command.op.name().as_bytes()) else { return Ok(()) };
    let budget = Budget::default();
    let verdict = user.check_within(row, command.args(), &budget);
    state.entry.work += budget.taken() / STEPS_PER_WORK;
    verdict.or_else(|denial| refuse(state, &client_refusal(user, &denial)))
}

/// Fails unless the author may create or drop an index over these prefixes.
pub(super) fn admit_index(state: &State, op: Op, prefixes: &[Vec<u8>], access: u8) -> Outcome {
    match &state.entry.access.author {
        Some(Author::Client(client)) if !op.is_read() => {
            check_prefixes((&client.user, &Budget::default()), op, prefixes, access)
        }
        _ => Ok(()),
    }
}

/// Fails unless the author may send the batches of keys that a resize copies.
pub(crate) fn admit_copy(state: &State) -> Outcome {
    match state.routing.writers.as_ref().filter(|_| state.entry.access.is_guarded) {
        Some(writers) if writers.copiers.iter().all(|node| node != sender(state)) => {
            refuse(state, "NOPERM the operator has not trusted this node to copy keys")
        }
        _ => Ok(()),
    }
}

/// Reports the refused write to the listener, and returns the error.
pub(super) fn refuse(state: &State, why: &str) -> Outcome {
    state
        .entry
        .access
        .listener
        .iter()
        .for_each(|listener| listener.refused_write(sender(state), state.now.0));
    Err(CommandError::text(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_admits_and_charges_like_the_full_check() {
        let mut fast = 0;
        for rules in [
            "~a:* &a:* +@all -@dangerous",
            "%R~b:* %W~a:* ~c* +set",
            "~a:* +@all -set",
            "~a:* -@all +set|a:",
            "~a?* +@all",
            "~a:*b +@all",
            "%W~a:* ~* +@all",
            "~a:* -@all (~a:1 +set)",
        ] {
            let client = Arc::new(parse_rules(
                NodeId(64),
                &quorate_resp::acl::encode_list(&Vec::from_iter(rules.split(' '))),
            ));
            for key in ["a:", "a:1", "a:a:a:long*key", "a", "b:1", "c"].map(str::as_bytes) {
                let Some(steps) = steps_of_plain_set(&Author::Client(client.clone()), key) else { continue };
                let budget = Budget::default();
                let verdict =
                    client.user.check_within(table::find(b"set").unwrap(), [key, b"v"].into_iter(), &budget);
                assert_eq!((verdict, budget.taken()), (Ok(()), steps), "{rules} {key:?}");
                fast += 1;
            }
        }
        assert_eq!(fast, 6);
    }
}
