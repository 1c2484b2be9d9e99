//! A breadth-first search of all reachable states of a model. States are identified by a 64-bit hash. Among
//! ten million states a collision has a probability of a few in a million, and only a collision could make
//! the search miss a state.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// The name of a property, and a function that tests it in a state.
pub type Property<M> = (&'static str, fn(&M, &<M as Model>::State) -> bool);

/// A system whose states can be explored.
pub trait Model: Sized + 'static {
    type State: Hash;
    type Action: Copy + Debug;
    /// The invariants, which must hold in every state.
    const PROPERTIES: &'static [Property<Self>];
    /// Conditions that should hold in some state. They show that the bounds are wide enough to be meaningful.
    const SOMETIMES: &'static [Property<Self>];

    /// The initial state.
    fn first(&self) -> Self::State;
    /// The actions that are possible in a state.
    fn actions(&self, state: &Self::State) -> Vec<Self::Action>;
    /// The state after an action, or `None` if the action does not count as a separate step.
    fn after(&self, last: &Self::State, action: Self::Action) -> Option<Self::State>;
    /// Describes a state for a failure report.
    fn describe(&self, state: &Self::State) -> String;
}

/// The result of an exploration.
pub struct Report {
    /// The number of transitions taken.
    pub steps: u64,
    /// The number of distinct states.
    pub states: usize,
    /// The greatest distance of any state from the initial state.
    pub depth: u64,
    pub took: Duration,
    /// The first violated property, and the actions that led to the violation.
    pub broken: Option<(&'static str, Vec<String>)>,
    /// The conditions of [`Model::SOMETIMES`] that held in some state.
    pub reached: BTreeSet<&'static str>,
}

impl Report {
    pub fn print(&self, bounds: impl std::fmt::Debug) {
        let Report { steps, states, depth, took, reached, .. } = self;
        println!(
            "{bounds:?}: {states} states by {steps} steps, at most {depth} deep, in {took:?}; {reached:?}"
        );
    }

    /// Panics if a property was violated, or if one of the expected conditions was never reached.
    pub fn assert_safe(&self, expected_conditions: &[&str]) {
        if let Some((property, trace)) = &self.broken {
            panic!("{property} does not hold:\n{}", trace.join("\n"));
        }
        let missing: Vec<_> =
            expected_conditions.iter().filter(|name| !self.reached.contains(**name)).collect();
        assert!(missing.is_empty(), "it does not happen that {missing:?}: the bounds are too tight");
    }
}

fn hash(state: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

/// Visits every reachable state, and stops early if a property is violated.
pub fn explore<M: Model>(model: &M) -> Report {
    let started = Instant::now();
    let first = model.first();
    // Maps the hash of each state to the hash of its predecessor.
    let mut seen: HashMap<u64, u64> = HashMap::from([(hash(&first), 0)]);
    let mut report = Report {
        steps: 0,
        states: 0,
        depth: 0,
        took: Duration::ZERO,
        broken: None,
        reached: BTreeSet::new(),
    };
    let mut frontier = vec![first];
    while !frontier.is_empty() && report.broken.is_none() {
        let mut next = Vec::new();
        for state in frontier {
            let before = hash(&state);
            for action in model.actions(&state) {
                report.steps += 1;
                let Some(after) = model.after(&state, action) else { continue };
                let name = hash(&after);
                if seen.contains_key(&name) {
                    continue;
                }
                seen.insert(name, before);
                look(model, &after, &mut report.reached);
                if let Some(broken) = M::PROPERTIES.iter().find(|(_, holds)| !holds(model, &after)) {
                    report.broken = Some((broken.0, actions_to(model, &seen, name)));
                    break;
                }
                next.push(after);
            }
            if report.broken.is_some() {
                break;
            }
        }
        report.depth += u64::from(!next.is_empty());
        frontier = next;
    }
    (report.states, report.took) = (seen.len(), started.elapsed());
    report
}

/// Adds to `reached` the conditions of `Model::SOMETIMES` that hold in `state`.
fn look<M: Model>(model: &M, state: &M::State, reached: &mut BTreeSet<&'static str>) {
    let is_news = |(name, is_so): &&Property<M>| !reached.contains(name) && is_so(model, state);
    let news: Vec<&'static str> = M::SOMETIMES.iter().filter(is_news).map(|(name, _)| *name).collect();
    reached.extend(news);
}

/// Returns the actions that lead to the state with the hash `last`. `seen` stores only hashes, so the path is
/// replayed to find them.
fn actions_to<M: Model>(model: &M, seen: &HashMap<u64, u64>, last: u64) -> Vec<String> {
    let mut names: Vec<u64> = std::iter::successors(Some(last), |name| seen.get(name).copied()).collect();
    names.reverse();
    let mut state = model.first();
    let mut actions = Vec::new();
    for name in names.into_iter().skip_while(|name| *name != hash(&state)).skip(1).collect::<Vec<_>>() {
        let step = model.actions(&state).into_iter().find_map(|action| {
            let after = model.after(&state, action)?;
            (hash(&after) == name).then_some((action, after))
        });
        let (action, after) = step.expect("it was gone before");
        actions.push(format!("{action:?}\n{}", model.describe(&after)));
        state = after;
    }
    actions
}
