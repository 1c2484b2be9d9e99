//! Evaluates the filters of a JSONPath. Every step counts as a visit, which is the unit of the work limit for
//! paths.

use super::parser::Dialect;
use super::path::{Filter, Function, Operand, Operator};
use super::select::{TooCostly, VISIT_BYTES, Walk};
use super::value::Json;
use std::borrow::Cow;
use std::cmp::Ordering;

/// The values of an operand. The usual one or none need no allocation.
enum Values<'a> {
    One(Cow<'a, Json>),
    /// Invariant: the length is not 1.
    List(Vec<&'a Json>),
}

impl Values<'_> {
    const NONE: Self = Values::List(Vec::new());

    fn number(number: usize) -> Self {
        Values::One(Cow::Owned(Json::Integer(number as i64)))
    }
    fn iter(&self) -> impl Iterator<Item = &Json> {
        match self {
            Values::One(value) => either(std::slice::from_ref(value), &[]),
            Values::List(values) => either(&[], values),
        }
    }
    /// The set that the values stand for on the right of `in`: the elements of one array, or several matches.
    fn elements(&self) -> impl Iterator<Item = &Json> {
        match self {
            Values::One(value) => either(value.as_array().unwrap_or_default(), &[]),
            Values::List(values) => either(&[], values),
        }
    }
    fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }
}

/// Chains two slices, of which one is empty, so that both arms of a `match` return the same iterator type.
fn either<'a>(values: &'a [Json], references: &'a [&'a Json]) -> impl Iterator<Item = &'a Json> {
    values.iter().chain(references.iter().copied())
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    test: impl FnMut(T) -> Result<bool, TooCostly>,
) -> Result<bool, TooCostly> {
    items.into_iter().map(test).find(|passed| !matches!(passed, Ok(false))).unwrap_or(Ok(false))
}

fn all<T>(
    items: impl IntoIterator<Item = T>,
    test: impl FnMut(T) -> Result<bool, TooCostly>,
) -> Result<bool, TooCostly> {
    items.into_iter().map(test).find(|passed| !matches!(passed, Ok(true))).unwrap_or(Ok(true))
}

