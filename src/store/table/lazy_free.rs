//! A queue of data that has left the state but still takes memory. It is freed in bounded steps, so that
//! `FLUSHALL` causes no pause. The `bury_` methods queue data, or drop it at once if it is small.

use super::bucket::Buckets;
use super::deadlines::Deadlines;
use super::fields::Fields;
use super::originals::Originals;
use super::record::Record;
use super::storage::Storage;
use std::sync::Arc;

/// A hash with more fields than this is dropped in steps.
const FIELDS_AT_ONCE: usize = 64;

/// The data that waits to be freed.
#[derive(Default)]
pub(crate) struct DropQueue {
    fields: Vec<Fields>,
    /// With each list, whether its records hold references to their values. Copies do not.
    records: Vec<(Vec<Record>, bool)>,
    deadlines: Vec<Deadlines>,
}

impl DropQueue {
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.records.is_empty() && self.deadlines.is_empty()
    }
    pub fn has_references(&self) -> bool {
        self.records.iter().any(|(_, have_references)| *have_references)
    }
    pub fn bury_record(&mut self, record: Record) {
        if let Some(fields) = record.into_fields() {
            self.bury_fields(fields);
        }
    }
    pub fn bury_fields(&mut self, fields: Fields) {
        if FIELDS_AT_ONCE < fields.len() {
            self.fields.push(fields);
        }
    }
    /// Queues the records of these buckets if this is the last reference to them.
    pub fn bury_buckets(&mut self, buckets: Arc<Buckets>) {
        self.records.extend(
            Arc::into_inner(buckets).into_iter().flat_map(Buckets::into_slots).map(|slots| (slots, true)),
        );
    }
    pub fn bury_originals(&mut self, originals: Originals) {
        self.records.extend(originals.into_records().map(|records| (records, false)));
    }
    pub fn bury_deadlines(&mut self, deadlines: Deadlines) {
        if 0 < deadlines.len() {
            self.deadlines.push(deadlines);
        }
    }
    /// Takes over the contents of another queue.
    pub fn join(&mut self, other: DropQueue) {
        self.fields.extend(other.fields);
        self.records.extend(other.records);
        self.deadlines.extend(other.deadlines);
    }

    /// Frees about `count` items. Returns how many it freed.
    pub fn step(&mut self, count: usize, storage: &mut Storage) -> usize {
        let mut done = 0;
        while done < count {
            if let Some(fields) = self.fields.last_mut() {
                done += FIELDS_AT_ONCE;
                if fields.shed(FIELDS_AT_ONCE) == 0 {
                    self.fields.pop();
                }
            } else if let Some((records, have_references)) = self.records.last_mut() {
                done += 1;
                match records.pop() {
                    Some(record) => {
                        done -= usize::from(record.is_vacant());
                        if *have_references {
                            storage.release(&record);
                        }
                        self.bury_record(record);
                    }
                    None => _ = self.records.pop(),
                }
            } else if let Some(deadlines) = self.deadlines.last_mut() {
                done += FIELDS_AT_ONCE;
                if !deadlines.shed(FIELDS_AT_ONCE) {
                    self.deadlines.pop();
                }
            } else {
                break;
            }
        }
        done
    }
}
