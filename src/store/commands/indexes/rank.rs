//! [`Rank`]: the sort key of a match in the results of a search.

use super::Budget;
use super::dictionary::Term;
use super::document::{SORTS_AS_ARRAY, SORTS_AS_NULL, Value};
use super::evaluate::Evaluator;
use super::request::Order;
use super::results::fold_case;
use std::cmp::Reverse;

/// A match with its rank. Keys break ties, because slots (the documents' numbers in the index) differ between
/// replicas.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hit {
    pub rank: Rank,
    /// The document's key, as a rank, so that it can sort in either direction.
    pub key: Rank,
    pub slot: u32,
}

/// Lower ranks come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Number(i64),
    Ascending(Term),
    Descending(Reverse<Term>),
    /// A JSON null in descending order.
    Null,
    Missing,
}

/// An integer that is ordered like the number.
#[inline]
pub(super) fn ordered(number: f64) -> i64 {
    let bits = (number + 0.0).to_bits() as i64;
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

/// The inverse of `ordered`.
#[inline]
pub(super) fn unordered(bits: i64) -> f64 {
    f64::from_bits((if bits < 0 { bits ^ i64::MAX } else { bits }) as u64)
}

impl Rank {
    #[inline]
    pub fn number(number: f64, is_descending: bool) -> Rank {
        Rank::Number(if is_descending { !ordered(number) } else { ordered(number) })
    }

    /// The inverse of `Rank::number`.
    pub fn value(&self, is_descending: bool) -> f64 {
        let Rank::Number(rank) = *self else { return f64::NAN };
        let ordered = if is_descending { !rank } else { rank };
        f64::from_bits(if ordered < 0 { ordered ^ i64::MAX } else { ordered } as u64)
    }

    pub fn text(text: Term, is_descending: bool) -> Rank {
        if is_descending { Rank::Descending(Reverse(text)) } else { Rank::Ascending(text) }
    }

    /// The rank of a KNN result in the requested order, for a search that sorts the nearest neighbours by
    /// something else.
    pub fn second(evaluator: Evaluator<'_>, order: Order, slot: u32) -> Rank {
        let budget = &mut Budget::unlimited();
        Rank::of(evaluator, order, slot, evaluator.score(slot, budget).unwrap_or(0.0), budget)
    }

    pub fn of(evaluator: Evaluator<'_>, order: Order, slot: u32, score: f64, budget: &mut Budget) -> Rank {
        let document = evaluator.index.document(slot);
        match (order, document) {
            (Order::Key, _) => Rank::Number(0),
            (Order::Score, _) => Rank::number(score, true),
            (_, None) => Rank::Missing,
            (Order::Length, Some(document)) => Rank::Number(document.length.into()),
            (Order::Distance { probe, is_descending }, _) => evaluator
                .distance(probe, slot, budget)
                .map_or(Rank::Missing, |distance| Rank::number(distance, is_descending)),
            (Order::Field { field, is_descending, ignores_case }, Some(document)) => {
                let is_legacy = evaluator.query.is_legacy();
                let text = match (document.sorts_as(field), document.value(field)) {
                    (SORTS_AS_NULL, _) if !is_legacy => {
                        return if is_descending { Rank::Null } else { Rank::Number(i64::MIN) };
                    }
                    (SORTS_AS_ARRAY, _) if !is_legacy => evaluator.array_text(document, field, budget),
                    (_, Value::Numbers(numbers)) => return Rank::number(numbers.at(0), is_descending),
                    (_, Value::Terms(terms)) => {
                        evaluator.first(document, field, terms, budget).map(|first| {
                            budget.spend(if ignores_case { 50 + 5 * first.len() } else { 20 });
                            if ignores_case { fold_case(&first, is_legacy) } else { first }
                        })
                    }
                    _ => None,
                };
                text.map_or(Rank::Missing, |text| Rank::text(text, is_descending))
            }
        }
    }
}
