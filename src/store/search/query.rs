//! [`Query`]: a parsed query, whose fields are positions in the schema. `parser` makes it, and `evaluate` applies it.

use super::text::Pattern;
use std::ops::Bound;

pub(super) struct Query {
    pub root: Node,
    /// The vectors of the KNN clause and of the range clauses.
    pub probes: Vec<Probe>,
    pub knn: Option<Knn>,
    /// Whether documents can differ in their scores.
    pub is_scored: bool,
}

/// A vector of the query, and the field that it is compared with.
pub(super) struct Probe {
    pub field: usize,
    pub vector: Vec<f32>,
    /// The name under which replies show the distance.
    pub name: Option<Vec<u8>>,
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
    },
    /// Exactly these words, one after another. It has at least one.
    Phrase {
        field: usize,
        words: Vec<Word>,
    },
    Pattern {
        field: usize,
        pattern: Pattern,
    },
    Near {
        probe: usize,
        radius: f32,
    },
}

impl Query {
    /// The probe whose distance has this name.
    pub fn probe_named(&self, name: &[u8]) -> Option<usize> {
        self.probes.iter().position(|probe| probe.name.as_deref() == Some(name))
    }
}
