//! Writes a history while a load generator runs. [`Recorder`] holds the file, and each thread has a
//! [`HistoryWriter`] with its own buffer.
//!
//! A record is a line appended to the writer's buffer, without allocation. The file's lock is taken once per
//! [`BUFFER_BYTES`]. Lines of different writers may come in any order, because each carries its times. The
//! caller takes these from one monotonic clock for all threads: `start` before the request is sent, and `end`
//! after the reply is read.

use super::event::{Outcome, Verb};
use super::formats::jsonl;
use super::models::Model;
use quorate_core::base::lock;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A writer flushes its buffer at this size.
pub const BUFFER_BYTES: usize = 64 << 10;

/// A value as it went over the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WireValue<'a> {
    /// A null value.
    Nil,
    /// An integer.
    Integer(i64),
    /// A string. Each byte that is invalid UTF-8 is mapped to its own character (U+F780 to U+F7FF).
    Text(&'a [u8]),
    /// The fields and values of a hash.
    Fields(&'a [(&'a [u8], &'a [u8])]),
}

/// One operation that has ended, or that its client has given up.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The client's number. Operations of one client may overlap (a pipeline).
    pub client: u64,
    /// The key that the operation acts on.
    pub key: &'a [u8],
    /// The kind of operation.
    pub verb: Verb,
    /// The arguments, as many as the verb takes.
    pub args: &'a [WireValue<'a>],
    /// Answered, certainly without effect, or unknown (a time-out, a lost connection, `-INDETERMINATE`).
    pub outcome: Outcome,
    /// The reply, if there is one and it carries information.
    pub result: Option<WireValue<'a>>,
    /// The start time, in nanoseconds of the caller's clock.
    pub start: u64,
    /// The end time, not before `start`. For an unknown outcome, the time at which the client gave up.
    pub end: u64,
}

/// The file of a history.
#[derive(Debug)]
pub struct Recorder {
    shared: Arc<Mutex<Sink>>,
}

struct Sink {
    out: Box<dyn Write + Send>,
    records: u64,
    /// The first error: after it nothing is written.
    error: Option<io::Error>,
}

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sink").field("records", &self.records).field("error", &self.error).finish()
    }
}

impl Recorder {
    /// Starts a history that is to be checked against `model`. Without one, the checker guesses.
    pub fn new(mut out: impl Write + Send + 'static, model: Option<Model>) -> io::Result<Recorder> {
        let model = model.map(|model| format!(",\"model\":\"{}\"", model.name())).unwrap_or_default();
        out.write_all(format!("{{\"format\":\"{}\"{model}}}\n", jsonl::NAME).as_bytes())?;
        let sink = Sink { out: Box::new(out), records: 0, error: None };
        Ok(Recorder { shared: Arc::new(Mutex::new(sink)) })
    }
    /// Returns a writer for one thread.
    pub fn writer(&self) -> HistoryWriter {
        // Space for a full buffer and one more line of typical length.
        HistoryWriter {
            buffer: Vec::with_capacity(BUFFER_BYTES * 2),
            records: 0,
            shared: self.shared.clone(),
        }
    }
    /// Finishes the history and returns its number of operations. All writers must have been dropped.
    pub fn finish(self) -> io::Result<u64> {
        let sink = Arc::into_inner(self.shared).ok_or_else(|| {
            io::Error::other("a HistoryWriter is still in use: drop them all before calling finish")
        })?;
        let mut sink = sink.into_inner().unwrap_or_else(PoisonError::into_inner);
        sink.error.map_or(Ok(()), Err)?;
        sink.out.flush()?;
        Ok(sink.records)
    }
}

/// One thread's buffered writer to the history file.
#[derive(Debug)]
pub struct HistoryWriter {
    buffer: Vec<u8>,
    records: u64,
    shared: Arc<Mutex<Sink>>,
}

impl HistoryWriter {
    /// Records an operation. [`Recorder::finish`] reports write errors.
    pub fn record(&mut self, record: &Record<'_>) {
        assert_eq!(record.args.len(), record.verb.arity(), "{:?}", record.verb);
        assert!(record.start <= record.end, "an operation ends after its start");
        let outcome = match record.outcome {
            Outcome::Ok => "ok",
            Outcome::Fail => "fail",
            Outcome::Unknown => "unknown",
        };
        let buffer = &mut self.buffer;
        put(buffer, format_args!("{{\"client\":{},\"key\":", record.client));
        put_text(buffer, record.key);
        put(buffer, format_args!(",\"op\":\"{}\"", record.verb.name()));
        for (index, arg) in record.args.iter().enumerate() {
            buffer.extend_from_slice(if index == 0 { b",\"args\":[" } else { b"," });
            put_value(buffer, *arg);
        }
        if !record.args.is_empty() {
            buffer.push(b']');
        }
        if let Some(result) = record.result {
            buffer.extend_from_slice(b",\"result\":");
            put_value(buffer, result);
        }
        let Record { start, end, .. } = record;
        put(buffer, format_args!(",\"outcome\":\"{outcome}\",\"start\":{start},\"end\":{end}}}\n"));
        self.records += 1;
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush();
        }
    }

    /// Writes the buffer to the file.
    pub(crate) fn flush(&mut self) {
        let mut sink: MutexGuard<'_, Sink> = lock(&self.shared);
        if sink.error.is_none() {
            sink.error = sink.out.write_all(&self.buffer).err();
            sink.records += self.records;
        }
        drop(sink);
        self.buffer.clear();
        self.records = 0;
    }
}

impl Drop for HistoryWriter {
    fn drop(&mut self) {
        self.flush();
    }
}

