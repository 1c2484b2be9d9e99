//! [`Schema`]: the arguments of `FT.CREATE`, parsed. They are stored as sent, and parsed again after a restore.
//!
//! Redis's tuning options cannot change an exact result, and are only validated: `MAXTEXTFIELDS`, `NOHL`, `WITHSUFFIXTRIE`, `INITIAL_CAP`,
//! `BLOCK_SIZE`, a field's `EPSILON`, `BATCH_SIZE` and `WITHCOUNT`. An `SVS-VAMANA` field is an `HNSW` one, whatever its compression.
//!
//! The numbers of a JSON vector are rounded to its `TYPE`, and for `INT8` and `UINT8` must be integers in range.
//!
//! With `INDEXEMPTY`, an empty text is also found by `""` without a field and by a fuzzy word, and an empty tag by `w'*'`. With
//! `INDEXMISSING`, a JSON null or an empty array is not missing.
//!
//! An index that was created below feature level 4, at level 5 with a definition that only level 3 accepts, or with the option `LEVEL3`,
//! keeps the rules of level 3 for its options, paths, stems, tags, numbers and vectors. It scores each field by itself, and sorts JSON
//! as if it were `SORTABLE`. It splits words at line breaks, and finds stop words in any phrase.

use super::arguments::{Arguments, Parsed, choose, error, parse_count, parse_factor, quoted, unsupported};
use super::elements::{ELEMENTS, Element};
use super::saved::IndexId;
use super::text::{LANGUAGES, STOPWORDS, Stemming, lowercase};
use crate::commands::syntax;
use crate::commands::views::json::Path;
use crate::table::collection::Type;
use crate::table::record::{Kind, Record};
use quorate_core::base::{SortedSet, level};
use quorate_learn::distance::Metric;
use quorate_resp::batch::Args;
use quorate_resp::coordination::search::{LEVEL_3_OPTION, OLDER_DEFINITION_CURE};
use rust_stemmers::Algorithm;

pub(super) const FIELDS_MAX: usize = 1024;
const PREFIXES_MAX: usize = 64;
const STOPWORDS_MAX: usize = 1024;
const DIMENSIONS_MAX: usize = 32_768;
/// From this many dimensions on, a `COSINE` field is `is_fixed_point`.
const FIXED_POINT_DIMENSIONS_MIN: usize = 128;
const COMPRESSIONS: &[(&str, ())] = &[
    ("NO_COMPRESSION", ()),
    ("LVQ8", ()),
    ("LVQ4", ()),
    ("LVQ4x4", ()),
    ("LVQ4x8", ()),
    ("LeanVec4x8", ()),
    ("LeanVec8x8", ()),
];
const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];
/// Words that may follow a field's type, in the order of `FT.INFO`, with the types that take them. After another type such a word
/// begins the next field.
const FLAGS: &[(&str, &[&str])] = &[
    ("CASESENSITIVE", &["TAG"]),
    ("SORTABLE", &["TAG", "TEXT", "NUMERIC", "GEO"]),
    ("UNF", &["TAG", "TEXT", "NUMERIC", "GEO"]),
    ("NOSTEM", &["TEXT"]),
    ("NOINDEX", &["TAG", "TEXT", "NUMERIC", "GEO"]),
    ("WITHSUFFIXTRIE", &["TAG", "TEXT"]),
    ("INDEXEMPTY", &["TAG", "TEXT"]),
    ("INDEXMISSING", &["TAG", "TEXT", "NUMERIC", "GEO", "VECTOR"]),
];
/// The options of an index that take no value, in the order of `FT.INFO`.
pub(super) const OPTIONS: &[&str] = &["NOFIELDS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS"];

