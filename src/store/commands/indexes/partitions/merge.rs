//! Merges the partitions' answers to a search into one reply. It reuses the code that orders and aggregates
//! the matches of a single index.

use super::codec::{self, MATCHES};
use crate::commands::indexes::aggregate::Row;
use crate::commands::indexes::arguments::{Parsed, error};
use crate::commands::indexes::cost::Meter;
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::job::arrange;
use crate::commands::indexes::rank::{Hit, Rank};
use crate::commands::indexes::request::{Output, Request};
use crate::commands::indexes::results::{write_results, write_row};
use crate::commands::indexes::schema::Schema;
use crate::commands::reply::Reply;
use crate::error::CommandError;
use bytes::{Buf, Bytes};
use quorate_core::base::{GroupId, level};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::batch::Command;
use quorate_resp::read::{self, Kind};
use quorate_resp::reply::{Version, Writer};

pub(super) fn malformed() -> CommandError {
    error("a partition sent a malformed reply")
}

/// A document among the results.
#[derive(Clone)]
pub(super) struct Document {
    pub group: GroupId,
    pub key: Bytes,
    /// The document's encoded values. Empty until they are fetched, and also if the document no longer
    /// matches by then.
    pub content: Bytes,
}

/// The rows of a reply.
pub(super) struct Results {
    request: Request,
    pub total: usize,
    rows: Vec<(Option<Document>, Vec<Cell>)>,
}

pub(super) struct Match {
    pub document: Document,
    pub rank: Rank,
    /// The match's score, or the values that an aggregation's steps read.
    pub cells: Vec<Cell>,
}

/// The best matches of all partitions, in order.
pub(super) struct Matches {
    pub request: Request,
    pub total: usize,
    pub best: Vec<Match>,
}

impl Matches {
    /// Merges the partitions' encoded matches, and keeps the best.
    pub fn of(command: &Command<'_>, schema: &Schema, answers: &[(GroupId, Bytes)]) -> Parsed<Matches> {
        // Parse at a fixed feature level. The partitions have accepted the command, and from level 4 on no
        // level changes the meaning of a command that an earlier one accepts.
        let request = Request::parse(
            command.op,
            command.without_first_argument().args(),
            schema,
            level::V5,
            &Meter::default(),
        )?;
        let (mut total, mut hits, mut matches) = (0usize, Vec::new(), Vec::new());
        for answer in answers {
            let mut rest = answer.1.strip_prefix(&[MATCHES]).ok_or_else(malformed)?;
            total = total.saturating_add(rest.try_get_u64_le().map_err(|_| malformed())? as usize);
            let mut fields = codec::fields(rest);
            while let [Some(rank), Some(ranked @ [_, key @ ..]), Some(second), Some(values), Some(content)] =
                [(); 5].map(|()| fields.next())
            {
                hits.push(Hit {
                    rank: codec::rank(rank),
                    key: codec::rank(ranked),
                    slot: matches.len() as u32,
                });
                matches.push((answer, key, second, values, content, rank));
            }
        }
        hits.sort();
        hits.truncate(request.wanted());
        let (total, slots) =
            arrange(&request, (total.max(hits.len()), hits), &|slot| codec::rank(matches[slot as usize].2));
        let found = |slot: u32| {
            let ((group, answer), key, _, values, content, rank) = matches[slot as usize];
            let document =
                Document { group: *group, key: answer.slice_ref(key), content: answer.slice_ref(content) };
            Match {
                document,
                rank: codec::rank(rank),
                cells: codec::fields(values).map(codec::cell).collect(),
            }
        };
        Ok(Matches { request, total, best: slots.into_iter().map(found).collect() })
    }
}

impl Results {
    /// Selects the requested page of the matches, or runs the aggregation's steps on them.
    pub fn of(Matches { request, total, mut best }: Matches) -> Parsed<Results> {
        let (meter, slots) = (&Meter::default(), Vec::from_iter(0..best.len() as u32));
        let mut cells = |slot: u32| std::mem::take(&mut best[slot as usize].cells);
        meter.limit_to(&request, 0);
        let (total, rows) = match &request.output {
            Output::Page(page) => (
                total,
                page.of(&slots).iter().map(|slot| Row { slot: Some(*slot), cells: cells(*slot) }).collect(),
            ),
            Output::Pipeline(pipeline) => pipeline.rows(
                (request.window.map_or(total, |_| slots.len()), &slots),
                meter,
                &mut |slot| Ok(cells(slot)),
            )?,
        };
        let document = |slot: u32| best[slot as usize].document.clone();
        Ok(Results {
            request,
            total,
            rows: rows.into_iter().map(|Row { slot, cells }| (slot.map(document), cells)).collect(),
        })
    }