fn put_value(buffer: &mut Vec<u8>, wire_value: WireValue<'_>) {
    match wire_value {
        WireValue::Nil => buffer.extend_from_slice(b"null"),
        WireValue::Integer(number) => put(buffer, format_args!("{number}")),
        WireValue::Text(text) => put_text(buffer, text),
        WireValue::Fields(fields) => {
            buffer.push(b'{');
            for (index, (name, value)) in fields.iter().enumerate() {
                if index > 0 {
                    buffer.push(b',');
                }
                put_text(buffer, name);
                buffer.push(b':');
                put_text(buffer, value);
            }
            buffer.push(b'}');
        }
    }
}

fn put(buffer: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    buffer.write_fmt(text).expect("a vector takes what is written to it");
}

/// Writes a JSON string. Different bytes give different strings, even if they are not UTF-8.
fn put_text(buffer: &mut Vec<u8>, bytes: &[u8]) {
    buffer.push(b'"');
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(at) = rest.find(|c: char| c < ' ' || c == '"' || c == '\\') {
            buffer.extend_from_slice(&rest.as_bytes()[..at]);
            put(buffer, format_args!("\\u{:04x}", rest.as_bytes()[at]));
            rest = &rest[at + 1..];
        }
        buffer.extend_from_slice(rest.as_bytes());
        for byte in chunk.invalid() {
            put(buffer, format_args!("\\uf7{byte:02x}"));
        }
    }
    buffer.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::super::formats::from_text;
    use super::super::{Literal, Verdict, check, search::Unlimited};
    use super::*;

    /// An in-memory file that the test can read.
    #[derive(Clone, Default)]
    struct SharedBuffer(Arc<Mutex<Vec<u8>>>);
    impl Write for SharedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    impl SharedBuffer {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
        }
    }

    fn read(key: &'static [u8], result: WireValue<'static>) -> Record<'static> {
        let (verb, outcome) = (Verb::Read, Outcome::Ok);
        Record { client: 1, key, verb, args: &[], outcome, result: Some(result), start: 5, end: 9 }
    }

    #[test]
    fn what_is_recorded_is_read_again() {
        let buffer = SharedBuffer::default();
        let recorder = Recorder::new(buffer.clone(), Some(Model::Any)).unwrap();
        let mut writer = recorder.writer();
        let cas = [WireValue::Nil, WireValue::Text(b"a\"\\\n\xff\xc3\xa9")];
        writer.record(&Record {
            verb: Verb::CompareAndSet,
            args: &cas,
            result: Some(WireValue::Integer(1)),
            ..read(b"k\x01", WireValue::Nil)
        });
        writer.record(&read(b"k\x01", WireValue::Text(b"a\"\\\n\xff\xc3\xa9")));
        writer.record(&read(b"h", WireValue::Fields(&[(b"f", b"1"), (b"g", b"x")])));
        writer.record(&Record { outcome: Outcome::Unknown, result: None, ..read(b"k\x01", WireValue::Nil) });
        writer.record(&Record { outcome: Outcome::Fail, result: None, ..read(b"k\x01", WireValue::Nil) });
        drop(writer);
        assert_eq!(recorder.finish().unwrap(), 5);
        let (history, _) = from_text(&buffer.text()).unwrap();
        assert_eq!((history.model, history.refused, history.unknown()), (Some(Model::Any), 1, 1));
        assert_eq!(&*history.keys[0], "k\u{1}");
        let value = Literal::text("a\"\\\n\u{f7ff}\u{e9}");
        assert_eq!(history.operations[0].args, [Literal::Nil, value.clone()]);
        assert_eq!(history.operations[1].result, Some(value));
        let fields = [("f".into(), Literal::Integer(1)), ("g".into(), Literal::text("x"))];
        assert_eq!(history.operations[2].result, Some(Literal::fields(fields)));
        assert_eq!((history.operations[0].start, history.operations[0].end), (5, Some(9)));
    }

    #[test]
    fn threads_write_side_by_side_and_no_line_is_torn() {
        let buffer = SharedBuffer::default();
        let recorder = Recorder::new(buffer.clone(), None).unwrap();
        std::thread::scope(|scope| {
            for client in 0..4 {
                let mut writer = recorder.writer();
                scope.spawn(move || {
                    for n in 0..5_000 {
                        let time = n * 4 + client;
                        let key = format!("{client}");
                        let record = Record {
                            client,
                            key: key.as_bytes(),
                            start: time,
                            end: time,
                            ..read(b"", WireValue::Nil)
                        };
                        writer.record(&record);
                    }
                });
            }
        });
        assert_eq!(recorder.finish().unwrap(), 20_000);
        let (history, _) = from_text(&buffer.text()).unwrap();
        assert_eq!((history.operations.len(), history.keys.len()), (20_000, 4));
        assert_eq!(check(&history, None, &mut Unlimited).unwrap().verdict, Verdict::Linearizable);
    }

    #[test]
    fn a_write_error_and_an_undropped_writer_are_reported() {
        struct Full(usize);
        impl Write for Full {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0 = self.0.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
                Ok(bytes.len())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let recorder = Recorder::new(Full(3), None).unwrap();
        let mut writer = recorder.writer();
        for _ in 0..10_000 {
            writer.record(&read(b"k", WireValue::Nil));
        }
        drop(writer);
        assert_eq!(recorder.finish().unwrap_err().kind(), io::ErrorKind::StorageFull);
        let recorder = Recorder::new(Full(9), None).unwrap();
        let writer = recorder.writer();
        assert!(recorder.finish().unwrap_err().to_string().contains("a HistoryWriter is still in use"));
        drop(writer);
    }
}