pub(crate) struct Schema {
    /// The feature level whose grammar accepted the definition. The index keeps reading it, and its documents, by the rules of that level.
    pub level: u64,
    /// Whether the index has the lower memory charges of `level::V5`.
    pub is_compact: bool,
    /// The stored `FT.CREATE`. It is empty, like `id`, until the definition has been stored.
    pub definition: Box<[u8]>,
    pub id: IndexId,
    options: SortedSet<&'static str>,
    pub is_json: bool,
    /// Not empty. The empty prefix covers all keys.
    pub prefixes: Vec<Vec<u8>>,
    pub language: (&'static str, Algorithm),
    /// Multiplies every document's score.
    pub score: f64,
    /// `None` for the default list.
    pub stopwords: Option<SortedSet<Vec<u8>>>,
    pub fields: Vec<Field>,
    /// The number of fields for which `is_searched_text` is true.
    pub text_count: usize,
}

/// A part of a document, and the name that queries and replies give it.
#[derive(Clone)]
pub(crate) struct Attribute {
    /// A hash's field, or a JSONPath.
    pub identifier: Vec<u8>,
    pub name: Vec<u8>,
    /// Set in an index over JSON.
    pub path: Option<Path>,
}

pub(crate) struct Field {
    pub attribute: Attribute,
    pub kind: FieldKind,
    /// The words of `FLAGS` that apply to the field.
    pub flags: Vec<&'static str>,
    /// Whether the index follows the rules of level 3.
    pub is_legacy: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum FieldKind {
    Tag {
        separator: Option<u8>,
    },
    Text {
        weight: f64,
    },
    Numeric,
    /// Points, each stored as two numbers.
    Geo,
    Vector(VectorOptions),
}

#[derive(Clone, Copy)]
pub(crate) struct VectorOptions {
    pub is_hnsw: bool,
    /// The `COMPRESSION` of an `SVS-VAMANA` field.
    pub vamana: Option<&'static str>,
    pub element: (&'static str, Element),
    /// Whether distances are computed in double precision. That is so for `FLOAT64` in an index that was
    /// created from `level::V4` on.
    pub is_double: bool,
    /// Whether the vectors are truncated to multiples of 2^-30. That is so for a `COSINE` field with many
    /// dimensions, in an index that was created from `level::V4` on. Truncation can change the last bit
    /// of a distance, so all replicas must do the same.
    pub is_fixed_point: bool,
    pub dimensions: usize,
    pub metric: (&'static str, Metric),
    /// The HNSW parameters `M`, `EF_CONSTRUCTION` and `EF_RUNTIME`.
    pub m: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
}

/// The rest of a definition that begins with [`LEVEL_3_OPTION`]. `args` follow the index's name.
pub(crate) fn after_level_3_option(args: Args<'_>, level: u64) -> Option<Args<'_>> {
    let mut args = Arguments(args);
    (level::V6 <= level && args.take(LEVEL_3_OPTION)).then_some(args.0)
}

impl Schema {
    /// `args` follow the index's name.
    pub fn parse(args: Args<'_>, level: u64) -> Parsed<Schema> {
        if let Some(rest) = after_level_3_option(args.clone(), level) {
            return Schema::parse_by(rest, level::V3, true);
        }
        let schema = syntax::parse_at(level, OLDER_DEFINITION_CURE, |grammar| {
            Schema::parse_by(args.clone(), grammar, level::V5 <= level)
        })?;
        if level::V6 <= level {
            schema
                .fields
                .iter()
                .flat_map(|field| &field.attribute.path)
                .try_for_each(Path::check_unambiguous)?;
        }
        Ok(schema)
    }

    /// Parses the arguments by the grammar of `level`.
    pub fn parse_by(args: Args<'_>, level: u64, is_compact: bool) -> Parsed<Schema> {
        let mut args = Arguments(args);
        let mut schema = Schema {
            level,
            is_compact,
            definition: Box::default(),
            id: IndexId::default(),
            text_count: 0,
            options: SortedSet::new(),
            is_json: false,
            prefixes: Vec::new(),
            language: LANGUAGES[0],
            score: 1.0,
            stopwords: None,
            fields: Vec::new(),
        };
        while !args.take("SCHEMA") {
            schema.parse_option(&mut args)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        while let Some(identifier) = args.0.next() {
            let field = Field::parse(identifier, &schema, &mut args)?;
            if schema.position(&field.attribute.name).is_some() {
                return Err(error(format_args!(
                    "Duplicate field in schema - {}",
                    quoted(&field.attribute.name)
                )));
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(error(format_args!("an index may have at most {FIELDS_MAX} fields")));
            }
            schema.text_count += usize::from(field.is_searched_text());
            schema.fields.push(field);
        }
        if schema.fields.is_empty() { Err(error("SCHEMA lacks fields")) } else { Ok(schema) }
    }

    /// Parses one option before `SCHEMA`. `front::search` must be able to skip these options, to find the
    /// prefixes.
    fn parse_option(&mut self, args: &mut Arguments<'_>) -> Parsed<()> {
        if let Some(option) = OPTIONS.iter().find(|option| args.take(option)) {
            self.options.insert(option);
            self.options.extend((*option == "NOOFFSETS").then_some("NOHL"));
            return Ok(());
        }
        let (keyword, sent) = args.keyword().ok_or_else(|| error("FT.CREATE lacks SCHEMA"))?;
        match &keyword[..] {
            b"ON" => self.is_json = choose("ON", args.value("ON")?, &[("HASH", false), ("JSON", true)])?.1,
            b"PREFIX" if !self.prefixes.is_empty() => return Err(error("PREFIX is given twice")),
            b"PREFIX" => self.prefixes.extend(args.list("PREFIX", PREFIXES_MAX)?.into_iter().map(Vec::from)),
            b"LANGUAGE" => self.language = choose("LANGUAGE", args.value("LANGUAGE")?, LANGUAGES)?,
            b"SCORE" => self.score = parse_factor("SCORE", args.value("SCORE")?)?,
            b"STOPWORDS" => {
                self.stopwords =
                    Some(args.list("STOPWORDS", STOPWORDS_MAX)?.into_iter().map(lowercase).collect());
            }
            _ => {
                return Err(unsupported(
                    "the option",
                    sent,
                    "ON, PREFIX, LANGUAGE, SCORE, STOPWORDS, then SCHEMA",
                ));
            }
        }
        Ok(())
    }

    /// Whether one of `OPTIONS` applies.
    pub fn has(&self, option: &str) -> bool {
        level::V4 <= self.level && self.options.contains(option)
    }

    /// Whether a record has the type of the index's documents. The record may be a stub whose value is on
    /// disk.
    pub fn takes(&self, record: &Record) -> bool {
        if self.is_json {
            record.kind() == Kind::Json as u8
        } else {
            [Kind::Hash as u8, Type::Hash as u8].contains(&record.kind())
        }
    }

    /// An upper bound of the number of schema fields that read the same field of a hash.
    pub fn repeats_max(&self) -> u64 {
        let renamed = self.fields.iter().filter(|field| field.attribute.name != field.attribute.identifier);
        1 + renamed.count() as u64
    }

    /// Whether a field is sorted without regard to case. `is_legacy` says whether the query follows the rules
    /// of level 3.
    pub fn ignores_case(&self, field: usize, is_legacy: bool) -> bool {
        let has = |flag| self.fields[field].has(flag);
        has("SORTABLE") && !has("UNF") && !has("CASESENSITIVE") && (!self.is_json || is_legacy)
    }

    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.attribute.name == name)
    }

    pub fn is_stopword(&self, word: &[u8]) -> bool {
        match &self.stopwords {
            Some(stopwords) => stopwords.contains(word),
            None => STOPWORDS.iter().any(|stopword| stopword.as_bytes() == word),
        }
    }

    /// The language by which a field's words are stemmed, if they are.
    pub fn stemming(&self, field: usize) -> Option<Stemming> {
        let field = &self.fields[field];
        let stemming = Stemming { algorithm: self.language.1, is_legacy: field.is_legacy };
        (matches!(field.kind, FieldKind::Text { .. }) && !field.has("NOSTEM")).then_some(stemming)
    }
}

impl FieldKind {
    pub fn name(self) -> &'static str {
        match self {
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    fn parse(identifier: &[u8], schema: &Schema, args: &mut Arguments<'_>) -> Parsed<Field> {
        let Schema { is_json, level, is_compact, .. } = *schema;
        let is_legacy = level < level::V4;
        let name = if args.take("AS") { args.value("AS")? } else { identifier };
        let path = is_json.then(|| Path::of_attribute(identifier, level)).transpose()?;
        let no_type = || error(format_args!("the field {} lacks a type", quoted(name)));
        let (keyword, sent) = args.keyword().ok_or_else(no_type)?;
        let mut kind = match &keyword[..] {
            b"TAG" => FieldKind::Tag { separator: (!is_json).then_some(b',') },
            b"TEXT" => FieldKind::Text { weight: 1.0 },
            b"NUMERIC" => FieldKind::Numeric,
            b"VECTOR" => FieldKind::Vector(VectorOptions::parse(args, is_legacy, is_compact)?),
            _ if is_legacy => return Err(unsupported("the field type", sent, "TAG, TEXT, NUMERIC, VECTOR")),
            b"GEO" => FieldKind::Geo,
            _ => return Err(unsupported("the field type", sent, "TAG, TEXT, NUMERIC, GEO, VECTOR")),
        };
        let selects_many = if is_legacy {
            identifier.iter().any(|byte| b"*?".contains(byte))
                || identifier.windows(2).any(|pair| pair == b"..")
        } else {
            path.as_ref().is_some_and(|path| !path.is_static())
        };
        if is_json && selects_many && matches!(kind, FieldKind::Vector(_)) {
            return Err(unsupported("the vector path", identifier, "a path to one array of numbers"));
        }
        let mut flags = Vec::new();
        loop {
            let type_name = kind.name();
            let mut allowed = FLAGS.iter().filter(|(_, types)| is_legacy || types.contains(&type_name));
            if let Some((flag, _)) = allowed.find(|(flag, _)| args.take(flag)) {
                flags.extend((!flags.contains(flag)).then_some(*flag));
            } else if matches!(kind, FieldKind::Text { .. }) && args.take("WEIGHT") {
                kind = FieldKind::Text { weight: parse_factor("WEIGHT", args.value("WEIGHT")?)? };
            } else if matches!(kind, FieldKind::Tag { .. }) && args.take("SEPARATOR") {
                kind = match args.value("SEPARATOR")? {
                    [] => FieldKind::Tag { separator: None },
                    [byte] => FieldKind::Tag { separator: Some(*byte) },
                    other => return Err(unsupported("the SEPARATOR", other, "a single character")),
                };
            } else if args.take("PHONETIC") {
                return Err(error("PHONETIC is not supported; use a fuzzy query, such as %word%"));
            } else {
                let attribute = Attribute { identifier: identifier.into(), name: name.into(), path };
                let field = Field { attribute, kind, flags, is_legacy };
                return if is_legacy { Ok(field) } else { field.checked() };
            }
        }
    }

    /// Refuses invalid combinations of options, and adds the flags that Redis implies.
    fn checked(mut self) -> Parsed<Field> {
        let name = quoted(&self.attribute.name);
        if self.attribute.name.is_empty() {
            return Err(error("Field name cannot be empty"));
        }
        if self.has("NOINDEX") && self.has("INDEXMISSING") {
            return Err(error(format_args!("the field {name} cannot have both NOINDEX and INDEXMISSING")));
        }
        let keeps_case = self.attribute.path.is_some()
            || self.has("CASESENSITIVE")
            || matches!(self.kind, FieldKind::Numeric);
        if keeps_case && self.has("SORTABLE") {
            self.flags.push("UNF");
        }
        self.flags = FLAGS.iter().map(|(flag, _)| *flag).filter(|flag| self.has(flag)).collect();
        Ok(self)
    }

    pub fn is_searched_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. }) && !self.has("NOINDEX")
    }

