//! Checks a whole history key by key, small keys first and hard ones last.

use super::event::{History, Operation};
use super::models::{InvalidOperation, Machine, Model};
use super::search::{Found, Item, Limits, find_order};
use super::shrink::{Counterexample, shrink};
use super::states::State;
use quorate_core::base::Arrange;

/// The steps that every key gets before any gets more, so that one hard key does not keep the others from
/// being checked.
const FIRST_STEPS: u64 = 1 << 20;
/// The maximum number of failed keys that are shrunk and shown. More would add no information.
const COUNTEREXAMPLES_MAX: usize = 5;

/// Whether a history is linearizable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Every key is linearizable.
    Linearizable,
    /// Some key is not linearizable.
    NotLinearizable,
    /// The limits were reached before any violation was found.
    Undecided,
}

impl Verdict {
    /// Returns the verdict as text.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Linearizable => "linearizable",
            Verdict::NotLinearizable => "not linearizable",
            Verdict::Undecided => "undecided",
        }
    }
}

/// The result of checking a history.
#[derive(Debug)]
pub struct Report {
    /// The verdict for all keys together.
    pub verdict: Verdict,
    /// The model that the history was checked against.
    pub model: Model,
    /// Keys that are not linearizable.
    pub failed: Vec<u32>,
    /// Keys without a verdict.
    pub undecided: Vec<u32>,
    /// Counterexamples for the first few failed keys.
    pub offences: Vec<Counterexample>,
    /// Steps of all searches.
    pub steps: u64,
}

/// Checks a history against the model: the one given, the one that the file names, or the narrowest that has all its verbs.
/// Stops at the first violation, which decides the verdict; the remaining keys are reported as undecided.
pub fn check(
    history: &History,
    model: Option<Model>,
    limits: &mut dyn Limits,
) -> Result<Report, InvalidOperation> {
    check_keys(history, model, limits, false)
}

/// [`check`]; with `all_keys` it continues after a violation.
pub fn check_keys(
    history: &History,
    model: Option<Model>,
    limits: &mut dyn Limits,
    all_keys: bool,
) -> Result<Report, InvalidOperation> {
    let model = model.or(history.model).unwrap_or_else(|| Model::guess(&history.operations));
    let refused = history.operations.iter().find(|o| !model.has(o.verb));
    if let Some(Operation { line, verb, .. }) = refused {
        return Err(InvalidOperation::Verb { line: *line, model, verb: *verb });
    }
    let parts = history.by_key();
    let mut order: Vec<u32> = (0..parts.len() as u32).collect();
    order.arrange_by_key(|key| parts[*key as usize].len());
    let verdict = Verdict::Linearizable;
    let mut report = Report { verdict, model, failed: vec![], undecided: vec![], offences: vec![], steps: 0 };
    for steps_max in [FIRST_STEPS, u64::MAX] {
        for key in std::mem::take(&mut order) {
            if !all_keys && !report.failed.is_empty() {
                report.undecided.push(key);
                continue;
            }
            let mut budget = Budget { outer: limits, left: steps_max, used: 0, is_over: false };
            let found = check_key(history, key, &parts[key as usize], &mut report, &mut budget)?;
            let (used, is_over) = (budget.used, budget.is_over);
            report.steps += used;
            match found {
                Found::Stopped if is_over && steps_max == FIRST_STEPS => order.push(key),
                Found::Stopped => report.undecided.push(key),
                Found::NoOrder { .. } => report.failed.push(key),
                Found::Order => {}
            }
            if found != Found::Stopped {
                limits.key_checked(parts[key as usize].len());
            }
        }
    }
    report.verdict = match (report.failed.is_empty(), report.undecided.is_empty()) {
        (false, _) => Verdict::NotLinearizable,
        (true, false) => Verdict::Undecided,
        (true, true) => Verdict::Linearizable,
    };
    Ok(report)
}

/// Checks one key, and shrinks it to a counterexample if it fails.
fn check_key(
    history: &History,
    key: u32,
    part: &[u32],
    report: &mut Report,
    budget: &mut Budget<'_>,
) -> Result<Found, InvalidOperation> {
    let mut machine = Machine::new(report.model);
    let (places, items) = compile(history, part, &mut machine)?;
    let found = find_order(&mut machine, &items, State::ABSENT, budget);
    if let (Found::NoOrder { blocked }, true) = (&found, report.offences.len() < COUNTEREXAMPLES_MAX) {
        budget.left = u64::MAX;
        report.offences.push(shrink(&mut machine, key, &places, &items, *blocked, budget));
    }
    Ok(found)
}

/// Compiles the operations that carry information. Returns their indices in the history, and the items.
pub(super) fn compile(
    history: &History,
    part: &[u32],
    machine: &mut Machine,
) -> Result<(Vec<u32>, Vec<Item>), InvalidOperation> {
    let (mut places, mut items) = (Vec::with_capacity(part.len()), Vec::with_capacity(part.len()));
    for index in part {
        let operation = &history.operations[*index as usize];
        if let Some(step) = machine.compile(operation)? {
            places.push(*index);
            items.push(Item { step, start: operation.start, end: operation.end });
        }
    }
    Ok((places, items))
}

/// A step budget within the outer limits.
pub(super) struct Budget<'a> {
    pub outer: &'a mut dyn Limits,
    pub left: u64,
    pub used: u64,
    /// Whether the budget ran out, as opposed to the outer limits.
    pub is_over: bool,
}

impl Limits for Budget<'_> {
    fn go_on(&mut self, steps: u64, passed: f64) -> bool {
        self.used += steps;
        self.left = self.left.saturating_sub(steps);
        self.is_over = self.left == 0;
        !self.is_over && self.outer.go_on(steps, passed)
    }
    fn memory(&self) -> usize {
        self.outer.memory()
    }
}
