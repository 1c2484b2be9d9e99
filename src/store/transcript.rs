//! Parses transcripts for tests: commands such as `> SET key "a value"`, each with its expected reply on the
//! next line. The same files are run against this store and, where it is installed, against redis-server.
//!
//! `---` resets to an empty store, `resp3` and `resp2` choose the protocol, `@ 1500` sets the clock to that
//! many milliseconds after the start of the transcript, and `#` begins a comment. Replies are written as
//! `+OK`, `-ERR ...`, `:1`, `"bulk"`, `nil`, `nil-array`, `null`, `[array]`, `{map}`, `(set)` and `,1.5`.

/// A line of a transcript, other than a comment or a blank line.
pub enum Line<'a> {
    /// A command's arguments, and the expected reply.
    Call(Vec<Vec<u8>>, &'a str),
    /// Resets to an empty store.
    Reset,
    /// Selects RESP3 if true, and otherwise RESP2.
    Resp3(bool),
    /// Sets the clock, in milliseconds.
    Clock(u64),
}

/// Parses a transcript.
pub fn parse(text: &str) -> Vec<Line<'_>> {
    let mut lines = text.lines();
    let mut parsed = Vec::new();
    while let Some(line) = lines.next() {
        parsed.push(match line {
            "---" => Line::Reset,
            "resp3" => Line::Resp3(true),
            "resp2" => Line::Resp3(false),
            _ => match line.split_once(' ') {
                Some((">", call)) => Line::Call(argv(call), lines.next().expect("a reply follows")),
                Some(("@", clock)) => Line::Clock(clock.parse().expect("milliseconds")),
                _ => {
                    assert!(line.is_empty() || line.starts_with('#'), "what is {line:?}?");
                    continue;
                }
            },
        });
    }
    parsed
}

/// Splits at spaces; quoted words may hold `\"`, `\\` and `\x00`.
pub fn argv(line: &str) -> Vec<Vec<u8>> {
    let mut bytes = line.bytes().peekable();
    let mut argv = Vec::new();
    loop {
        while bytes.next_if_eq(&b' ').is_some() {}
        if bytes.peek().is_none() {
            return argv;
        }
        let quoted = bytes.next_if_eq(&b'"').is_some();
        let mut arg = Vec::new();
        while let Some(byte) = bytes.next_if(|b| *b != if quoted { b'"' } else { b' ' }) {
            arg.push(match byte {
                b'\\' if bytes.next_if_eq(&b'x').is_some() => {
                    let digits = [bytes.next(), bytes.next()].map(|d| d.expect("two digits") as char);
                    u8::from_str_radix(&String::from_iter(digits), 16).expect("hexadecimal")
                }
                b'\\' => bytes.next().expect("something is escaped"),
                byte => byte,
            });
        }
        if quoted {
            assert_eq!(bytes.next(), Some(b'"'));
        }
        argv.push(arg);
    }
}

/// Returns the first reply as text, and the bytes after it. `None` if the reply is incomplete.
pub fn render(bytes: &[u8]) -> Option<(String, &[u8])> {
    let end = bytes.windows(2).position(|w| w == b"\r\n")?;
    let (line, mut rest) = (&bytes[..end], &bytes[end + 2..]);
    let text = std::str::from_utf8(line).expect("lines are text");
    let number = || text[1..].parse::<i64>().expect("a number");
    let text = match line[0] {
        b'+' | b'-' | b':' | b',' => text.to_string(),
        b'_' => "null".to_string(),
        b'$' if number() < 0 => "nil".to_string(),
        b'*' if number() < 0 => "nil-array".to_string(),
        b'$' => {
            let len = number() as usize;
            let value = rest.get(..len)?;
            rest = rest.get(len + 2..)?;
            quote(value)
        }
        kind @ (b'*' | b'%' | b'~') => {
            let count = number() * if kind == b'%' { 2 } else { 1 };
            let mut parts = Vec::new();
            for _ in 0..count {
                let (part, after) = render(rest)?;
                parts.push(part);
                rest = after;
            }
            let inside = parts.join(" ");
            match kind {
                b'%' => format!("{{{inside}}}"),
                b'~' => format!("({inside})"),
                _ => format!("[{inside}]"),
            }
        }
        other => panic!("no reply begins with {other}"),
    };
    Some((text, rest))
}

fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for byte in bytes {
        match byte {
            b'"' | b'\\' => text.extend(['\\', *byte as char]),
            32..127 => text.push(*byte as char),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text + "\""
}
