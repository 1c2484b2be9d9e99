//! Writes the event log to stderr, one line per event, as text or JSON, rate-limited per kind of event.
//!
//! A dedicated thread does the writing, so a pipe that nobody reads blocks neither the data plane nor the
//! admin endpoint.

use super::{EventSink, Field, Severity, TimedEvent};
use crossbeam::channel::{Receiver, Sender, after, bounded, never, select};
use quorate_core::base::{Latest, SortedMap, lock};
use quorate_runtime::config::{self, LineFormat};
use serde_json::{Map, Value, json};
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io::{self, Write};
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

/// The most lines of one kind in a burst.
const BURST: u64 = 20;
/// After a burst, one line of that kind is allowed per this interval.
const PAUSE: Duration = Duration::from_millis(500);

const RECENT_MAX: usize = 1000;

/// The most recent events of this process, of every severity.
pub static RECENT: Mutex<VecDeque<TimedEvent>> = Mutex::new(VecDeque::new());

/// `RECENT` as text.
pub fn recent_lines(node: u8) -> String {
    let writer = Writer::new(LineFormat::Text, node);
    lock(&RECENT)
        .iter()
        .map(|TimedEvent { at, event }| {
            writer.render(*at, event.severity().name(), event.kind(), &event.fields())
        })
        .collect()
}

/// The thread that writes lines.
pub struct LogLines {
    thread: JoinHandle<()>,
    /// Dropped to stop the thread. Some sinks outlive the node, such as the one in the admin endpoint's
    /// executor.
    end: Sender<()>,
    severity_min: Latest<Severity>,
}

impl LogLines {
    /// Starts the thread.
    pub fn start(settings: &config::LogLines, node: u8) -> io::Result<(EventSink, LogLines)> {
        let (sink, receiver) = EventSink::new();
        let (end, ended) = bounded(0);
        let writer = Writer::new(settings.format, node);
        let severity_min = writer.severity_min.clone();
        severity_min.put(severity_of(settings.level));
        let thread = std::thread::Builder::new()
            .name("events".into())
            .stack_size(256 * 1024)
            .spawn(move || write_all(&receiver, &ended, writer, &mut io::stderr()))?;
        Ok((sink, LogLines { thread, end, severity_min }))
    }

    /// Applies a new value of `log_lines.level`.
    pub fn set_level(&self, level: &str) {
        self.severity_min.put(severity_of(level));
    }

    /// Stops the thread after it has written the queued events.
    pub fn join(self) {
        drop(self.end);
        // A panic in the thread leaves no state to clean up.
        let _ = self.thread.join();
    }
}

fn severity_of(level: &str) -> Severity {
    [Severity::Warn, Severity::Error].into_iter().find(|it| it.name() == level).unwrap_or(Severity::Info)
}

fn write_all(receiver: &Receiver<TimedEvent>, ended: &Receiver<()>, mut writer: Writer, out: &mut dyn Write) {
    // One write per line, so that lines of several processes on one terminal do not mix. Errors from a closed
    // stderr are ignored.
    let mut write = |text: String| drop(out.write_all(text.as_bytes()));
    loop {
        // While lines are suppressed, wake after a pause to report their count even if no event arrives.
        // Otherwise sleep until the next event.
        let pause = if writer.holds_back() { after(PAUSE) } else { never() };
        select! {
            recv(receiver) -> timed => match timed {
                Ok(timed) => write(writer.line(&timed)),
                Err(_) => break,
            },
            recv(pause) -> _ => write(writer.summary(SystemTime::now(), PAUSE)),
            recv(ended) -> _ => break,
        }
    }
    receiver.try_iter().for_each(|timed| write(writer.line(&timed)));
    write(writer.summary(SystemTime::now(), Duration::ZERO));
}

/// Formats lines and limits their rate.
struct Writer {
    format: LineFormat,
    node: u8,
    /// Less severe events go only to `RECENT`.
    severity_min: Latest<Severity>,
    kinds: SortedMap<&'static str, Rate>,
}

/// The token bucket of one kind of event.
struct Rate {
    /// How many more lines may be written now.
    allowed: u64,
    refilled: SystemTime,
    /// The lines that were suppressed and are not reported yet.
    held_back: u64,
}

