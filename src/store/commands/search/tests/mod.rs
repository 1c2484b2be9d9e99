//! The tests of the search commands (`FT.*`), and the helpers that they share.

pub(crate) mod aggregation;
mod commands;
mod costs;
mod documents;
mod excess;
pub(crate) mod failures;
mod fuzz;
mod levels;
mod limits;
mod naive;
mod options;
pub(crate) mod planner;
mod replies;
mod saved;
mod scores;
mod steps;
mod wrappers;

use crate::Store;
use crate::tests::support::{OPTIONS, ask, keyspace, store_at};
use quorate_core::base::level;

/// A store at the newest feature level that has run these commands.
fn store_with(lines: &[&str]) -> Store {
    run_all(Store::new(OPTIONS), lines)
}

/// Like `store_with`, at feature level 3.
fn old_store_with(lines: &[&str]) -> Store {
    run_all(store_at(level::V3), lines)
}

fn run_all(mut store: Store, lines: &[&str]) -> Store {
    for line in lines {
        let reply = ask(&mut store, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    store
}

/// A vector of FLOAT32, escaped as one argument of a command line.
fn blob(vector: &[f32]) -> String {
    vector.iter().flat_map(|value| value.to_le_bytes()).map(|byte| format!("\\x{byte:02x}")).collect()
}

/// The total and the keys in a reply to a search with `NOCONTENT`.
fn keys(reply: &str) -> (usize, Vec<String>) {
    let mut parts =
        reply.strip_prefix("[:").unwrap_or_else(|| panic!("{reply}")).trim_end_matches(']').split(' ');
    (parts.next().unwrap().parse().unwrap(), parts.map(|key| key.trim_matches('"').to_string()).collect())
}
