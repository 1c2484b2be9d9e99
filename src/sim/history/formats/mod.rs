//! History file formats. Each format has its own module, which parses lines or forms and passes the events to
//! a `Builder`.
//!
//! Files are UTF-8, with or without a byte order mark, or UTF-16 with one. Any line ending works. A line can have up to 16 MiB.
//!
//! In Jepsen's formats, a `:cas` that ends with `:fail` and has no `:error` is a result: the value was not the expected one. Any other
//! `:fail` had no effect. `:info` is an unknown outcome.

pub(crate) mod edn;
pub(crate) mod jepsen;
pub(crate) mod jsonl;

use super::event::{Builder, History, InvalidEvent};
use quorate_runtime::config::text_file;
use std::io::BufRead;

/// How a history is written down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Format {
    /// One JSON object per line: an operation, an invocation or a completion
    Jsonl,
    /// Jepsen's EDN maps: {:process 0, :type :invoke, :f :read, :value nil}
    Edn,
    /// EDN maps with :key, for a store with get, put and append
    Kv,
    /// Jepsen's log lines: INFO jepsen.util - 0 :invoke :read nil
    Jepsen,
}

impl Format {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Format::Jsonl => "jsonl",
            Format::Edn => "edn",
            Format::Kv => "kv",
            Format::Jepsen => "jepsen",
        }
    }

    /// Guesses a file's format from its beginning.
    pub(crate) fn guess(beginning: &str) -> Option<Format> {
        let mut lines =
            beginning.split(['\n', '\r']).map(trim).filter(|l| !l.is_empty() && !l.starts_with(';'));
        let first = lines.next()?;
        let inside = first.trim_start_matches(['{', '[', '(']).trim_start();
        let is_array = |text: &str| {
            text.trim_start_matches(|c| matches!(c, '[' | '{') || text_file::is_blank(c)).starts_with('"')
        };
        // Arrays and indented objects are JSON too; the JSON reader explains how to convert them.
        if first.starts_with(['{', '[']) && (inside.starts_with('"') || is_array(beginning)) {
            Some(Format::Jsonl)
        } else if first.starts_with(['{', '[', '(', '#']) {
            Some(if first.contains(":key ") { Format::Kv } else { Format::Edn })
        } else {
            let is_event = |line: &str| line.split_whitespace().any(|word| word == ":invoke");
            (is_event(first) || lines.any(is_event)).then_some(Format::Jepsen)
        }
    }
}

/// The maximum size of one line or one EDN form.
pub(crate) const LINE_BYTES_MAX: usize = 16 << 20;
/// Bytes from which a format is guessed.
const GUESS_BYTES: usize = 64 << 10;

fn trim(line: &str) -> &str {
    line.trim_matches(text_file::is_blank)
}

/// Why a file is not a valid history.
#[derive(thiserror::Error, Debug)]
pub enum FormatError {
    /// The file cannot be read.
    #[error("cannot read it ({0})")]
    Read(#[from] std::io::Error),
    /// The file matches no format.
    #[error(
        "the file does not begin like a history; decompress it if it is compressed, or give --format jsonl, edn, kv or jepsen"
    )]
    Unlike,
    /// An invalid line.
    #[error("line {line}: {problem}")]
    Line {
        /// The line number, from 1.
        line: u64,
        /// What is wrong with it.
        problem: String,
    },
    /// A line exceeds the size limit.
    #[error("line {line} is longer than {LINE_BYTES_MAX} bytes")]
    Long {
        /// The line number, from 1.
        line: u64,
    },
    /// The file has no operations. Most likely its producer failed to write them.
    #[error("the file contains no operations, so nothing was checked")]
    Empty,
}

impl FormatError {
    fn at(line: u64, problem: impl ToString) -> FormatError {
        FormatError::Line { line, problem: problem.to_string() }
    }
    fn misfit(line: u64) -> impl Fn(InvalidEvent) -> FormatError {
        move |misfit| FormatError::at(line, misfit)
    }
}