    /// The documents whose contents have yet to be fetched.
    pub fn incomplete(&mut self) -> Vec<&mut Document> {
        let documents = self.rows.iter_mut().filter_map(|(document, _)| document.as_mut());
        documents.filter(|document| self.request.has_content() && document.content.is_empty()).collect()
    }

    /// Writes the reply. A document that no longer matched when its content was fetched is left out, also
    /// from the total.
    pub fn reply(self, version: Version) -> Parsed<Vec<u8>> {
        let (Results { request, total, mut rows }, mut bytes) = (self, Vec::new());
        let others = total.saturating_sub(rows.len());
        rows.retain(|(document, _)| {
            !request.has_content() || document.as_ref().is_none_or(|it| !it.content.is_empty())
        });
        let width = if let Output::Page(page) = &request.output { page.width() } else { 1 };
        let reply = &mut Reply::to(&mut bytes, 0, REPLY_BYTES_MAX, version);
        write_results(reply, others + rows.len(), (rows.len(), width), |reply, at| {
            let (document, cells) = (rows[at].0.as_ref(), &rows[at].1);
            // A large value is fetched from the group that has it.
            reply.group = document.map(|document| document.group);
            let pairs = document.map(|document| codec::pairs(&document.content));
            match &request.output {
                Output::Page(page) => {
                    let score =
                        page.has_scores.then(|| cells.first().and_then(Cell::as_number).unwrap_or(0.0));
                    write_row(
                        reply,
                        &request.query,
                        document.map(|it| &it.key[..]),
                        score,
                        pairs.filter(|_| page.has_content),
                    );
                }
                Output::Pipeline(pipeline) => {
                    write_row(reply, &request.query, None, None, Some(pipeline.complete(pairs, cells)?))
                }
            }
            Ok(())
        })?;
        reply.whole(true)?;
        Ok(bytes)
    }
}

/// The rows in the reply to an aggregation.
pub(super) fn rows_of(mut reply: &[u8]) -> Option<Vec<&[u8]>> {
    let mut count = read::item(&mut reply)?;
    if count.kind == Kind::Map {
        while read::item(&mut reply)?.bytes != b"results" {}
        count = read::item(&mut reply)?;
    } else {
        count.children = read::item(&mut reply).and(count.children.checked_sub(1))?;
    }
    (0..count.children).map(|_| read::reply(&mut reply)).collect()
}

/// Merges the partitions' replies to `FT.INFO`. They have the same items, except that some end with
/// `vectors_pending` or `internal errors`.
pub(super) fn info(answers: &[(GroupId, Bytes)], version: Version) -> Option<Vec<u8>> {
    let (mut rests, mut bytes) = (Vec::from_iter(answers.iter().map(|(_, answer)| &answer[..])), Vec::new());
    let longest =
        (0..rests.len()).max_by_key(|at| read::item(&mut &*rests[*at]).map(|header| header.children))?;
    rests.swap(0, longest);
    let (out, mut label) = (&mut Writer::new(&mut bytes, version), &b""[..]);
    while let start @ [_, ..] = rests[0] {
        let count = if label == b"last indexing error" { 3 } else { 1 };
        let items: Vec<Vec<_>> =
            rests.iter_mut().filter_map(|rest| (0..count).map(|_| read::item(rest)).collect()).collect();
        let first = items.first().filter(|_| rests[0].len() < start.len())?[0];
        let sum = || items.iter().filter_map(|items| read::number::<f64>(items[0].bytes)).sum::<f64>();
        match label {
            b"num_docs"
            | b"num_terms"
            | b"hash_indexing_failures"
            | b"indexing failures"
            | b"failed searches"
            | b"failed graphs"
            | b"vectors_pending"
            | b"rebuilds" => out.integer(sum() as i64),
            b"total_index_memory_sz_mb" => out.double(sum()),
            b"indexing" => out.integer((0.0 < sum()).into()),
            b"percent_indexed" => out.double(sum() / items.len() as f64),
            b"last indexing error" => {
                let last = items.iter().max_by_key(|items| (items[0].bytes != b"N/A", items[2].bytes))?;
                out.bulk(last[0].bytes);
                out.simple("last indexing error key");
                out.bulk(last[2].bytes);
            }
            _ => out.raw(&start[..start.len() - rests[0].len()]),
        }
        label = if first.kind == Kind::Status { first.bytes } else { b"" };
    }
    Some(bytes)
}
