//! `WITHCURSOR` and `FT.CURSOR`. If each row of an aggregation depends on only one document, the matches are
//! read in key order, some at a time, so their number is unlimited. Any other aggregation runs once, and the
//! cursor holds its rows. Either way, no write can make a row come twice or displace another.
//!
//! A row's *content* is the values of its document that the reply shows. Those of the first rows are fetched
//! at once, and the others with their page, so a result can be far larger than its cursor.
//!
//! ```text
//! row   [nothing, or 1 · key] [content] [[cell]...]
//! ```

use super::merge::{Document, Results, malformed, parse_accepted};
use super::scatter::{Scatter, Stop, arguments, contained};
use super::{MARKER, Question, codec};
use crate::commands::indexes::aggregate::ROWS_MAX;
use crate::commands::indexes::arguments::{Arguments, choose, error, unsupported};
use crate::commands::indexes::definition::schema_of;
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::request::window;
use crate::error::CommandError;
use bytes::Bytes;
use quorate_catalog::key_slot;
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command, Reader};
use quorate_resp::coordination::frame;
use quorate_resp::coordination::search::Cursor;
use quorate_resp::reply::Version;

/// Redis's default page size. It is also the fewest matches that one search reads.
const COUNT: usize = 1000;
const IDLE_MS_MAX: u64 = 300_000;
/// A page takes no further rows once they have this many bytes, even if `COUNT` allows more.
const PAGE_BYTES_MAX: usize = REPLY_BYTES_MAX / 4;
/// A reply has this much beside its page: the header of an array, and the cursor's id.
const FRAMING_BYTES: usize = 32;

/// The arguments of the aggregation, after the name of its index.
fn aggregation(cursor: &Cursor) -> Args<'_> {
    Reader::new(&cursor.command).next().expect("it was encoded here").without_first_argument().args()
}

fn encode(rows: &[(Option<Document>, Vec<Cell>)]) -> Bytes {
    let (mut out, mut values) = (Vec::new(), Vec::new());
    for (document, cells) in rows {
        codec::put(&mut out, &document.as_ref().map_or(Vec::new(), |it| [&[1], &it.key[..]].concat()));
        codec::put(&mut out, document.as_ref().map_or(&[], |it| &it.content));
        values.clear();
        cells.iter().for_each(|cell| codec::put_cell(&mut values, cell));
        codec::put(&mut out, &values);
    }
    out.into_boxed_slice().into()
}

