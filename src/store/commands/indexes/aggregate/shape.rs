//! [`Shape`]: how a pipeline is divided for streaming.
//!
//! The *head* is the leading `APPLY` and `FILTER` stages, which see one row at a time. The *sink* is the first
//! stage that needs all rows, and keeps only what its result needs. The *tail* runs on the sink's rows.
//!
//! A streamed row has two further cells, its score and its key. They give its place in the order of the
//! matches, which breaks ties.

use super::reducers::Reducer;
use super::{Intake, OPERATIONS_MAX, Pipeline, ROWS_MAX, Stage};
use crate::commands::indexes::request::{Order, Origin};
use crate::commands::indexes::schema::{FieldKind, Schema};
use quorate_core::base::Arrange;

pub(in crate::commands::indexes) struct Shape {
    /// The index of the tail's first stage.
    pub(super) tail: usize,
    pub(super) sink: Sink,
    /// The positions that the sink reads, and those of `Pipeline::undeclared`, in order.
    pub(super) inputs: Vec<usize>,
    /// The positions of the score and the key.
    pub(super) score: usize,
    pub(super) key: usize,
    /// Whether the query orders its matches by score. Otherwise the score is missing.
    pub(super) is_scored: bool,
}

pub(super) enum Sink {
    /// The first `count` rows. The layout has the sort keys, the score, the key and then the other cells.
    Best { layout: Vec<(usize, bool)>, count: usize },
    /// `targets` are the positions that the keys are written to.
    Groups { keys: Vec<(usize, bool)>, targets: Vec<usize>, reducers: Vec<Output> },
}

/// A reducer, the layout of the tuples that it reads, and the position of its result.
pub(super) struct Output {
    pub reducer: Reducer,
    pub layout: Vec<(usize, bool)>,
    pub target: usize,
}

impl Shape {
    /// Whether the order of the matches can affect the result.
    pub(super) fn needs_place(&self) -> bool {
        self.inputs.last() == Some(&self.key)
    }

    /// Whether the scores of the matches can affect the result, although no step names them.
    pub fn orders_by_score(&self) -> bool {
        self.is_scored && self.needs_place()
    }
}

impl Pipeline {
    fn head(&self) -> &[Stage] {
        let is_by_row = |stage: &&Stage| matches!(stage, Stage::Apply(..) | Stage::Filter(_));
        &self.stages[..self.stages.iter().take_while(is_by_row).count()]
    }

    /// Whether the head has a `FILTER`.
    pub fn filters_rows(&self) -> bool {
        self.head().iter().any(|stage| matches!(stage, Stage::Filter(_)))
    }

    /// Lets the pipeline take any number of matches, which come in `order`. Returns the order in which the
    /// search must find them.
    pub fn uncap(&mut self, order: Order, schema: &Schema) -> Order {
        let head = self.head().len();
        let (keys, after_sort) = match self.stages.get(head) {
            Some(Stage::Sort(keys)) => (&keys[..], head + 1),
            _ => (&[][..], head),
        };
        let count = match self.stages.get(after_sort) {
            Some(Stage::Limit { offset, count }) => offset + count,
            _ => usize::MAX,
        };
        if let Some(order) = self.planned_order(keys, count, order, schema) {
            // The matches come sorted, and a second descending sort would reverse their ties.
            self.stages.drain(head..after_sort);
            self.intake = Intake::Best(count);
            return order;
        }
        let (score, key) = (self.columns.len(), self.columns.len() + 1);
        let (sink, tail) = match self.stages.get(head) {
            Some(Stage::Group { keys, reducers }) => (groups(keys, reducers, [score, key]), head + 1),
            _ => (Sink::Best { layout: self.row_layout(keys, [score, key]), count }, after_sort),
        };
        let layouts = match &sink {
            Sink::Best { layout, .. } => vec![layout],
            Sink::Groups { keys, reducers, .. } => {
                reducers.iter().map(|it| &it.layout).chain([keys]).collect()
            }
        };
        let mut inputs = Vec::from_iter(layouts.into_iter().flatten().map(|it| it.0));
        inputs.extend(&self.undeclared);
        inputs.arrange();
        inputs.dedup();
        let is_scored = order == Order::Score;
        self.intake = Intake::Stream(Shape { tail, sink, inputs, score, key, is_scored });
        Order::Key
    }

    /// The order of a search whose first `count` matches are the first rows in the order of `keys`, if there
    /// is one. The planner can then stop early.
    fn planned_order(
        &self,
        keys: &[(usize, bool)],
        count: usize,
        order: Order,
        schema: &Schema,
    ) -> Option<Order> {
        let needs_all_rows = self.filters_rows() || !self.undeclared.is_empty();
        if needs_all_rows || ROWS_MAX < count || OPERATIONS_MAX < count * self.instructions {
            return None;
        }
        let (position, is_descending) = match *keys {
            [] => return Some(order),
            [only] if order == Order::Key => only,
            _ => return None,
        };
        let is_number = |field: usize| matches!(schema.fields[field].kind, FieldKind::Numeric);
        let field = match self.columns[position].0.origin {
            Origin::SortKey(field) => field,
            // A loaded JSON value can be a null or an array, which the index orders differently.
            Origin::Field(field) if is_number(field) && !schema.is_json => field,
            _ => return None,
        };
        Some(Order::Field { field, is_descending, ignores_case: schema.ignores_case(field, false) })
    }

    fn row_layout(&self, keys: &[(usize, bool)], [score, key]: [usize; 2]) -> Vec<(usize, bool)> {
        // Ties follow the direction of the last key.
        let is_reversed = matches!(keys.last(), Some((_, true)));
        let is_computed =
            |at: usize| self.head().iter().any(|it| matches!(it, Stage::Apply(_, to) if *to == at));
        let others = (0..self.columns.len())
            .filter(|at| (self.columns[*at].1 || is_computed(*at)) && keys.iter().all(|key| key.0 != *at));
        let place = [(score, !is_reversed), (key, is_reversed)];
        keys.iter().copied().chain(place).chain(others.map(|at| (at, false))).collect()
    }
}

fn groups(
    keys: &[(usize, usize)],
    reducers: &[(Reducer, Vec<usize>, usize)],
    [score, key]: [usize; 2],
) -> Sink {
    let output = |(reducer, from, target): &(Reducer, Vec<usize>, usize)| {
        let layout = match (*reducer, &from[..]) {
            (Reducer::First { is_descending }, [value, by @ ..]) => {
                let by = by.iter().map(|at| (*at, is_descending));
                by.chain([(score, true), (key, false), (*value, false)]).collect()
            }
            _ => from.iter().map(|at| (*at, *reducer == Reducer::Max)).collect(),
        };
        Output { reducer: *reducer, layout, target: *target }
    };
    Sink::Groups {
        keys: keys.iter().map(|key| (key.0, false)).collect(),
        targets: keys.iter().map(|key| key.1).collect(),
        reducers: reducers.iter().map(output).collect(),
    }
}
