//! The compiled scripts that a thread keeps for their next run. No result depends on what it holds, so all groups share it.
//!
//! Each shard keeps 16 MiB of compiled scripts, about a hundred short ones, and undoes whatever a run has changed in the interpreter. So
//! neither a result nor a budget depends on earlier runs. A script is compiled again after a run that makes more than about 500 strings or
//! 4 MiB of objects.

use super::interpreter::Interpreter;
use super::source::Source;
use crate::error::CommandError;
use quorate_core::base::level;
use quorate_core::limits::MIB;
use std::cell::RefCell;

const BYTES_MAX: usize = 16 * MIB;

thread_local! {
    /// The most recently used is the last.
    static POOL: RefCell<Vec<Script>> = const { RefCell::new(Vec::new()) };
}

/// A script that has passed `Source::check`.
pub(super) struct Script {
    /// The text identifies it, because two groups can hold different scripts with one SHA-1.
    text: Box<[u8]>,
    pub source: Source,
    pub interpreter: Option<Box<Interpreter>>,
    /// 0 until it has been in the pool.
    bytes: usize,
}

impl Script {
    pub fn new(text: &[u8], source: Source) -> Script {
        Script { text: text.into(), source, interpreter: None, bytes: 0 }
    }

    /// Takes it out of the pool, or makes it.
    pub fn take(level: u64, text: &[u8]) -> Result<Script, CommandError> {
        let kept = POOL.with_borrow_mut(|pool| {
            let at = pool.iter().rposition(|it| *it.text == *text).filter(|_| level::METERING <= level)?;
            Some(pool.remove(at))
        });
        kept.map_or_else(|| Ok(Script::new(text, Source::of_checked(text)?)), Ok)
    }

    /// Puts it into the pool if it can run again.
    pub fn keep(mut self) {
        let Some(bytes) = self.interpreter.as_ref().filter(|it| it.reset()).map(|it| it.bytes()) else {
            return;
        };
        POOL.with_borrow_mut(|pool| {
            if self.bytes == 0 {
                // The checkpoint is smaller than its state.
                self.bytes = 2 * bytes + self.text.len() + self.source.text.len();
                let mut excess =
                    (self.bytes + pool.iter().map(|it| it.bytes).sum::<usize>()).saturating_sub(BYTES_MAX);
                pool.retain(|it| {
                    let is_kept = excess == 0 && it.text != self.text;
                    excess = excess.saturating_sub(it.bytes);
                    is_kept
                });
            }
            pool.push(self);
        });
    }
}

#[cfg(test)]
pub(super) fn clear() -> usize {
    POOL.take().len()
}
