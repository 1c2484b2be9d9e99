//! [`Query`]: a parsed search query, whose fields are positions in the schema. `parser` builds it, and `evaluate` applies it to documents.

use super::elements::Vector;
use super::partitions::corpus::Corpus;
use super::text::Pattern;
use quorate_core::base::level;
use quorate_learn::nearest::Target;
use std::ops::Bound;

pub(super) struct Query {
    pub root: Node,
    /// The vectors of the KNN clause and of the range clauses.
    pub probes: Vec<Probe>,
    pub knn: Option<Knn>,
    /// Whether the query asks for a ranking: it has words, or tags beside `~` or `$weight`. Otherwise it is a
    /// plain filter.
    pub is_scored: bool,
    /// Whether matching tags add to the score.
    pub scores_tags: bool,
    pub scorer: super::score::Scorer,
    /// If set, only documents with a greater key match.
    pub after: Option<Vec<u8>>,
    /// Whether each field is scored as a text of its own, which is so if the index or the query follows the
    /// rules of feature level 3. Otherwise the module `score` applies.
    pub scores_per_field: bool,
    /// The feature level by whose rules the query is parsed and answered. See `syntax`.
    pub level: u64,
    /// The query's `TIMEOUT`, or 0 for none.
    pub timeout_ms: u64,
    /// The statistics of all partitions, if the index has several.
    pub corpus: Option<Corpus>,
}

/// A vector of the query, and the field that it is compared with.
pub(super) struct Probe {
    pub field: usize,
    pub vector: Vector,
    /// The vector, prepared for comparison with the index's quantised vectors.
    pub target: Target,
    /// The `$EPSILON` of a range clause. With it, the search may use the HNSW graph, and goes this much
    /// beyond its radius.
    pub epsilon: Option<f64>,
    /// The name under which replies show the distance.
    pub name: Option<Vec<u8>>,
    /// Infinite for the KNN clause.
    pub radius: f64,
}

impl Probe {
    /// About how many nanoseconds one distance takes.
    #[inline]
    pub fn work(&self) -> usize {
        10 + (self.vector.singles.len() + self.vector.doubles.len()) / 3
    }
}

/// The KNN clause: the `k` nearest neighbours of `probes[probe]`.
#[derive(Clone, Copy)]
pub(super) struct Knn {
    pub probe: usize,
    pub k: usize,
    /// The number of candidates that an HNSW search follows. `usize::MAX` asks for an exhaustive search.
    pub ef_runtime: usize,
}

pub(super) struct Word {
    pub text: Vec<u8>,
    pub stem: Vec<u8>,
}

/// The terms by which a text clause is scored.
pub(super) enum Terms {
    Exact(Vec<Vec<u8>>),
    /// As in Redis, the weight does not apply to the stem.
    Stemmed {
        word: Word,
        weight: f64,
    },
    /// Scores the first word that matches the pattern, in byte order.
    Pattern(Pattern),
}

/// A clause of the query. With `skips_stopwords`, a document's stop words are invisible to the clause. `Near`
/// matches the vectors within the radius of `probes[probe]`.
pub(super) enum Node {
    All,
    /// Matches like `node`, which has a clause for each of the fields, and scores them together.
    Text {
        node: Box<Node>,
        fields: Vec<usize>,
        terms: Box<Terms>,
    },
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
    /// Any point within `radius` meters.
    Geo {
        field: usize,
        center: super::geo::Point,
        radius: f64,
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
    /// Exactly these words, one after another. There is at least one.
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

impl Node {
    /// The number of clauses that add to the score, if they add the same amount to all matching documents of
    /// equal length. Otherwise `None`.
    pub fn uniform_clauses(&self) -> Option<usize> {
        match self {
            Node::Not(_)
            | Node::Missing { .. }
            | Node::Numeric { .. }
            | Node::Geo { .. }
            | Node::Near { .. } => Some(0),
            Node::All => Some(1),
            Node::Tags { tags, .. } if tags.len() == 1 => Some(1),
            Node::And(nodes) => nodes.iter().map(Node::uniform_clauses).sum(),
            Node::Or(nodes) => nodes.iter().all(|node| node.uniform_clauses() == Some(0)).then_some(0),
            _ => None,
        }
    }

    /// Whether the index's posting lists, ordered sets and quantised vectors can answer the clause, so that
    /// few documents are tested.
    pub fn is_indexed(&self) -> bool {
        match self {
            Node::And(nodes) | Node::Or(nodes) => nodes.iter().all(Node::is_indexed),
            Node::Text { node, .. } | Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
                node.is_indexed()
            }
            Node::Phrase { .. } | Node::Pattern { .. } => false,
            _ => true,
        }
    }

    /// In Redis, `~` replaces the weight of its operand with its own. Each tag of a list keeps its weight.
    pub fn without_weight(self) -> Node {
        match self {
            Node::Weighted(squared, node) if matches!(&*node, Node::Tags { tags, .. } if 1 < tags.len()) => {
                Node::Weighted(squared.sqrt(), node)
            }
            Node::Weighted(_, node) => *node,
            node => node,
        }
    }

    /// Applies `$weight`, which replaces an earlier one.
    pub fn with_weight(mut self, new: f64) -> Node {
        if let Node::Text { terms, .. } = &mut self
            && let Terms::Stemmed { weight, .. } = &mut **terms
        {
            *weight = new;
            return self;
        }
        match self {
            Node::Weighted(_, node) => node.with_weight(new),
            // Redis applies the weight to each tag, and again to their union.
            Node::Tags { ref tags, .. } if 1 < tags.len() => Node::Weighted(new * new, Box::new(self)),
            _ => Node::Weighted(new, Box::new(self)),
        }
    }
}

impl Query {
    /// Whether the rules before `level::V4` apply. They are needed for old log entries, and for queries
    /// that level 4 refuses.
    pub fn is_legacy(&self) -> bool {
        self.level < level::V4
    }

    /// The index of the query vector whose distance has this name.
    pub fn probe_named(&self, name: &[u8]) -> Option<usize> {
        self.probes.iter().position(|probe| probe.name.as_deref() == Some(name))
    }
}