impl<'a> Walk<'a, '_> {
    /// Whether the filter accepts the value `current`, which is `@` in the path.
    pub fn holds(&mut self, filter: &Filter, current: &'a Json) -> Result<bool, TooCostly> {
        self.count(usize::from(!matches!(filter, Filter::Not(_))))?;
        match filter {
            Filter::Any(filters) => any(filters, |filter| self.holds(filter, current)),
            Filter::All(filters) => all(filters, |filter| self.holds(filter, current)),
            Filter::Not(filter) => Ok(!self.holds(filter, current)?),
            Filter::Exists(operand) => Ok(!self.values(operand, current)?.is_empty()),
            Filter::Compare(left, operator, right) => {
                let (left, right) = (self.compared(left, current)?, self.compared(right, current)?);
                if self.dialect == Dialect::Level3 && left.is_empty() && right.is_empty() {
                    return Ok(!matches!(operator, Operator::Less | Operator::Greater));
                }
                any(left.iter(), |left| self.compare(left, *operator, &right))
            }
        }
    }

    fn values<'o>(&mut self, operand: &'o Operand, current: &'a Json) -> Result<Values<'o>, TooCostly>
    where
        'a: 'o,
    {
        Ok(match operand {
            Operand::Nothing => Values::NONE,
            Operand::Literal(value) => Values::One(Cow::Borrowed(value)),
            Operand::Query { is_absolute, segments, .. } => {
                let (root, from) = (self.root, if *is_absolute { self.root } else { current });
                // In RedisJSON, `$` in a filter within this query means the value at which the query began.
                if self.dialect == Dialect::Redis {
                    self.root = from;
                }
                let nodes = self.segments(segments, from);
                self.root = root;
                match &nodes?[..] {
                    [(value, _)] => Values::One(Cow::Borrowed(*value)),
                    nodes => Values::List(nodes.iter().map(|(value, _)| *value).collect()),
                }
            }
            Operand::Call(function, argument) => match (function, self.values(argument, current)?) {
                (Function::Count, values) => Values::number(values.iter().count()),
                (_, Values::List(_)) => Values::NONE,
                (Function::Value, one) => one,
                (Function::Length, Values::One(value)) => {
                    self.length(&value)?.map_or(Values::NONE, Values::number)
                }
            },
        })
    }

    /// Like `values`, but a query of only names and indexes costs just one visit for each segment.
    fn compared<'o>(&mut self, operand: &'o Operand, current: &'a Json) -> Result<Values<'o>, TooCostly>
    where
        'a: 'o,
    {
        let Operand::Query { is_absolute, is_static: true, segments } = operand else {
            return self.values(operand, current);
        };
        self.count(segments.len())?;
        let mut value = if *is_absolute { self.root } else { current };
        for segment in segments {
            match self.positions(&segment.selectors[0], value)?.next().and_then(|at| value.child(at)) {
                Some(child) => value = child,
                None => return Ok(Values::NONE),
            }
        }
        Ok(Values::One(Cow::Borrowed(value)))
    }

    fn length(&mut self, value: &Json) -> Result<Option<usize>, TooCostly> {
        let Json::String(text) = value else { return Ok(value.child_count()) };
        self.count(text.len() / VISIT_BYTES)?;
        Ok(Some(text.chars().count()))
    }

    fn compare(&mut self, left: &Json, operator: Operator, right: &Values<'_>) -> Result<bool, TooCostly> {
        let accepts = match (operator, left.as_array()) {
            (Operator::Equal, _) => return any(right.iter(), |right| self.equal(left, right)),
            (Operator::In, _) => return self.contains(right, left),
            (Operator::SubsetOf, Some(left)) => return all(left, |left| self.contains(right, left)),
            (Operator::AnyOf, Some(left)) => return any(left, |left| self.contains(right, left)),
            (Operator::SubsetOf | Operator::AnyOf, None) => return Ok(false),
            (Operator::Size | Operator::Empty, _) => {
                let Some(len) = self.length(left)? else { return Ok(false) };
                let fits = |right: &Json| match operator {
                    Operator::Size => right.as_f64().is_some_and(|size| size.trunc() == len as f64),
                    _ => *right == Json::Bool(len == 0),
                };
                return any(right.iter(), |right| self.count(1).map(|()| fits(right)));
            }
            (Operator::Less, _) => Ordering::is_lt,
            (Operator::LessOrEqual, _) => Ordering::is_le,
            (Operator::Greater, _) => Ordering::is_gt,
            (Operator::GreaterOrEqual, _) => Ordering::is_ge,
        };
        // RedisJSON does not even order an array or an object against itself.
        if self.dialect == Dialect::Redis && left.child_count().is_some() {
            return Ok(false);
        }
        any(right.iter(), |right| Ok(self.order(left, right)?.is_some_and(accepts)))
    }

    fn contains(&mut self, set: &Values<'_>, value: &Json) -> Result<bool, TooCostly> {
        self.count(1)?;
        any(set.elements(), |element| self.equal(value, element))
    }

    fn equal(&mut self, left: &Json, right: &Json) -> Result<bool, TooCostly> {
        Ok(self.order(left, right)? == Some(Ordering::Equal))
    }

    /// Arrays, objects and values of different types are equal or unordered.
    fn order(&mut self, left: &Json, right: &Json) -> Result<Option<Ordering>, TooCostly> {
        self.count(1)?;
        if let (Some(left), Some(right)) = (left.as_integer(), right.as_integer()) {
            return Ok(Some(left.cmp(&right)));
        }
        let is_equal = match (left, right) {
            (Json::String(left), Json::String(right)) => {
                self.count(left.len().min(right.len()) / VISIT_BYTES)?;
                return Ok(Some(left.cmp(right)));
            }
            (Json::Bool(left), Json::Bool(right)) if self.dialect == Dialect::Redis => {
                return Ok(Some(left.cmp(right)));
            }
            (Json::Null | Json::Bool(_), _) => left == right,
            (Json::Array(left), Json::Array(right)) if left.len() == right.len() => {
                all(left.iter().zip(right), |(left, right)| self.equal(left, right))?
            }
            (Json::Object(left), Json::Object(members)) if left.len() == members.len() => {
                all(left.iter(), |(name, left)| {
                    self.count(name.len() / VISIT_BYTES)?;
                    let right = members.position(name).and_then(|at| right.child(at));
                    right.map_or(Ok(false), |right| self.equal(left, right))
                })?
            }
            _ => {
                return Ok(left
                    .as_f64()
                    .zip(right.as_f64())
                    .and_then(|(left, right)| left.partial_cmp(&right)));
            }
        };
        Ok(is_equal.then_some(Ordering::Equal))
    }
}
