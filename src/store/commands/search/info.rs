//! The reply to `FT.INFO`. Where replicas compare it, it has only numbers that follow from the records.
//!
//! `index_definition` is a flat array in RESP3 too. `num_terms` counts a term once for each partition.

use super::arguments::number_text;
use super::index::{Failure, Index, Key};
use super::schema::{Field, FieldKind, OPTIONS};
use crate::commands::reply::Reply;
use quorate_core::base::level;

pub(super) fn write(reply: &mut Reply<'_>, name: &[u8], index: &Index, level: u64, is_compared: bool) {
    let schema = &index.schema;
    let is_legacy = level < level::METERING;
    let recoveries =
        Some(recoveries(index)).filter(|counts| !is_compared && counts.iter().any(|(_, count)| 0 < *count));
    reply.map(
        if is_legacy { 10 } else { 12 }
            + usize::from(recoveries.is_some())
            + usize::from(schema.stopwords.is_some()),
    );
    text(reply, "index_name", name);
    reply.simple("index_options");
    let options = OPTIONS.iter().filter(|option| schema.has(option));
    reply.array(options.clone().count());
    options.for_each(|option| reply.simple(option));
    reply.simple("index_definition");
    // Redis sends a map in RESP3, on which LangChain's chat history fails when it opens an existing index.
    reply.array(2 * 4);
    text(reply, "key_type", if schema.is_json { b"JSON" } else { b"HASH" });
    reply.simple("prefixes");
    reply.array(schema.prefixes.len());
    schema.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    text(reply, "default_language", schema.language.0.as_bytes());
    text(reply, "default_score", number_text(schema.score).as_bytes());
    reply.simple("attributes");
    reply.array(schema.fields.len());
    schema.fields.iter().for_each(|field| write_field(reply, field, is_legacy));
    count(reply, "num_docs", index.slots.len());
    let has_words = |field: &usize| is_legacy || matches!(schema.fields[*field].kind, FieldKind::Text { .. });
    let dictionaries = (0..schema.fields.len()).filter(has_words).filter_map(|field| index.dictionary(field));
    count(reply, "num_terms", dictionaries.map(|dictionary| dictionary.word_count()).sum());
    count(reply, "hash_indexing_failures", index.failures.len());
    // A command waits until its index is complete.
    count(reply, "indexing", 0);
    reply.simple("percent_indexed");
    reply.double(1.0);
    if let Some(stopwords) = &schema.stopwords {
        reply.simple("stopwords_list");
        reply.array(stopwords.len());
        stopwords.iter().for_each(|word| reply.bulk(word));
    }
    write_errors(reply, (index.failures.len(), index.failures.last_key_value()));
    if !is_legacy {
        reply.simple("total_index_memory_sz_mb");
        reply.double(
            index.account.as_ref().map_or(0, |account| account.total.bytes) as f64 / f64::from(1 << 20),
        );
        write_field_statistics(reply, index);
    }
    if let Some(counts) = recoveries {
        reply.simple("internal errors");
        reply.map(counts.len());
        counts.into_iter().for_each(|(name, value)| count(reply, name, value));
    }
}

/// The panics that this replica has recovered from.
fn recoveries(index: &Index) -> [(&'static str, usize); 3] {
    let vectors = (0..index.schema.fields.len()).filter_map(|field| index.vectors(field));
    let graphs = vectors.filter(|vectors| vectors.has_failed.get()).count();
    [("failed searches", index.failed_searches), ("failed graphs", graphs), ("rebuilds", index.rebuilds)]
}

fn write_errors(reply: &mut Reply<'_>, (total, last): (usize, Option<(&Key, &Failure)>)) {
    reply.simple("Index Errors");
    reply.map(3);
    count(reply, "indexing failures", total);
    text(reply, "last indexing error", last.map_or("N/A", |(_, failure)| failure.reason()).as_bytes());
    text(reply, "last indexing error key", last.map_or(b"N/A", |(key, _)| key));
}

fn write_field_statistics(reply: &mut Reply<'_>, index: &Index) {
    let mut errors = vec![(0, None); index.schema.fields.len()];
    reply.looked_at(index.failures.len());
    for (key, failure) in &index.failures {
        if let Some(field) = failure.field() {
            errors[field] = (errors[field].0 + 1, Some((key, failure)));
        }
    }
    reply.simple("field statistics");
    reply.array(errors.len());
    for (field, errors) in index.schema.fields.iter().zip(errors) {
        reply.map(3);
        text(reply, "identifier", &field.attribute.identifier);
        text(reply, "attribute", &field.attribute.name);
        write_errors(reply, errors);
    }
}

fn write_field(reply: &mut Reply<'_>, field: &Field, is_legacy: bool) {
    let pairs = 3 + match field.kind {
        FieldKind::Numeric | FieldKind::Geo => 0,
        FieldKind::Tag { .. } | FieldKind::Text { .. } => 1,
        FieldKind::Vector(options) => 4 + 3 * usize::from(options.is_hnsw),
    };
    if reply.is_resp3() {
        reply.map(pairs + 1);
    } else {
        reply.array(2 * pairs + field.flags.len());
    }
    text(reply, "identifier", &field.attribute.identifier);
    text(reply, "attribute", &field.attribute.name);
    text(reply, "type", field.kind.name().as_bytes());
    match field.kind {
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Tag { separator } => text(reply, "SEPARATOR", separator.as_slice()),
        FieldKind::Text { weight } if reply.is_resp3() && !is_legacy => {
            reply.simple("WEIGHT");
            reply.double(weight);
        }
        FieldKind::Text { weight } => text(reply, "WEIGHT", number_text(weight).as_bytes()),
        FieldKind::Vector(options) => {
            text(reply, "algorithm", if options.is_hnsw { b"HNSW" } else { b"FLAT" });
            text(reply, "data_type", options.element.0.as_bytes());
            count(reply, "dim", options.dimensions);
            text(reply, "distance_metric", options.metric.0.as_bytes());
            if options.is_hnsw {
                count(reply, "M", options.m);
                count(reply, "ef_construction", options.ef_construction);
                count(reply, "ef_runtime", options.ef_runtime);
            }
        }
    }
    if reply.is_resp3() {
        reply.simple("flags");
        reply.array(field.flags.len());
    }
    field.flags.iter().for_each(|flag| reply.simple(flag));
}

fn text(reply: &mut Reply<'_>, name: &str, value: &[u8]) {
    reply.simple(name);
    reply.bulk(value);
}

fn count(reply: &mut Reply<'_>, name: &str, value: usize) {
    reply.simple(name);
    reply.count(value);
}
