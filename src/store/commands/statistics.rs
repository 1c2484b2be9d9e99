//! [`Statistics`]: counts a replica's hits, misses, expiries and evictions for `INFO`.

use crate::table::Table;
use quorate_resp::batch::Command;
use quorate_resp::command::{Group, keys};
use quorate_resp::coordination::locks::FLAG_UNLOCKED;
use quorate_resp::statistics::{Count, Observer, Sizes};
use std::cell::Cell;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Statistics {
    pub observer: Option<Arc<dyn Observer>>,
    /// How often a lookup of a key (`State::look`) has found nothing.
    pub absent: Cell<u64>,
    counts: [Cell<u64>; 4],
    /// Whether a database other than 0 had keys at the last report. If so, the next report must include the
    /// sizes, even if they are all zero.
    had_databases: Cell<bool>,
}

impl Statistics {
    #[inline]
    pub fn add(&self, what: Count, number: u64) {
        self.counts[what as usize].update(|count| count + number);
    }

    /// Counts the hits and misses of a read. `absent` is the value of `self.absent` before the read.
    #[inline]
    pub fn count_read(&self, command: &Command<'_>, absent: u64) {
        let keys = if command.op == quorate_resp::Op::Get { 1 } else { keys_read(command) };
        let misses = keys.min(self.absent.get() - absent);
        self.add(Count::Hits, keys - misses);
        self.add(Count::Misses, misses);
    }

    /// Passes the counts to the observer and resets them. Also reports the sizes of the databases other than
    /// 0.
    pub fn report(&self, table: &Table) {
        let Some(observer) = &self.observer else { return };
        observer.add(self.counts.each_ref().map(Cell::take));
        let has_databases = table.databases.sizes().next().is_some();
        if self.had_databases.replace(has_databases) || has_databases {
            let mut sizes = Sizes::default();
            table
                .databases
                .sizes()
                .for_each(|(at, keys, expiring)| sizes[usize::from(at)] = [keys, expiring]);
            observer.set_sizes(&sizes);
        }
    }
}

fn keys_read(command: &Command<'_>) -> u64 {
    match command.op.group() {
        Group::Search | Group::Scripting | Group::Server => 0,
        // This `TOUCH` only reports the keys of a stale read, which has been counted already.
        _ if command.op == quorate_resp::Op::Touch && command.flags & FLAG_UNLOCKED != 0 => 0,
        _ if command.op.key_layout() == keys::ONE => 1,
        _ => command.keys().count() as u64,
    }
}
