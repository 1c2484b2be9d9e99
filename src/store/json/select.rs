//! [`Selection`]: evaluates a parsed path on a document, within a limit on its work.

use super::value::Json;
use crate::error::CommandError;
use jsonpath_rust::parser::model::{
    Comparable, Comparison, Filter, FilterAtom, FnArg, Literal, Segment, Selector, SingularQuery,
    SingularQuerySegment, Test, TestFunction,
};
use std::borrow::Cow;
use std::cmp::Ordering;

/// The values that one command may visit. Changing it needs a new feature level.
pub(super) const VISITS_MAX: usize = 4_000_000;
/// Comparing this many bytes of strings counts as a visit.
const VISIT_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct TooCostly;

impl From<TooCostly> for CommandError {
    fn from(_: TooCostly) -> CommandError {
        CommandError::text(format!(
            "ERR the JSON path visits more than {VISITS_MAX} values; use a narrower path, or fewer paths"
        ))
    }
}

/// A value, and the index of its step in the trail.
type Node<'a> = (&'a Json, u32);
const ROOT: u32 = u32::MAX;

/// The values at a path, in the order of the RFC.
pub(super) struct Selection<'a> {
    nodes: Vec<Node<'a>>,
    /// For each visited value, the step to its parent and its position there.
    trail: Vec<(u32, u32)>,
}

impl<'a> Selection<'a> {
    /// `visits` counts the work of the whole command.
    pub fn of(segments: &[Segment], root: &'a Json, visits: &mut usize) -> Result<Selection<'a>, TooCostly> {
        let mut walk = Walk { root, trail: Vec::new(), visits };
        let nodes = walk.segments(segments, root)?;
        Ok(Selection { nodes, trail: walk.trail })
    }
    pub fn values(&self) -> impl ExactSizeIterator<Item = &'a Json> + '_ {
        self.nodes.iter().map(|(value, _)| *value)
    }
    /// For each value, the positions that lead to it from the root.
    pub fn locations(&self, visits: &mut usize) -> Result<Vec<Vec<u32>>, TooCostly> {
        let locate = |&(_, mut step): &Node<'_>| {
            let mut location = Vec::new();
            while let Some(&(parent, at)) = self.trail.get(step as usize) {
                location.push(at);
                step = parent;
            }
            location.reverse();
            count(visits, location.len()).map(|()| location)
        };
        self.nodes.iter().map(locate).collect()
    }
}

fn count(visits: &mut usize, more: usize) -> Result<(), TooCostly> {
    *visits += more;
    if *visits <= VISITS_MAX { Ok(()) } else { Err(TooCostly) }
}

struct Walk<'a, 'v> {
    root: &'a Json,
    trail: Vec<(u32, u32)>,
    visits: &'v mut usize,
}

