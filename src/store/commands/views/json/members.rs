//! [`Members`]: the members of an object, in the order in which they were added.

use super::value::Json;
use indexmap::IndexMap;

/// An object of at most this many members needs no hash table, which would take several times their memory.
pub(super) const LISTED_MAX: usize = 16;

pub(super) type Member = (Box<str>, Json);

/// Invariant: the names are distinct, apart from those of gaps, which are empty. Only `Listed` has gaps.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Members {
    Listed(Box<[Member]>),
    Hashed(Box<IndexMap<Box<str>, Json>>),
}

impl Default for Members {
    fn default() -> Members {
        Members::Listed(Box::default())
    }
}

fn has_gap(list: &[Member]) -> bool {
    list.iter().any(|(_, value)| value.is_gap())
}

fn position_in(list: &[Member], name: &str) -> Option<usize> {
    list.iter().position(|member| *member.0 == *name && !member.1.is_gap())
}

impl Members {
    pub(super) fn of_excerpt(list: Vec<Member>) -> Members {
        if list.len() <= LISTED_MAX || has_gap(&list) {
            return Members::Listed(list.into());
        }
        Members::Hashed(Box::new(list.into_iter().collect()))
    }

    /// The number of members, including those in gaps.
    pub(crate) fn count(&self) -> usize {
        match self {
            Members::Listed(list) => list.iter().map(|(_, value)| value.stands_for()).sum(),
            Members::Hashed(map) => map.len(),
        }
    }
    /// The number of positions. A gap takes one.
    pub fn len(&self) -> usize {
        match self {
            Members::Listed(list) => list.len(),
            Members::Hashed(map) => map.len(),
        }
    }
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Json)> {
        (0..).map_while(|at| self.at(at))
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        match self {
            Members::Listed(list) => position_in(list, name),
            Members::Hashed(map) => map.get_index_of(name),
        }
    }
    pub(super) fn at(&self, at: usize) -> Option<(&str, &Json)> {
        match self {
            Members::Listed(list) => list.get(at).map(|(name, value)| (&**name, value)),
            Members::Hashed(map) => map.get_index(at).map(|(name, value)| (&**name, value)),
        }
    }
    pub(super) fn at_mut(&mut self, at: usize) -> Option<&mut Json> {
        match self {
            Members::Listed(list) => list.get_mut(at).map(|(_, value)| value),
            Members::Hashed(map) => map.get_index_mut(at).map(|(_, value)| value),
        }
    }
    /// The value of a member, which is added as null if it is missing.
    pub(crate) fn entry(&mut self, name: Box<str>) -> &mut Json {
        if let Members::Listed(list) = self
            && list.len() == LISTED_MAX
            && !has_gap(list)
        {
            *self = Members::Hashed(Box::new(std::mem::take(list).into_iter().collect()));
        }
        match self {
            Members::Listed(list) => {
                let at = position_in(list, &name).unwrap_or(list.len());
                if at == list.len() {
                    *list = std::mem::take(list).into_iter().chain([(name, Json::Null)]).collect();
                }
                &mut list[at].1
            }
            Members::Hashed(map) => map.entry(name).or_insert(Json::Null),
        }
    }
    /// Calls `keeps` once for each member, in order.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut() -> bool) {
        match self {
            Members::Listed(list) => *list = std::mem::take(list).into_iter().filter(|_| keeps()).collect(),
            Members::Hashed(map) => map.retain(|_, _| keeps()),
        }
    }
    pub(super) fn for_each(self, take: impl FnMut(Member)) {
        match self {
            Members::Listed(list) => list.into_iter().for_each(take),
            Members::Hashed(map) => map.into_iter().for_each(take),
        }
    }
}
