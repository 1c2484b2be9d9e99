//! [`History`]: the most recent measurements of peers, gradient workers and clients that fault detection uses, and their CSV form.

use quorate_learn::detect::{ClientSample, Round, Sample, Window, WorkerSample};
use std::collections::VecDeque;
use std::sync::Arc;

/// With two peers this is 17 minutes, and about half a megabyte.
const ROWS_MAX: usize = 8192;

/// Rows with their times, in milliseconds since the Unix epoch.
type Rows<T> = VecDeque<(u64, T)>;

#[derive(Default)]
pub struct History {
    /// Each row has the peer's id, its sample, and the bytes that this node logged in the period.
    peers: Rows<(u32, Sample, u64)>,
    /// How late this node's own thread was scheduled, and how long its log took to flush, in milliseconds.
    observers: Rows<(f32, Option<f32>)>,
    workers: Rows<(Arc<str>, WorkerSample)>,
    clients: Rows<ClientSample>,
}

fn add<T>(rows: &mut Rows<T>, at: u64, row: T) {
    if rows.len() == ROWS_MAX {
        rows.pop_front();
    }
    rows.push_back((at, row));
}

impl History {
    /// Adds the measurements of one interval. `name` gives the id of the node at a position.
    pub fn add_window(&mut self, window: &Window, name: &dyn Fn(u8) -> u32) {
        add(&mut self.observers, window.now.clock_ms, (window.lateness_ms, window.flush_ms));
        for sample in &window.samples {
            add(&mut self.peers, window.now.clock_ms, (name(sample.node), *sample, window.logged_bytes));
        }
    }

    pub fn add_round(&mut self, at: u64, round: Round) {
        let model: Arc<str> = round.model.into();
        round.workers.into_iter().for_each(|sample| add(&mut self.workers, at, (model.clone(), sample)));
    }

    pub fn add_client(&mut self, at: u64, sample: ClientSample) {
        add(&mut self.clients, at, sample);
    }

    /// The rows of one kind from the time `since` on. `None` for an unknown kind.
    pub fn csv(&self, kind: &str, observer: u32, since: u64) -> Option<String> {
        let from = (observer, since);
        Some(match kind {
            "peers" => {
                let columns = "peer,linked,rtt_ms,silence_ms,flush_ms,clock_offset_ms,sent,received,violations,resets,logged_bytes";
                table(&self.peers, from, columns, |(peer, sample, logged)| {
                    let Sample { sent, received, violations, resets, .. } = sample;
                    let times =
                        [sample.rtt_ms, Some(sample.silence_ms), sample.flush_ms, sample.clock_offset_ms];
                    let times = times.map(|ms| ms.map(|ms| format!("{ms:.3}")).unwrap_or_default()).join(",");
                    format!(
                        "{peer},{},{times},{sent},{received},{violations},{resets},{logged}",
                        u8::from(sample.is_linked)
                    )
                })
            }
            "observers" => table(&self.observers, from, "lateness_ms,flush_ms", |(late, flush)| {
                format!("{late:.3},{}", flush.map(|ms| format!("{ms:.3}")).unwrap_or_default())
            }),
            "workers" => table(&self.workers, from, "model,worker,distance,weight", |(model, one)| {
                format!("{},{},{:e},{}", quoted(model), one.worker, one.distance, one.weight)
            }),
            "clients" => table(&self.clients, from, "client,address,commands,bytes,errors", |one| {
                format!(
                    "{},{},{},{},{}",
                    one.client,
                    quoted(&one.address),
                    one.commands,
                    one.bytes,
                    one.errors
                )
            }),
            _ => return None,
        })
    }
}

fn table<T>(
    rows: &Rows<T>,
    (observer, since): (u32, u64),
    columns: &str,
    cells: impl Fn(&T) -> String,
) -> String {
    let lines = rows
        .iter()
        .filter(|(at, _)| since <= *at)
        .map(|(at, row)| format!("{at},{observer},{}\n", cells(row)));
    std::iter::once(format!("time_ms,observer,{columns}\n")).chain(lines).collect()
}

/// Quotes a CSV cell. A spreadsheet would evaluate a cell that begins like a formula, even in quotes, so such
/// a cell gets a leading apostrophe.
fn quoted(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r']);
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        assert_eq!(["=1+1", " @a", "-2", "a=1"].map(quoted), ["\"'=1+1\"", "\"' @a\"", "\"'-2\"", "\"a=1\""]);
    }

    #[test]
    fn old_rows_are_dropped_and_keys_are_quoted() {
        let mut history = History::default();
        let workers = vec![WorkerSample { worker: 3, distance: 1.5, weight: 0.25 }];
        for at in 0..=ROWS_MAX as u64 {
            history.add_round(at, Round { model: "a,\"b".into(), workers: workers.clone() });
        }
        assert_eq!(history.csv("workers", 7, 0).unwrap().lines().count(), 1 + ROWS_MAX);
        let last = "time_ms,observer,model,worker,distance,weight\n8192,7,\"a,\"\"b\",3,1.5e0,0.25\n";
        assert_eq!(history.csv("workers", 7, 8192).unwrap(), last);
        assert_eq!(history.csv("disks", 7, 0), None);
    }
}
