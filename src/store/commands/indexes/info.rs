//! Writes the reply to `FT.INFO`. Where replicas compare their replies, it has only numbers that follow from
//! the records.
//!
//! `index_definition` is a flat array in RESP3 too. `num_terms` counts a term once for each partition.

use super::arguments::number_text;
use super::document::Key;
use super::index::{Failure, Index};
use super::schema::{Field, FieldKind, OPTIONS, Schema};
use crate::commands::reply::Reply;
use crate::table::Table;
use quorate_core::base::level;
use quorate_resp::coordination::search::LEVEL_3_OPTION;

pub(crate) fn write(
    reply: &mut Reply<'_>,
    name: &[u8],
    index: &Index,
    table: &Table,
    (level, is_compared): (u64, bool),
) {
    let schema = &index.schema;
    let is_legacy = level < level::V4;
    let is_local = !is_compared && level::V5 <= level;
    let pending = index.all_vectors().filter(|_| is_local).map(|vectors| vectors.backlog() as usize).sum();
    let recoveries =
        Some(recoveries(index)).filter(|counts| !is_compared && counts.iter().any(|(_, count)| 0 < *count));
    reply.map(
        if is_legacy { 10 } else { 12 }
            + usize::from(0 < pending)
            + usize::from(recoveries.is_some())
            + usize::from(schema.stopwords.is_some()),
    );
    text(reply, "index_name", name);
    reply.simple("index_options");
    // `import` passes these words to `FT.CREATE` in this order.
    let shows_level_3 = schema.level < level::V4 && level::V6 <= level;
    let options = OPTIONS.iter().filter(|option| schema.has(option));
    let options = shows_level_3.then_some(&LEVEL_3_OPTION).into_iter().chain(options);
    reply.array(options.clone().count());
    options.for_each(|option| reply.simple(option));
    write_definition(reply, schema);
    reply.simple("attributes");
    reply.array(schema.fields.len());
    schema.fields.iter().for_each(|field| write_field(reply, field, is_legacy));
    count(reply, "num_docs", index.slots.len());
    let has_words = |field: &usize| is_legacy || matches!(schema.fields[*field].kind, FieldKind::Text { .. });
    count(
        reply,
        "num_terms",
        (0..schema.fields.len()).filter(has_words).map(|at| index.columns.all[at].word_count).sum(),
    );
    count(reply, "hash_indexing_failures", index.failures.len());
    let share = indexed_share(index, table, pending);
    count(reply, "indexing", (share < 1.0).into());
    reply.simple("percent_indexed");
    reply.double(share);
    if let Some(stopwords) = &schema.stopwords {
        reply.simple("stopwords_list");
        reply.array(stopwords.len());
        stopwords.iter().for_each(|word| reply.bulk(word));
    }
    write_errors(reply, (index.failures.len(), index.failures.last_key_value()));
    if !is_legacy {
        reply.simple("total_index_memory_sz_mb");
        reply.double(
            index.account.as_ref().map_or(0, |account| account.bytes - account.bounds) as f64
                / f64::from(1 << 20),
        );
        write_field_statistics(reply, index);
    }
    if 0 < pending {
        count(reply, "vectors_pending", pending);
    }
    if let Some(counts) = recoveries {
        reply.simple("internal errors");
        reply.map(counts.len());
        counts.into_iter().for_each(|(name, value)| count(reply, name, value));
    }
}

fn write_definition(reply: &mut Reply<'_>, schema: &Schema) {
    reply.simple("index_definition");
    // Redis sends a map in RESP3, on which LangChain's chat history fails when it opens an existing index.
    reply.array(2 * 4);
    text(reply, "key_type", if schema.is_json { b"JSON" } else { b"HASH" });
    reply.simple("prefixes");
    reply.array(schema.prefixes.len());
    schema.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    text(reply, "default_language", schema.language.0.as_bytes());
    text(reply, "default_score", number_text(schema.score).as_bytes());
}

/// The progress of the first build, from 0 to 1. The vector graphs take most of the build's time.
fn indexed_share(index: &Index, table: &Table, pending: usize) -> f64 {
    let graphs = index.all_vectors().filter(|vectors| vectors.options.has_graph()).count();
    let waiting =
        if index.is_new { pending as f64 / (graphs * index.slots.len()).max(1) as f64 } else { 0.0 };
    let scanned = index.next_bucket as f64 / table.bucket_count() as f64;
    (scanned * (1.0 - 0.9 * waiting)).min(if index.unverified.is_empty() { 1.0 } else { 0.99 })
}

/// The panics that this replica has recovered from.
fn recoveries(index: &Index) -> [(&'static str, usize); 3] {
    let graphs = index.all_vectors().filter(|vectors| vectors.has_failed.get()).count();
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
            let algorithm =
                options.vamana.map_or(if options.is_hnsw { "HNSW" } else { "FLAT" }, |_| "SVS-VAMANA");
            text(reply, "algorithm", algorithm.as_bytes());
            text(reply, "data_type", options.element.0.as_bytes());
            count(reply, "dim", options.dimensions);
            text(reply, "distance_metric", options.metric.0.as_bytes());
            if let Some(compression) = options.vamana {
                count(reply, "graph_max_degree", 2 * options.m);
                count(reply, "construction_window_size", options.ef_construction);
                text(reply, "compression", compression.as_bytes());
            } else if options.is_hnsw {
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