impl Scatter<'_> {
    pub async fn begin_cursor(&mut self, command: &Command<'_>) -> Result<Bytes, Stop> {
        let (mut args, mut words) = (Arguments(command.args()), Vec::new());
        let mut cursor =
            Cursor { count: COUNT, idle_ms_max: IDLE_MS_MAX, scope: self.scope.into(), ..Cursor::default() };
        while let Some((keyword, word)) = args.keyword() {
            if words.len() < 2 || keyword != b"WITHCURSOR" {
                // Skip the values of `PARAMS`, which are a user's text and could equal `WITHCURSOR`.
                let listed = if 2 <= words.len() && keyword == b"PARAMS" {
                    1 + Arguments(args.0.clone()).list("PARAMS", usize::MAX)?.len()
                } else {
                    0
                };
                words.extend([word].into_iter().chain(args.0.by_ref().take(listed)));
                continue;
            }
            cursor.position = Some(Vec::new());
            while let Some(option) = ["COUNT", "MAXIDLE"].into_iter().find(|option| args.take(option)) {
                match (option, args.count(option, 1, u32::MAX as usize)?) {
                    ("COUNT", count) => cursor.count = count,
                    (_, ms) => cursor.idle_ms_max = IDLE_MS_MAX.min(ms as u64),
                }
            }
        }
        if cursor.position.is_none() {
            return self.read().await;
        }
        cursor.command = frame(command.op as u8, command.flags, &words);
        match self.next_page(&mut cursor).await {
            Ok(page) => self.reply(cursor, &page),
            // The word `WITHCURSOR` may have been a name, as in `LOAD 1 withcursor`, so try a plain
            // aggregation.
            Err(Stop::Reply(refusal)) => {
                self.retry_aggregation(&Vec::from_iter(command.args().skip(1)), refusal).await
            }
            Err(stop) => Err(stop),
        }
    }

    /// FT.CURSOR READ | DEL name id [COUNT count], with the name first.
    pub async fn continue_cursor(&mut self, command: &Command<'_>) -> Result<Bytes, Stop> {
        let mut args = Arguments(command.args());
        let (name, verb) = (args.value("FT.CURSOR")?, args.value("FT.CURSOR")?);
        let reads = choose("the subcommand", verb, &[("READ", true), ("DEL", false)])?.1;
        let id = args.count("the cursor", 0, usize::MAX)?;
        let count = args.take("COUNT").then(|| args.count("COUNT", 1, u32::MAX as usize)).transpose()?;
        args.0.next().map_or(Ok(()), |option| Err(unsupported("the option", option, "COUNT")))?;
        let unknown = || {
            error(format_args!("Cursor not found, id: {id}; it has ended or expired, or is of another node"))
        };
        let mut cursor = self.partitions.take(id as u64, self.scope).ok_or_else(unknown)?;
        if !reads {
            return Ok(Bytes::from_static(b"+OK\r\n"));
        }
        cursor.count = count.unwrap_or(cursor.count);
        let is_same = |first: Command<'_>| {
            first.args().next() == Some(name) && Version::of_flags(first.flags) == self.version()
        };
        let page = match Reader::new(&cursor.command).all(is_same) {
            true => self.next_page(&mut cursor).await,
            false => Err(error("the cursor was begun with another index or RESP version; use those").into()),
        };
        match page {
            Ok(page) => self.reply(cursor, &page),
            Err(stop) => {
                // Keep the cursor, so that the client can try again.
                _ = self.partitions.keep(cursor);
                Err(stop)
            }
        }
    }

    /// Writes the cursor's next rows as the reply to an aggregation. A failure loses none of them.
    async fn next_page(&mut self, cursor: &mut Cursor) -> Result<Vec<u8>, Stop> {
        let searches = cursor.is_drained() && cursor.position.is_some();
        if searches {
            self.refill(cursor).await?;
        }
        let (mut results, ends) = self.next_rows(cursor)?;
        if !searches && results.incomplete().next().is_some() {
            self.resume(cursor).await?;
        }
        if let Some(end) = self.fetch(results.incomplete().collect(), PAGE_BYTES_MAX).await? {
            results.rows.truncate(end);
        }
        loop {
            let count = results.rows.len();
            match contained(|| Ok(results.reply(self.version(), REPLY_BYTES_MAX - FRAMING_BYTES)))? {
                Err(CommandError::ReplyTooLong { .. } | CommandError::RepliesTooLong { .. }) if 1 < count => {
                    results.rows.truncate(count / 2)
                }
                page => {
                    let page = page?;
                    cursor.sent_bytes = ends[count];
                    return Ok(page);
                }
            }
        }
    }

    /// Searches for the cursor's next rows.
    async fn refill(&mut self, cursor: &mut Cursor) -> Result<(), Stop> {
        let count = COUNT.next_multiple_of(cursor.count).min(ROWS_MAX).to_string();
        let mut words = Vec::from_iter(aggregation(cursor));
        words.splice(
            1..1,
            [MARKER, window::PAGE, count.as_bytes(), b"1", cursor.position.as_deref().unwrap_or_default()],
        );
        self.aggregate(&words);
        let matches = self.matches().await?;
        let is_full = matches.request.window == Some(matches.best.len());
        let left = if is_full { matches.total - matches.best.len() } else { 0 };
        let next =
            matches.best.last().filter(|_| 0 < left).map(|last| [b">", &last.document.key[..]].concat());
        let mut results = contained(|| Results::of(matches))?;
        self.fetch(results.incomplete().take(ROWS_MAX).collect(), REPLY_BYTES_MAX).await?;
        (cursor.rows, cursor.sent_bytes) = (encode(&results.rows), 0);
        (cursor.position, cursor.total) = (next, cursor.total.or(Some(results.total + left)));
        cursor.definition = self.definition.to_vec();
        cursor.corpora = self.corpora.iter().map(|(group, corpus)| (*group, corpus.clone())).collect();
        Ok(())
    }

    /// Decodes the rows of the next page. Also returns the offset in the cursor after each number of them.
    fn next_rows(&self, cursor: &Cursor) -> Result<(Results, Vec<usize>), Stop> {
        let schema = schema_of(&cursor.definition).ok_or_else(malformed)?;
        let request = contained(|| parse_accepted(Op::FtAggregate, aggregation(cursor), &schema))?;
        let (mut rest, mut rows, mut ends) =
            (&cursor.rows[cursor.sent_bytes..], Vec::new(), vec![cursor.sent_bytes]);
        while rows.len() < cursor.count
            && ends[rows.len()] - ends[0] < PAGE_BYTES_MAX
            && let [Some(key), Some(content), Some(cells)] = [(); 3].map(|()| codec::take(&mut rest))
        {
            // A resize may have moved the document since the search.
            let document = key.get(1..).map(|key| Document {
                group: self.class.group_of_slot(key_slot(key)),
                key: cursor.rows.slice_ref(key),
                content: cursor.rows.slice_ref(content),
            });
            rows.push((document, codec::fields(cells).map(codec::cell_or_list).collect()));
            ends.push(cursor.rows.len() - rest.len());
        }
        Ok((Results { request, total: cursor.total.unwrap_or(0), rows }, ends))
    }

    /// Prepares to fetch contents for the rows of an earlier search. It asks every partition, so that the
    /// front end can tell whether the page overlaps a transaction.
    async fn resume(&mut self, cursor: &Cursor) -> Result<(), Stop> {
        self.set_command(Op::FtSearch, &[]);
        let answers = self.answers_to(Question::Definition).await?;
        self.corpora = cursor.corpora.iter().cloned().collect();
        let has_corpora =
            self.corpora.is_empty() || answers.iter().all(|(group, _)| self.corpora.contains_key(group));
        if !has_corpora || arguments(&self.definition) != arguments(&cursor.definition) {
            return Err(error(
                "the cursor's index has been altered, resized or dropped; run the aggregation again",
            )
            .into());
        }
        self.aggregate(&Vec::from_iter(aggregation(cursor)));
        Ok(())
    }

    /// Builds the reply with a page, and stores the cursor again unless it has ended.
    fn reply(&mut self, cursor: Cursor, page: &[u8]) -> Result<Bytes, Stop> {
        let has_ended = cursor.is_drained() && cursor.position.is_none();
        let id = if has_ended { 0 } else { self.partitions.keep(cursor).map_err(CommandError::text)? };
        Ok([b"*2\r\n", page, format!(":{id}\r\n").as_bytes()].concat().into())
    }
}
