//! Merges the partitions' answers to a search into one reply. It reuses the code that orders and aggregates
//! the matches of a single index.

use super::codec::{self, BEST, FOLD, MATCHES};
use crate::commands::indexes::aggregate::{Fold, Row};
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
use quorate_core::base::{Arrange, GroupId, level};
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command};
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
    pub request: Request,
    pub total: usize,
    pub rows: Vec<(Option<Document>, Vec<Cell>)>,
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
    /// The merged fold of an aggregation that streams. `best` then has its documents, in the order of their keys.
    pub fold: Option<Fold>,
}

/// Parses a command that the partitions have accepted. `args` follow the index's name.
pub(super) fn parse_accepted(op: Op, args: Args<'_>, schema: &Schema) -> Parsed<Request> {
    // Any feature level will do, because from level 4 on no level changes the meaning of a command that an
    // earlier one accepts.
    Request::parse(op, args, schema, level::V5, &Meter::default())
}

impl Matches {
    /// Merges the partitions' encoded matches, and keeps the best.
    pub fn of(command: &Command<'_>, schema: &Schema, answers: &[(GroupId, Bytes)]) -> Parsed<Matches> {
        let mut request = parse_accepted(command.op, command.without_first_argument().args(), schema)?;
        let tag = match answers.first().and_then(|(_, answer)| answer.first()) {
            Some(tag @ (&BEST | &FOLD)) => {
                request.uncap(schema);
                *tag
            }
            _ => MATCHES,
        };
        if tag == FOLD {
            return Matches::of_folds(request, answers).ok_or_else(malformed);
        }
        let (mut total, mut hits, mut matches) = (0usize, Vec::new(), Vec::new());
        for answer in answers {
            let mut rest = answer.1.strip_prefix(&[tag]).ok_or_else(malformed)?;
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
        Ok(Matches { request, total, best: slots.into_iter().map(found).collect(), fold: None })
    }

    fn of_folds(request: Request, answers: &[(GroupId, Bytes)]) -> Option<Matches> {
        let (pipeline, shape) = request.streamed()?;
        let (mut fold, mut best) = (Fold::new(pipeline, 0), Vec::new());
        for (group, answer) in answers {
            fold.merge(shape, answer.strip_prefix(&[FOLD])?, &mut |key, content| {
                let (key, content) = (Bytes::copy_from_slice(key), answer.slice_ref(content));
                let document = Document { group: *group, key, content };
                best.push(Match { document, rank: Rank::Missing, cells: Vec::new() });
            })?;
        }
        best.arrange_by(|a, b| a.document.key.cmp(&b.document.key));
        Some(Matches { request, total: best.len(), best, fold: Some(fold) })
    }
}

impl Results {
    /// Selects the requested page of the matches, or runs the aggregation's steps on them.
    pub fn of(Matches { request, total, mut best, fold }: Matches) -> Parsed<Results> {
        let (meter, slots) = (&Meter::default(), Vec::from_iter(0..best.len() as u32));
        meter.limit_to(&request, 0);
        let mut cells = |slot: u32| std::mem::take(&mut best[slot as usize].cells);
        let (total, rows) = match (&request.output, request.streamed().zip(fold)) {
            (_, Some(((pipeline, shape), fold))) => {
                let slot_of = |key: &[u8]| best.binary_search_by(|it| it.document.key[..].cmp(key)).ok();
                fold.finish(pipeline, shape, meter, &|key| slot_of(key).map(|at| at as u32))?
            }
            (Output::Page(page), None) => (
                total,
                page.of(&slots).iter().map(|slot| Row { slot: Some(*slot), cells: cells(*slot) }).collect(),
            ),
            (Output::Pipeline(pipeline), None) => pipeline.rows(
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

    /// The documents whose contents have yet to be fetched, each with the index of its row.
    pub fn incomplete(&mut self) -> impl Iterator<Item = (usize, &mut Document)> {
        let has_content = self.request.has_content();
        let documents = self.rows.iter_mut().enumerate().filter_map(|(at, row)| Some((at, row.0.as_mut()?)));
        documents.filter(move |(_, document)| has_content && document.content.is_empty())
    }

    /// Writes a reply of at most `bytes_max` bytes. A document that no longer matched when its content was
    /// fetched is left out, also from the total.
    pub fn reply(&self, version: Version, bytes_max: usize) -> Parsed<Vec<u8>> {
        let (Results { request, total, rows }, mut bytes) = (self, Vec::new());
        let others = total.saturating_sub(rows.len());
        let rows = Vec::from_iter(rows.iter().filter(|(document, _)| {
            !request.has_content() || document.as_ref().is_none_or(|it| !it.content.is_empty())
        }));
        let width = if let Output::Page(page) = &request.output { page.width() } else { 1 };
        let reply = &mut Reply::to(&mut bytes, 0, bytes_max, version);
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