impl Writer {
    fn new(format: LineFormat, node: u8) -> Writer {
        Writer { format, node, severity_min: Latest::new(Severity::Info), kinds: SortedMap::new() }
    }

    fn holds_back(&self) -> bool {
        self.kinds.values().any(|rate| 0 < rate.held_back)
    }

    /// Returns the event's line, or an empty string if its kind is over the rate limit.
    fn line(&mut self, timed: &TimedEvent) -> String {
        let fresh = || Rate { allowed: BURST, refilled: timed.at, held_back: 0 };
        let rate = self.kinds.entry(timed.event.kind()).or_insert_with(fresh);
        rate.refill(timed.at);
        let is_shown = *self.severity_min.latest() <= timed.event.severity();
        if rate.allowed == 0 {
            rate.held_back += u64::from(is_shown);
            return String::new();
        }
        rate.allowed -= 1;
        let mut recent = lock(&RECENT);
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(TimedEvent { at: timed.at, event: timed.event.clone() });
        if !is_shown {
            return String::new();
        }
        let mut fields = timed.event.fields();
        let held_back = std::mem::take(&mut rate.held_back);
        if 0 < held_back {
            fields.push(("held_back", Field::Number(held_back)));
        }
        let (severity, kind) = (timed.event.severity().name(), timed.event.kind());
        self.render(timed.at, severity, kind, &fields)
    }

    /// Reports how many lines were suppressed, for each kind that has been quiet for `quiet`.
    fn summary(&mut self, now: SystemTime, quiet: Duration) -> String {
        let mut due = Vec::new();
        for (kind, rate) in &mut self.kinds {
            let still = now.duration_since(rate.refilled).unwrap_or_default();
            if 0 < rate.held_back && quiet <= still {
                due.push((*kind, std::mem::take(&mut rate.held_back)));
            }
        }
        let lines = due.into_iter().map(|(kind, lines)| {
            let fields = [("of", Field::Text(kind)), ("lines", Field::Number(lines))];
            self.render(now, "warn", "held_back", &fields)
        });
        lines.collect()
    }

    fn render(
        &self,
        at: SystemTime,
        severity: &str,
        kind: &str,
        fields: &[(&'static str, Field<'_>)],
    ) -> String {
        match self.format {
            LineFormat::Text => self.render_text(at, severity, kind, fields),
            LineFormat::Json => self.render_json(at, severity, kind, fields),
        }
    }

