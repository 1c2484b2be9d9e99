//! [`Query`]: a parsed query, whose fields are positions in the schema. `parser` makes it, and `evaluate` applies it.

use super::text::Pattern;
use quorate_core::base::level;
use std::ops::Bound;

pub(super) struct Query {
    pub root: Node,
    /// The vectors of the KNN clause and of the range clauses.
    pub probes: Vec<Probe>,
    pub knn: Option<Knn>,
    /// Whether documents can differ in their scores.
    pub is_scored: bool,
    /// Tags add to the score only beside `~` or `$weight`, so that a plain filter keeps its order when other documents change.
    pub scores_tags: bool,
    /// The feature level by whose rules it is read and answered.
    pub level: u64,
}

/// A vector of the query, and the field that it is compared with.
pub(super) struct Probe {
    pub field: usize,
    pub vector: Vec<f32>,
    /// The name under which replies show the distance.
    pub name: Option<Vec<u8>>,
    /// Infinite for the KNN clause.
    pub radius: f32,
}

impl Probe {
    /// About how many nanoseconds one distance takes.
    #[inline]
    pub fn work(&self) -> usize {
        10 + self.vector.len() / 3
    }
}

#[derive(Clone, Copy)]
pub(super) struct Knn {
    pub probe: usize,
    pub k: usize,
    pub ef_runtime: usize,
}

pub(super) struct Word {
    pub text: Vec<u8>,
    pub stem: Vec<u8>,
}

pub(super) enum Node {
    All,
    And(Vec<Node>),
    /// Without operands it matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and adds to the score.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    Missing {
        field: usize,
    },
    Numeric {
        field: usize,
        range: (Bound<f64>, Bound<f64>),
    },
    /// Any of the tags, which are sorted.
    Tags {
        field: usize,
        tags: Vec<Vec<u8>>,
    },
    /// Any word with this stem.
    Stem {
        field: usize,
        stem: Vec<u8>,
        /// The stem is itself a stop word, which does not match.
        skips_stopword: bool,
    },
    /// Exactly these words, one after another. It has at least one.
    Phrase {
        field: usize,
        words: Vec<Word>,
        skips_stopwords: bool,
    },
    Pattern {
        field: usize,
        pattern: Pattern,
        skips_stopwords: bool,
    },
    Near {
        probe: usize,
    },
}

impl Query {
    /// Whether the rules before `level::METERING` apply. Old log entries need them, because `ONCE` stores replies.
    pub fn is_legacy(&self) -> bool {
        self.level < level::METERING
    }

    /// The probe whose distance has this name.
    pub fn probe_named(&self, name: &[u8]) -> Option<usize> {
        self.probes.iter().position(|probe| probe.name.as_deref() == Some(name))
    }
}