impl<'a> Walk<'a, '_> {
    fn segments(&mut self, segments: &[Segment], from: &'a Json) -> Result<Vec<Node<'a>>, TooCostly> {
        let mut nodes = vec![(from, ROOT)];
        for segment in segments {
            count(self.visits, 1)?;
            for node in std::mem::take(&mut nodes) {
                self.segment(segment, node, &mut nodes)?;
            }
        }
        Ok(nodes)
    }

    fn segment(
        &mut self,
        segment: &Segment,
        node: Node<'a>,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), TooCostly> {
        match segment {
            Segment::Selector(selector) => self.selector(selector, node, out),
            Segment::Selectors(selectors) => {
                selectors.iter().try_for_each(|one| self.selector(one, node, out))
            }
            Segment::Descendant(inner) => {
                self.segment(inner, node, out)?;
                for (at, child) in node.0.children().enumerate() {
                    let child = self.step(node, at, child)?;
                    self.segment(segment, child, out)?;
                }
                Ok(())
            }
        }
    }

    fn selector(
        &mut self,
        selector: &Selector,
        node: Node<'a>,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), TooCostly> {
        count(self.visits, 1)?;
        let positions: Vec<usize> = match (selector, node.0) {
            (Selector::Name(name), Json::Object(members)) => members.get_index_of(name).into_iter().collect(),
            (Selector::Index(index), Json::Array(elements)) => {
                position(*index, elements).into_iter().collect()
            }
            (Selector::Slice(start, end, step), Json::Array(elements)) => {
                slice(*start, *end, step.unwrap_or(1), elements.len() as i64)
            }
            (Selector::Wildcard | Selector::Filter(_), value) => (0..value.children().count()).collect(),
            _ => Vec::new(),
        };
        for at in positions {
            let Some(child) = node.0.child(at) else { continue };
            let child = self.step(node, at, child)?;
            match selector {
                Selector::Filter(filter) if !self.holds(filter, child.0)? => {}
                _ => out.push(child),
            }
        }
        Ok(())
    }

    fn step(&mut self, parent: Node<'a>, at: usize, child: &'a Json) -> Result<Node<'a>, TooCostly> {
        count(self.visits, 1)?;
        self.trail.push((parent.1, at as u32));
        Ok((child, self.trail.len() as u32 - 1))
    }

    fn holds(&mut self, filter: &Filter, current: &'a Json) -> Result<bool, TooCostly> {
        count(self.visits, 1)?;
        let (filters, decisive) = match filter {
            Filter::Or(filters) => (filters, true),
            Filter::And(filters) => (filters, false),
            Filter::Atom(FilterAtom::Filter { expr, not }) => return Ok(self.holds(expr, current)? != *not),
            Filter::Atom(FilterAtom::Test { expr, not }) => {
                return Ok(self.query(expr, current)?.is_empty() == *not);
            }
            Filter::Atom(FilterAtom::Comparison(comparison)) => return self.compare(comparison, current),
        };
        for filter in filters {
            if self.holds(filter, current)? == decisive {
                return Ok(decisive);
            }
        }
        Ok(!decisive)
    }

    fn query(&mut self, test: &Test, current: &'a Json) -> Result<Vec<Cow<'a, Json>>, TooCostly> {
        let nodes = match test {
            Test::RelQuery(segments) => self.segments(segments, current)?,
            Test::AbsQuery(query) => self.segments(&query.segments, self.root)?,
            Test::Function(function) => return Ok(self.function(function, current)?.into_iter().collect()),
        };
        Ok(nodes.into_iter().map(|(value, _)| Cow::Borrowed(value)).collect())
    }

    fn function(
        &mut self,
        function: &TestFunction,
        current: &'a Json,
    ) -> Result<Option<Cow<'a, Json>>, TooCostly> {
        let argument = match function {
            TestFunction::Length(argument) => &**argument,
            TestFunction::Count(argument) | TestFunction::Value(argument) => argument,
            // `Path::parse` refuses these.
            _ => return Ok(None),
        };
        let mut values = match argument {
            FnArg::Literal(literal) => vec![Cow::Owned(literal_value(literal))],
            FnArg::Test(test) => self.query(test, current)?,
            FnArg::Filter(_) => Vec::new(),
        };
        let number = match (function, &values[..]) {
            (TestFunction::Count(_), _) => values.len(),
            (TestFunction::Value(_), [_]) => return Ok(values.pop()),
            (_, [value]) => match &**value {
                Json::String(text) => {
                    count(self.visits, text.len() / VISIT_BYTES).map(|()| text.chars().count())?
                }
                Json::Array(elements) => elements.len(),
                Json::Object(members) => members.len(),
                _ => return Ok(None),
            },
            _ => return Ok(None),
        };
        Ok(Some(Cow::Owned(Json::Integer(number as i128))))
    }

    fn operand(
        &mut self,
        operand: &Comparable,
        current: &'a Json,
    ) -> Result<Option<Cow<'a, Json>>, TooCostly> {
        let (from, segments) = match operand {
            Comparable::Literal(literal) => return Ok(Some(Cow::Owned(literal_value(literal)))),
            Comparable::Function(function) => return self.function(function, current),
            Comparable::SingularQuery(SingularQuery::Current(segments)) => (current, segments),
            Comparable::SingularQuery(SingularQuery::Root(segments)) => (self.root, segments),
        };
        count(self.visits, segments.len())?;
        let found = segments.iter().try_fold(from, |value, segment| match (segment, value) {
            (SingularQuerySegment::Name(name), Json::Object(members)) => members.get(name),
            (SingularQuerySegment::Index(index), Json::Array(elements)) => {
                elements.get(position(*index, elements)?)
            }
            _ => None,
        });
        Ok(found.map(Cow::Borrowed))
    }

    fn compare(&mut self, comparison: &Comparison, current: &'a Json) -> Result<bool, TooCostly> {
        use Comparison::*;
        let (Eq(left, right)
        | Ne(left, right)
        | Gt(left, right)
        | Gte(left, right)
        | Lt(left, right)
        | Lte(left, right)) = comparison;
        let order = match (self.operand(left, current)?, self.operand(right, current)?) {
            (Some(left), Some(right)) => self.order(&left, &right)?,
            (None, None) => Some(Ordering::Equal),
            _ => None,
        };
        Ok(match comparison {
            Eq(..) => order.is_some_and(Ordering::is_eq),
            Ne(..) => !order.is_some_and(Ordering::is_eq),
            Gt(..) => order.is_some_and(Ordering::is_gt),
            Gte(..) => order.is_some_and(Ordering::is_ge),
            Lt(..) => order.is_some_and(Ordering::is_lt),
            Lte(..) => order.is_some_and(Ordering::is_le),
        })
    }

    /// Only numbers and strings are ordered. Other values are equal or unordered.
    fn order(&mut self, left: &Json, right: &Json) -> Result<Option<Ordering>, TooCostly> {
        count(self.visits, 1)?;
        match (left, right) {
            (Json::Integer(left), Json::Integer(right)) => return Ok(Some(left.cmp(right))),
            (Json::String(left), Json::String(right)) => {
                count(self.visits, left.len().min(right.len()) / VISIT_BYTES)?;
                return Ok(Some(left.cmp(right)));
            }
            (Json::Array(left), Json::Array(right)) if left.len() == right.len() => {
                for (left, right) in left.iter().zip(right) {
                    if self.order(left, right)? != Some(Ordering::Equal) {
                        return Ok(None);
                    }
                }
            }
            (Json::Object(left), Json::Object(right)) if left.len() == right.len() => {
                for (name, left) in left.iter() {
                    count(self.visits, name.len() / VISIT_BYTES)?;
                    let Some(right) = right.get(name) else { return Ok(None) };
                    if self.order(left, right)? != Some(Ordering::Equal) {
                        return Ok(None);
                    }
                }
            }
            (Json::Null | Json::Bool(_), _) if left == right => {}
            _ => {
                return Ok(left
                    .as_f64()
                    .zip(right.as_f64())
                    .and_then(|(left, right)| left.partial_cmp(&right)));
            }
        }
        Ok(Some(Ordering::Equal))
    }
}

