//! The reply to `FT.INFO`. It has only numbers that follow from the records, because replicas compare it.

use super::arguments::number_text;
use super::index::Index;
use super::schema::{Field, FieldKind};
use crate::reply::Reply;

pub(super) fn write(reply: &mut Reply<'_>, name: &[u8], index: &Index) {
    let schema = &index.schema;
    reply.map(10 + usize::from(schema.stopwords.is_some()));
    text(reply, "index_name", name);
    reply.simple("index_options");
    reply.array(0);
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
    schema.fields.iter().for_each(|field| write_field(reply, field));
    count(reply, "num_docs", index.slots.len());
    let dictionaries = (0..schema.fields.len()).filter_map(|field| index.dictionary(field));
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
    let failure = index.failures.last_key_value();
    reply.simple("Index Errors");
    reply.map(3);
    count(reply, "indexing failures", index.failures.len());
    text(reply, "last indexing error", failure.map_or(b"N/A", |(_, (_, reason))| reason.as_bytes()));
    text(reply, "last indexing error key", failure.map_or(b"N/A", |(key, _)| key));
}

fn write_field(reply: &mut Reply<'_>, field: &Field) {
    let pairs = 3 + match field.kind {
        FieldKind::Numeric => 0,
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
        FieldKind::Numeric => {}
        FieldKind::Tag { separator } => text(reply, "SEPARATOR", separator.as_slice()),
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
