//! [`State`]: what a reducer keeps of one group while the rows stream by. It does not depend on their order,
//! states of several partitions can be merged, and a row can be taken out again.

use super::reducers::{Reducer, quantile_rank};
use super::shape::Output;
use super::sums::Sums;
use super::tally::{Ranked, Tally, project, put_counted, take_counted, tuple_bytes};
use crate::commands::indexes::expression::Cell;
use bytes::{Buf, BufMut};

/// The first node of a tally's tree.
const TALLY_BYTES: usize = 256;

/// The memory of an aggregation's result. No field depends on the order of the rows, so all replicas refuse
/// the same aggregations.
#[derive(Default)]
pub(super) struct Usage {
    /// The bytes of the groups, and of the tallies that keep every tuple.
    pub held: usize,
    /// The bytes of all tuples that the other tallies were offered, and those of the largest one.
    offered: usize,
    largest: usize,
}

impl Usage {
    pub fn offer(&mut self, bytes: usize) {
        (self.offered, self.largest) = (self.offered.saturating_add(bytes), self.largest.max(bytes));
    }

    /// An upper bound of the bytes of any `count` offered tuples.
    pub fn of_offered(&self, count: usize) -> usize {
        self.offered.min(count.saturating_mul(self.largest))
    }
}

pub(super) enum State {
    /// The group itself counts its rows.
    Count,
    Sums(Sums),
    Values(Tally),
}

/// What the states of one aggregation share.
#[derive(Default)]
pub(super) struct Shared {
    pub usage: Usage,
    /// How many tuples a tally keeps beyond those wanted, so that some can be taken out.
    pub spare: usize,
    /// Set when so many tuples were taken out of a tally that it lacks wanted ones.
    pub is_short: bool,
    /// The tuple at hand. Its buffer is reused.
    pub tuple: Vec<Ranked>,
}

impl Shared {
    /// Counts the tuple at hand `count` times in a tally that needs its `wanted` least tuples. A negative
    /// count takes it out once. A kept tuple later needs `extra_bytes` more.
    pub fn count(&mut self, tally: &mut Tally, wanted: usize, count: i64, extra_bytes: usize) {
        if count < 0 {
            self.is_short |= !tally.remove(&self.tuple, wanted);
            return;
        }
        let is_new = tally.add(&self.tuple, count as u32, wanted.saturating_add(self.spare));
        if wanted < usize::MAX {
            self.usage.offer(tuple_bytes(&self.tuple) + extra_bytes);
        } else if is_new {
            self.usage.held += tuple_bytes(&self.tuple) + extra_bytes;
        }
    }
}

impl Output {
    /// How many of its least tuples the reducer needs.
    pub fn wanted(&self) -> usize {
        if matches!(self.reducer, Reducer::Min | Reducer::Max | Reducer::First { .. }) {
            1
        } else {
            usize::MAX
        }
    }
}

impl State {
    pub fn new(output: &Output, usage: &mut Usage) -> State {
        usage.held += size_of::<State>();
        match output.reducer {
            Reducer::Count => State::Count,
            Reducer::Sum | Reducer::Average | Reducer::Deviation => State::Sums(Sums::default()),
            _ => {
                usage.held += TALLY_BYTES;
                State::Values(Tally::default())
            }
        }
    }

    /// Adds a row (`sign` 1) or takes it out (-1).
    pub fn add(&mut self, shared: &mut Shared, output: &Output, row: &[Cell], sign: i64) {
        match self {
            State::Count => {}
            State::Sums(sums) => {
                let Some(number) = row[output.layout[0].0].as_number() else { return };
                let before = sums.bytes();
                sums.add(number, output.reducer == Reducer::Deviation, sign);
                shared.usage.held += sums.bytes() - before;
            }
            State::Values(tally) => {
                project(&mut shared.tuple, &output.layout, row);
                let cell = &mut shared.tuple[0].cell;
                match output.reducer {
                    Reducer::First { .. } => {}
                    _ if matches!(cell, Cell::Nil | Cell::Missing) => return,
                    Reducer::CountDistinct | Reducer::List => {}
                    _ => {
                        let Some(number) = cell.as_number() else { return };
                        // NaN is an extreme only if there is no other number, so it must sort last both ways.
                        *cell = if number.is_nan() { Cell::Missing } else { Cell::Number(number) };
                    }
                }
                shared.count(tally, output.wanted(), sign, 0);
            }
        }
    }

    /// The reducer's value for a group of `rows` rows.
    pub fn result(&self, reducer: Reducer, rows: u32) -> Cell {
        let counts = match (self, reducer) {
            (State::Count, _) => return Cell::of(rows.into()),
            (State::Sums(sums), Reducer::Deviation) => return Cell::of(sums.deviation()),
            (State::Sums(sums), Reducer::Average) => return Cell::of(sums.sum() / sums.count()),
            (State::Sums(sums), _) => return Cell::of(sums.sum()),
            (State::Values(tally), _) => &tally.counts,
        };
        let mut values = counts.iter().map(|(tuple, count)| (&tuple[tuple.len() - 1].cell, *count as usize));
        let (chosen, otherwise) = match reducer {
            Reducer::CountDistinct => return Cell::of(counts.len() as f64),
            Reducer::List => return Cell::List(values.map(|it| it.0.clone()).collect()),
            Reducer::First { .. } => {
                let first = values.next().map(|it| it.0).filter(|cell| !matches!(cell, Cell::Missing));
                return first.cloned().unwrap_or(Cell::Nil);
            }
            Reducer::Quantile(share) => {
                let (rank, mut seen) = (quantile_rank(share, values.clone().map(|it| it.1).sum()), 0);
                let reaches_rank = |(_, count): &(&Cell, usize)| {
                    seen += count;
                    rank < seen
                };
                (values.find(reaches_rank), f64::NAN)
            }
            Reducer::Max => (values.next(), f64::NEG_INFINITY),
            _ => (values.next(), f64::INFINITY),
        };
        Cell::of(chosen.map_or(otherwise, |it| it.0.as_number().unwrap_or(f64::NAN)))
    }

    pub fn encode(&self, out: &mut Vec<u8>, output: &Output) {
        match self {
            State::Count => {}
            State::Sums(sums) => sums.encode(out),
            State::Values(tally) => {
                let wanted = tally.counts.iter().take(output.wanted());
                out.put_u32_le(wanted.len() as u32);
                wanted.for_each(|(tuple, count)| put_counted(out, tuple, *count));
            }
        }
    }

    /// Adds the rows of a state that `encode` has written.
    pub fn merge(&mut self, shared: &mut Shared, output: &Output, bytes: &mut &[u8]) -> Option<()> {
        match self {
            State::Count => {}
            State::Sums(sums) => {
                let before = sums.bytes();
                sums.merge(bytes)?;
                shared.usage.held += sums.bytes() - before;
            }
            State::Values(tally) => {
                for _ in 0..bytes.try_get_u32_le().ok()? {
                    let count = take_counted(&mut shared.tuple, &output.layout, bytes)?;
                    shared.count(tally, output.wanted(), count.into(), 0);
                }
            }
        }
        Some(())
    }
}
