//! `LATENCY HISTOGRAM` and `SLOWLOG`.
//!
//! A command's latency is that of its batch: from the batch's first command until its answer, consensus
//! included. So the front end need not read the clock for each command. It finds the commands in the body of
//! the answered batch.

use super::other_subcommand;
use crate::arguments::Args;
use crate::session::{Session, SessionContext};
use crate::shared::latencies::{BUCKETS, Entry};
use quorate_core::base::SortedSet;
use quorate_resp::named::decimal;
use quorate_resp::reply::Writer;
use quorate_resp::{Op, table};
use std::sync::atomic::Ordering::Relaxed;

/// How many entries `SLOWLOG GET` returns by default.
const SHOWN: usize = 10;

pub(crate) fn latency(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(1, "HISTOGRAM") {
        let names: SortedSet<&str> =
            args.from(2).filter_map(table::find).map(|command| command.name).collect();
        let is_asked = |op: &Op| {
            table::find(op.name().as_bytes())
                .is_some_and(|command| args.len() == 2 || names.contains(command.name))
        };
        let counts = |op: Op| {
            (op, context.front_ends.latencies().histograms[op as usize].each_ref().map(|it| it.load(Relaxed)))
        };
        let asked = Op::ALL.iter().copied().filter(is_asked);
        let used: Vec<_> = asked.map(counts).filter(|(_, counts)| *counts != [0; BUCKETS]).collect();
        session.reply(context, |out| {
            out.map(used.len());
            used.iter().for_each(|(op, counts)| write_histogram(out, *op, counts));
        });
    } else if args.is(1, "LATEST") || args.is(1, "HISTORY") {
        session.reply(context, |out| out.array(0));
    } else if args.is(1, "RESET") {
        session.reply(context, |out| out.integer(0));
    } else {
        other_subcommand(session, context, args);
    }
}

/// Cumulative counts of the buckets that are not empty, as in Redis.
fn write_histogram(out: &mut Writer, op: Op, counts: &[u64; BUCKETS]) {
    out.bulk(op.name().to_ascii_lowercase().as_bytes());
    out.map(2);
    out.bulk(b"calls");
    out.integer(counts.iter().sum::<u64>() as i64);
    out.bulk(b"histogram_usec");
    out.map(counts.iter().filter(|count| 0 < **count).count());
    let mut sum = 0;
    for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| 0 < **count) {
        sum += count;
        out.integer(1 << bucket);
        out.integer(sum as i64);
    }
}

pub(crate) fn slowlog(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(1, "GET") && args.len() <= 3 {
        let count = match args.get(2) {
            None => Some(SHOWN),
            Some(b"-1") => Some(usize::MAX),
            Some(count) => decimal(count).map(|count| count as usize),
        };
        let Some(count) = count else {
            return session.error(context, "ERR count should be greater than or equal to -1");
        };
        let entries: Vec<Entry> =
            context.front_ends.latencies().slow().entries.iter().take(count).cloned().collect();
        session.reply(context, |out| {
            out.array(entries.len());
            entries.iter().for_each(|entry| write_entry(out, entry));
        });
    } else if args.is(1, "LEN") {
        let len = context.front_ends.latencies().slow().entries.len();
        session.reply(context, |out| out.integer(len as i64));
    } else if args.is(1, "RESET") {
        context.front_ends.latencies().slow().entries.clear();
        session.reply(context, |out| out.ok());
    } else {
        other_subcommand(session, context, args);
    }
}

fn write_entry(out: &mut Writer, Entry { id, at, micros, argv }: &Entry) {
    out.array(6);
    out.integer(*id);
    out.integer((at.0 / 1000) as i64);
    out.integer(*micros);
    out.array(argv.len());
    argv.iter().for_each(|arg| out.bulk(arg));
    // The client's address and name. A batch does not say which connection sent a command.
    out.bulk(b"");
    out.bulk(b"");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::latencies::Latencies;
    use quorate_core::base::Stamp;
    use quorate_resp::batch;
    use std::time::Duration;

    fn body(commands: &[(Op, &[&[u8]])]) -> Vec<u8> {
        let mut body = Vec::new();
        commands.iter().for_each(|(op, args)| batch::write(&mut body, *op, 0, args.iter().copied()));
        body
    }

    #[test]
    fn each_command_is_counted_in_the_bucket_of_its_batch() {
        let latencies = Latencies::default();
        let (get, set) = ((Op::Get, &[&b"a"[..]][..]), (Op::Set, &[&b"a"[..], b"1"][..]));
        for micros in [0, 512, 513, u64::from(u32::MAX)] {
            latencies.record(&body(&[get, get, set, get]), Duration::from_micros(micros), Stamp::ZERO);
        }
        let counts = |op: Op| latencies.histograms[op as usize].each_ref().map(|it| it.load(Relaxed));
        let ones = std::array::from_fn(|bucket| u64::from([0, 9, 10, BUCKETS - 1].contains(&bucket)));
        assert_eq!((counts(Op::Set), counts(Op::Get)), (ones, ones.map(|count| 3 * count)));
        assert_eq!(latencies.slow().entries.len(), 4, "only the last batch is slow");
    }

    #[test]
    fn the_slow_log_is_bounded_and_shortens_its_entries() {
        let latencies = Latencies::default();
        latencies.set_entries_max(2);
        let keys = [&[b'k'; 130][..]; 40];
        let record = || latencies.record(&body(&[(Op::Del, &keys)]), Duration::from_secs(1), Stamp::ZERO);
        (0..3).for_each(|_| record());
        latencies.set_slower_than(-1);
        record();
        let entries = &latencies.slow().entries;
        assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), [2, 1]);
        let argv = &entries[0].argv;
        assert_eq!((argv.len(), &argv[31][..]), (32, &b"... (10 more arguments)"[..]));
        assert!(argv[1].ends_with(b"kk... (2 more bytes)"));
    }
}