    fn render_text(
        &self,
        at: SystemTime,
        severity: &str,
        kind: &str,
        fields: &[(&str, Field<'_>)],
    ) -> String {
        let mut line = format!("{} {severity:<5} {kind} node={}", rfc3339(at), self.node);
        for (name, field) in fields {
            let _ = match field {
                Field::Number(number) => write!(line, " {name}={number}"),
                Field::Millis(millis) => write!(line, " {name}={millis}"),
                Field::Text(text) if is_plain(text) => write!(line, " {name}={text}"),
                // JSON's quoting keeps whatever a peer sent on one line and free of control characters.
                Field::Text(text) => write!(line, " {name}={}", json!(text)),
            };
        }
        line.push('\n');
        line
    }

    fn render_json(
        &self,
        at: SystemTime,
        severity: &str,
        kind: &str,
        fields: &[(&str, Field<'_>)],
    ) -> String {
        let mut map = Map::new();
        map.insert("time".into(), json!(rfc3339(at)));
        map.insert("level".into(), json!(severity));
        map.insert("event".into(), json!(kind));
        map.insert("node".into(), json!(self.node));
        for (name, field) in fields {
            let value = match field {
                Field::Number(number) => json!(number),
                Field::Millis(millis) => json!(millis),
                Field::Text(text) => json!(text),
            };
            map.insert((*name).into(), value);
        }
        format!("{}\n", Value::Object(map))
    }
}

impl Rate {
    fn refill(&mut self, now: SystemTime) {
        let Ok(passed) = now.duration_since(self.refilled) else {
            // The wall clock was set back, so restart from the new time.
            self.refilled = now;
            return;
        };
        let earned = (passed.as_nanos() / PAUSE.as_nanos()) as u64;
        if 0 < earned {
            self.allowed = BURST.min(self.allowed.saturating_add(earned));
            self.refilled = now;
        }
    }
}

fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic() && b != b'"' && b != b'=' && b != b'\\')
}

/// Formats a time as RFC 3339 UTC with milliseconds.
pub fn rfc3339(at: SystemTime) -> String {
    format!("{:.3}", jiff::Timestamp::try_from(at).unwrap_or(jiff::Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Event;
    use quorate_core::base::EpochTerm;
    use std::time::UNIX_EPOCH;

    fn at(millis: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(1_795_235_696_789 + millis)
    }
    fn refused(millis: u64) -> TimedEvent {
        TimedEvent {
            at: at(millis),
            event: Event::Refused { who: "a b\n\"c\"".into(), why: "no key".into() },
        }
    }

    #[test]
    fn times_are_those_of_the_calendar() {
        assert_eq!(rfc3339(UNIX_EPOCH), "1970-01-01T00:00:00.000Z");
        let leap = UNIX_EPOCH + Duration::from_secs(951_782_400);
        assert_eq!(rfc3339(leap), "2000-02-29T00:00:00.000Z");
        assert_eq!(rfc3339(at(0)), "2026-11-21T04:34:56.789Z");
        let last = UNIX_EPOCH + Duration::from_secs(4_102_444_799);
        assert_eq!(rfc3339(last), "2099-12-31T23:59:59.000Z");
    }

    #[test]
    fn an_event_is_one_line_whatever_it_holds() {
        let mut text = Writer::new(LineFormat::Text, 3);
        let expected =
            "2026-11-21T04:34:56.789Z warn  refused node=3 who=\"a b\\n\\\"c\\\"\" why=\"no key\"\n";
        assert_eq!(text.line(&refused(0)), expected);
        let stall = Event::Stall { agent: "store".into(), took: Duration::from_micros(12_345) };
        let expected = "2026-11-21T04:34:56.789Z warn  stall node=3 agent=store ms=12.345\n";
        assert_eq!(text.line(&TimedEvent { at: at(0), event: stall }), expected);
        let mut json = Writer::new(LineFormat::Json, 3);
        let line = json.line(&refused(0));
        assert_eq!(line.matches('\n').count(), 1);
        let value: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["event"], "refused");
        assert_eq!(value["who"], "a b\n\"c\"");
        assert_eq!(value["node"], 3);
    }

    #[test]
    fn a_flood_of_one_kind_is_held_back_and_counted() {
        let mut writer = Writer::new(LineFormat::Text, 1);
        let lines = (0..100).filter(|_| !writer.line(&refused(0)).is_empty()).count() as u64;
        assert_eq!(lines, BURST);
        let other =
            TimedEvent { at: at(0), event: Event::LeaderElected { leader: 2, epoch_term: EpochTerm::of(9) } };
        assert!(writer.line(&other).ends_with("leader_elected node=1 leader=2 term=9\n"));
        let epoch_term = EpochTerm { epoch: 3, term: 1 };
        let later = TimedEvent { at: at(0), event: Event::LeaderElected { leader: 2, epoch_term } };
        assert!(writer.line(&later).ends_with("leader_elected node=1 leader=2 term=1 epoch=3\n"));
        assert!(writer.line(&refused(500)).ends_with(" held_back=80\n"));
        assert_eq!(writer.line(&refused(600)), "");
        assert_eq!(writer.summary(at(700), PAUSE), "");
        assert!(writer.holds_back());
        assert!(writer.summary(at(1_000), PAUSE).ends_with("held_back node=1 of=refused lines=1\n"));
        assert!(!writer.holds_back());
    }

    #[test]
    fn everything_is_written_before_the_end() {
        let (sink, receiver) = EventSink::new();
        (0..30).for_each(|_| sink.emit(refused(0).event));
        drop(sink);
        let mut out = Vec::new();
        let (_keep_alive, ended) = bounded(0);
        write_all(&receiver, &ended, Writer::new(LineFormat::Text, 1), &mut out);
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.matches(" refused node=1 ").count(), 20);
        assert!(text.ends_with("of=refused lines=10\n"), "{text}");
    }
}
