//! `WITHCURSOR` and `FT.CURSOR`. If each row of an aggregation depends on only one document, the matches are
//! read in key order, some at a time, so their number is unlimited. Any other aggregation runs all at once,
//! and the cursor holds its rows.

use super::MARKER;
use super::merge::{malformed, rows_of};
use super::scatter::{Scatter, Stop};
use crate::commands::indexes::aggregate::ROWS_MAX;
use crate::commands::indexes::arguments::{Arguments, choose, error, unsupported};
use crate::commands::indexes::request::window;
use crate::commands::indexes::results::write_results;
use crate::commands::reply::Reply;
use crate::error::CommandError;
use bytes::Bytes;
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::batch::{Command, Reader};
use quorate_resp::coordination::frame;
use quorate_resp::coordination::search::Cursor;
use quorate_resp::reply::Version;

/// Redis's default page size. It is also the fewest matches that one search reads.
const COUNT: usize = 1000;
const IDLE_MS_MAX: u64 = 300_000;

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
        match self.refill(&mut cursor).await {
            Ok(()) => self.page(cursor),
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
        let refilled = match Reader::new(&cursor.command).all(is_same) {
            true => self.refill(&mut cursor).await,
            false => Err(error("the cursor was begun with another index or RESP version; use those").into()),
        };
        match refilled {
            Ok(()) => self.page(cursor),
            Err(stop) => {
                // Keep the cursor, so that the client can try again.
                _ = self.partitions.keep(cursor);
                Err(stop)
            }
        }
    }

    /// Reads further matches into the cursor, unless it already has a page of rows or the search is complete.
    async fn refill(&mut self, cursor: &mut Cursor) -> Result<(), Stop> {
        let Some(position) = cursor.position.as_ref().filter(|_| cursor.rows.len() < cursor.count) else {
            return Ok(());
        };
        let count = cursor.count.clamp(COUNT, ROWS_MAX).to_string();
        let mut words = Vec::from_iter(Reader::new(&cursor.command).flat_map(|first| first.args().skip(1)));
        words.splice(1..1, [MARKER, window::PAGE, count.as_bytes(), b"1", position]);
        self.aggregate(&words);
        let matches = self.matches().await?;
        let left = matches.request.window.map_or(0, |_| matches.total - matches.best.len());
        let next =
            matches.best.last().filter(|_| 0 < left).map(|last| [b">", &last.document.key[..]].concat());
        let (total, reply) = self.finish(matches).await?;
        cursor.rows.extend(rows_of(&reply).ok_or_else(malformed)?.into_iter().map(Vec::from));
        (cursor.position, cursor.total) = (next, cursor.total.or(Some(total + left)));
        Ok(())
    }

    /// Builds the reply with the cursor's next page, and stores the cursor again unless it has ended.
    fn page(&mut self, mut cursor: Cursor) -> Result<Bytes, Stop> {
        let (rows, mut bytes) =
            (Vec::from_iter(cursor.rows.drain(..cursor.count.min(cursor.rows.len()))), Vec::new());
        let reply = &mut Reply::to(&mut bytes, 0, REPLY_BYTES_MAX, self.version());
        reply.array(2);
        write_results(reply, cursor.total.unwrap_or(0), (rows.len(), 1), |reply, at| {
            reply.raw(&rows[at]);
            Ok(())
        })?;
        let is_done = cursor.rows.is_empty() && cursor.position.is_none() || reply.is_too_long();
        reply.integer(if is_done {
            0
        } else {
            self.partitions.keep(cursor).map_err(CommandError::text)? as i64
        });
        reply.whole(true)?;
        Ok(bytes.into())
    }
}