    pub fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// A tag as it is indexed and looked up.
    pub fn normalize_tag(&self, tag: &[u8]) -> Vec<u8> {
        let is_whole = !self.is_legacy && matches!(self.kind, FieldKind::Tag { separator: None });
        let tag = if is_whole { tag } else { tag.trim_ascii() };
        if self.has("CASESENSITIVE") { tag.to_vec() } else { lowercase(tag) }
    }
}

impl VectorOptions {
    fn parse(args: &mut Arguments<'_>, is_legacy: bool, has_vamana: bool) -> Parsed<VectorOptions> {
        let algorithms =
            &[("FLAT", false), ("HNSW", true), ("SVS-VAMANA", true)][..2 + usize::from(has_vamana)];
        let (algorithm, is_hnsw) = choose("the vector algorithm", args.value("VECTOR")?, algorithms)?;
        let mut vamana = (algorithm == "SVS-VAMANA").then_some(COMPRESSIONS[0].0);
        let (mut element, mut dimensions, mut metric) = (None, None, None);
        let (mut m, mut ef_construction, mut ef_runtime) = (16, 200, 10);
        for pair in args.list("VECTOR", 64)?.chunks(2) {
            let &[name, value] = pair else {
                return Err(error("the count after FLAT or HNSW must be even: it counts names and values"));
            };
            let (is_vamana, count) =
                (vamana.is_some(), |min, max| parse_count(&quoted(name), value, min, max));
            match (&name.to_ascii_uppercase()[..], is_hnsw) {
                (b"COMPRESSION", _) if is_vamana => {
                    vamana = Some(choose("COMPRESSION", value, COMPRESSIONS)?.0)
                }
                (b"GRAPH_MAX_DEGREE", _) if is_vamana => m = count(1, 1024)?.div_ceil(2).max(2),
                (b"CONSTRUCTION_WINDOW_SIZE", _) if is_vamana => ef_construction = count(1, 4096)?,
                (b"SEARCH_WINDOW_SIZE", _) if is_vamana => ef_runtime = count(1, 1 << 20)?,
                (b"TRAINING_THRESHOLD" | b"REDUCE", _) if is_vamana => _ = count(0, usize::MAX)?,
                (b"TYPE", _) => element = Some(choose("the vector TYPE", value, ELEMENTS)?),
                (b"DIM", _) => dimensions = Some(parse_count("DIM", value, 1, DIMENSIONS_MAX)?),
                (b"DISTANCE_METRIC", _) => metric = Some(choose("DISTANCE_METRIC", value, METRICS)?),
                (b"M", true) => m = parse_count("M", value, 2, 512)?,
                (b"EF_CONSTRUCTION", true) => {
                    ef_construction = parse_count("EF_CONSTRUCTION", value, 1, 4096)?
                }
                (b"EF_RUNTIME", true) => ef_runtime = parse_count("EF_RUNTIME", value, 1, 1 << 20)?,
                // These two are only validated, because memory grows on demand.
                (b"INITIAL_CAP", _) if !is_legacy => _ = parse_count("INITIAL_CAP", value, 0, usize::MAX)?,
                (b"BLOCK_SIZE", _) if !is_legacy => _ = parse_count("BLOCK_SIZE", value, 1, usize::MAX)?,
                (b"INITIAL_CAP" | b"BLOCK_SIZE", _) | (b"EPSILON", true) => {
                    parse_factor(&quoted(name), value)?;
                }
                _ => {
                    let known =
                        "TYPE, DIM, DISTANCE_METRIC, and with HNSW also M, EF_CONSTRUCTION, EF_RUNTIME";
                    return Err(unsupported("the vector option", name, known));
                }
            }
        }
        let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
            return Err(error("a VECTOR field needs TYPE, DIM and DISTANCE_METRIC"));
        };
        let is_double = !is_legacy && matches!(element.1, Element::Float64);
        let is_fixed_point = !is_legacy
            && metric.1 == Metric::Cosine
            && FIXED_POINT_DIMENSIONS_MIN <= dimensions
            && dimensions.is_multiple_of(2);
        Ok(VectorOptions {
            is_hnsw,
            vamana,
            element,
            is_double,
            is_fixed_point,
            dimensions,
            metric,
            m,
            ef_construction,
            ef_runtime,
        })
    }
}
