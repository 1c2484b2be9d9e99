//! Checks that the commands of one connection take effect in order, also across groups.
//!
//! A writer sends `SET first` and `SET second` at once, and a reader sends `GET second` and `GET first`. Each pair of keys is written once.
//! A reader that finds the second key must then find the first. Linearizability alone allows the opposite, because the commands overlap.

use crate::history::{History, Literal, Operation, Verb};
use crate::violation::hold;
use quorate_core::base::SortedMap;

const CONNECTION_ORDER: &str = "order within a connection";

/// Checks the history. Each pair has the key that is written first, and the key that is written second.
pub(super) fn check(history: &History, pairs: &[[String; 2]]) {
    let operations = history.by_key();
    let keys: SortedMap<&str, usize> = history.keys.iter().map(|key| &**key).zip(0..).collect();
    let answered = |key: &str, verb: Verb| -> Vec<&Operation> {
        let all = keys
            .get(key)
            .into_iter()
            .flat_map(|key| &operations[*key])
            .map(|at| &history.operations[*at as usize]);
        all.filter(|operation| operation.verb == verb && operation.end.is_some()).collect()
    };
    // A write that failed or timed out orders nothing.
    for [first, second] in pairs.iter().filter(|[first, _]| !answered(first, Verb::Write).is_empty()) {
        let seconds = answered(second, Verb::Read);
        for missed in answered(first, Verb::Read).iter().filter(|read| read.result == Some(Literal::Nil)) {
            let found = |read: &&Operation| {
                (read.client, read.start) == (missed.client, missed.start)
                    && read.result != Some(Literal::Nil)
            };
            hold!(
                CONNECTION_ORDER,
                !seconds.iter().any(found),
                "client {} finds {second} and then misses {first}",
                missed.client
            );
        }
    }
}