/// Reads a history. `progress` is called periodically with the number of bytes read.
pub fn read(
    input: impl BufRead,
    format: Option<Format>,
    progress: &mut dyn FnMut(u64),
) -> Result<(History, Format), FormatError> {
    let mut input = std::io::BufReader::new(text_file::decoder(input));
    let mut beginning = Vec::new();
    let mut total = 0;
    if format.is_none() {
        std::io::Read::read_to_end(&mut std::io::Read::take(&mut input, GUESS_BYTES as u64), &mut beginning)?;
    }
    let sample = String::from_utf8_lossy(&beginning);
    let unknown = if trim(&sample).is_empty() { FormatError::Empty } else { FormatError::Unlike };
    let format = format.or_else(|| Format::guess(&sample)).ok_or(unknown)?;
    let mut input = std::io::Read::chain(&beginning[..], input);
    let mut builder = Builder::default();
    let mut edn = edn::Reader::default();
    let (mut line, mut text) = (0, Vec::new());
    loop {
        text.clear();
        let limit = LINE_BYTES_MAX as u64 + 1;
        let bytes = std::io::Read::take(&mut input, limit).read_until(b'\n', &mut text)?;
        if bytes == 0 {
            break;
        }
        if bytes > LINE_BYTES_MAX {
            return Err(FormatError::Long { line: line + 1 });
        }
        total += bytes as u64;
        if line % 1024 == 0 {
            progress(total);
        }
        let not_utf8 =
            |_| FormatError::at(line + 1, "the text is not UTF-8; convert the file, for example with iconv");
        // A carriage return alone also ends a line.
        for text in std::str::from_utf8(&text).map_err(not_utf8)?.trim_end().split('\r').map(trim) {
            line += 1;
            match format {
                Format::Jsonl => jsonl::line(&mut builder, text, line)?,
                Format::Edn | Format::Kv => edn.line(&mut builder, text, line)?,
                Format::Jepsen => jepsen::line(&mut builder, text, line)?,
            }
        }
    }
    edn.finish()?;
    if format == Format::Kv {
        builder.suggest(super::models::Model::Text);
    }
    progress(total);
    let history = builder.finish();
    // Refused operations count: a history with only refusals is valid.
    let is_empty = history.operations.is_empty() && history.refused == 0;
    if is_empty { Err(FormatError::Empty) } else { Ok((history, format)) }
}

#[cfg(test)]
pub(super) fn from_text(text: &str) -> Result<(History, Format), FormatError> {
    read(text.as_bytes(), None, &mut |_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_guessed_by_their_first_line() {
        for (text, format) in [
            ("{\"client\":1}", Some(Format::Jsonl)),
            ("\n{ :process 0, :type :invoke}", Some(Format::Edn)),
            ("; recorded\n[{:process 0, :type :invoke}]", Some(Format::Edn)),
            ("#jepsen.history.Op{:process 0}", Some(Format::Edn)),
            ("{:process 0, :type :invoke, :f :get, :key \"0\", :value nil}", Some(Format::Kv)),
            ("INFO  jepsen.core - hello\nINFO  jepsen.util - 0\t:invoke\t:read\tnil", Some(Format::Jepsen)),
            ("file\tlinearizable", None),
            ("", None),
        ] {
            assert_eq!(Format::guess(text), format, "{text}");
        }
    }

    #[test]
    fn byte_order_marks_and_line_ends_do_not_change_a_history() {
        for text in [
            "{\"client\":0,\"op\":\"write\",\"args\":[\"é😀\"],\"start\":1,\"end\":2}\n{\"client\":0,\"op\":\"read\",\"start\":3}\n",
            "; recorded\n{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :ok, :f :write}\n",
            "{:process 0, :type :invoke, :f :put, :key \"k\", :value \"é\"}\n{:process 0, :type :ok, :f :put, :key \"k\"}\n",
            "0 :invoke :write 4\n0 :ok :write 4\n",
        ] {
            let (expected, format) = from_text(text).unwrap();
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16 =
                |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            let concatenated = text.replace('\n', "\n\u{feff}");
            let variants = [
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
                windows.clone().into_bytes(),
                concatenated.into_bytes(),
                text.replace('\n', "\r").into_bytes(),
            ];
            for (variant, given) in
                variants.iter().flat_map(|variant| [(variant, None), (variant, Some(format))])
            {
                let (history, found) = read(&variant[..], given, &mut |_| ()).unwrap();
                assert_eq!((&history.operations, found), (&expected.operations, format), "{text}");
            }
        }
    }

    #[test]
    fn json_that_is_not_one_object_per_line_is_refused_with_the_conversion() {
        for text in ["[{\"client\":1}]", "[\n  {\n    \"client\": 1\n  }\n]", "{\n  \"client\": 1\n}"] {
            let error = from_text(text).unwrap_err().to_string();
            assert!(error.contains("jq -c"), "{text}: {error}");
        }
    }

    #[test]
    fn a_file_without_operations_is_an_error() {
        assert!(matches!(from_text(""), Err(FormatError::Empty)));
        assert!(matches!(from_text("hello"), Err(FormatError::Unlike)));
        assert!(matches!(from_text("{\"format\":\"quorate history 1\"}"), Err(FormatError::Empty)));
        let long = format!("{{\"client\": \"{}\"}}", "x".repeat(LINE_BYTES_MAX));
        assert!(matches!(from_text(&long), Err(FormatError::Long { line: 1 })));
    }
}