fn literal_value(literal: &Literal) -> Json {
    match literal {
        Literal::Int(number) => Json::Integer((*number).into()),
        Literal::Float(number) => Json::Float(number.clamp(f64::MIN, f64::MAX)),
        Literal::String(text) => Json::String(text.clone()),
        Literal::Bool(value) => Json::Bool(*value),
        Literal::Null => Json::Null,
    }
}

/// A negative index counts from the end.
fn position(index: i64, elements: &[Json]) -> Option<usize> {
    usize::try_from(if index < 0 { index + elements.len() as i64 } else { index }).ok()
}

/// RFC 9535, section 2.3.4.2.2.
fn slice(start: Option<i64>, end: Option<i64>, step: i64, len: i64) -> Vec<usize> {
    let bound = |index: i64, low| (if index < 0 { index + len } else { index }).clamp(low, len + low);
    let stride = step.unsigned_abs() as usize;
    match step.cmp(&0) {
        Ordering::Greater => {
            let range = start.map_or(0, |start| bound(start, 0))..end.map_or(len, |end| bound(end, 0));
            range.step_by(stride).map(|at| at as usize).collect()
        }
        Ordering::Less => {
            let range =
                end.map_or(-1, |end| bound(end, -1)) + 1..=start.map_or(len - 1, |start| bound(start, -1));
            range.rev().step_by(stride).map(|at| at as usize).collect()
        }
        Ordering::Equal => Vec::new(),
    }
}
