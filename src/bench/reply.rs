//! A minimal RESP reply parser that finds where each reply ends and whether it is an error. Input may be
//! split anywhere. Bulk data is skipped unless a history is recorded.

use quorate_resp::read::{Item, Kind, split_line};
use std::collections::BTreeMap;

/// The maximum line length. No measured server sends a longer one.
const LINE_MAX: usize = 64 * 1024;
/// The maximum number of distinct error texts that are kept.
const TEXTS_MAX: usize = 8;

/// The replies that some input completed.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Replies {
    /// The number of successful replies.
    pub ok: usize,
    /// The errors, in their order.
    pub failures: Vec<Failure>,
}

/// An error among [`Replies`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The number of replies before it.
    pub position: usize,
    /// Whether the command's outcome is unknown. Otherwise it had no effect.
    pub is_unknown: bool,
}

impl Replies {
    /// Returns the number of replies of all kinds.
    pub fn total(&self) -> usize {
        self.ok + self.failures.len()
    }

    /// Adds an error.
    pub fn fail(&mut self, is_unknown: bool) {
        self.failures.push(Failure { position: self.total(), is_unknown });
    }
}

/// One reply, as kept for a history.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Answer {
    /// A success without a value, or an aggregate reply, whose contents are not checked.
    #[default]
    Done,
    /// A null reply: the key has no value.
    Nil,
    /// The value that was read.
    Value(Vec<u8>),
    /// An error that means that the command had no effect.
    Refused,
    /// An error that means that the outcome is unknown.
    Unknown,
}

/// The bytes are not RESP.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the reply is not RESP (first byte {first:#04x}); check that this is a client port")]
pub struct NotResp {
    /// The first byte of the offending line.
    pub first: u8,
}

/// Counts the replies of one connection.
#[derive(Default)]
pub struct ReplyReader {
    /// The remaining bytes of a bulk string, including its line ending.
    skip: usize,
    /// The remaining elements of the current reply. Zero between replies.
    elements: usize,
    /// An incomplete line.
    partial: Vec<u8>,
    /// The complete replies in order, if replies are kept.
    kept: Option<Vec<Answer>>,
    /// The current reply, if replies are kept.
    current: Answer,
    /// Bulk and nil replies since [`ReplyReader::take_hits_and_misses`]. In a load, only `GET` has them.
    hits: u64,
    misses: u64,
}

/// The texts of errors, and how often each came.
pub type Errors = BTreeMap<String, u64>;

impl ReplyReader {
    /// A reader that keeps answers.
    pub fn keeping() -> ReplyReader {
        ReplyReader { kept: Some(Vec::new()), ..ReplyReader::default() }
    }

    /// Takes the replies completed since the last call. Only a reader that keeps answers returns any.
    pub fn answers(&mut self) -> Vec<Answer> {
        self.kept.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Reads that found a value, and reads that did not, since the last call.
    pub(super) fn take_hits_and_misses(&mut self) -> (u64, u64) {
        (std::mem::take(&mut self.hits), std::mem::take(&mut self.misses))
    }

    /// Parses received bytes, and returns the replies that they complete.
    pub fn take(&mut self, mut bytes: &[u8], errors: &mut Errors) -> Result<Replies, NotResp> {
        let mut replies = Replies::default();
        while !bytes.is_empty() {
            if 0 < self.skip {
                let step = self.skip.min(bytes.len());
                self.skip -= step;
                if let Answer::Value(value) = &mut self.current {
                    // Leave out the line ending.
                    let last = step.saturating_sub(2usize.saturating_sub(self.skip));
                    value.extend_from_slice(&bytes[..last]);
                }
                bytes = &bytes[step..];
                if self.skip == 0 {
                    self.end_element(&mut replies);
                }
                continue;
            }
            // Fast path for the most common reply.
            if self.partial.is_empty() && self.elements == 0 && bytes.starts_with(b"+OK\r\n") {
                replies.ok += 1;
                if let Some(kept) = &mut self.kept {
                    kept.push(Answer::Done);
                }
                bytes = &bytes[5..];
                continue;
            }
            let Some((line, rest)) = split_line(bytes) else {
                self.partial.extend_from_slice(bytes);
                let first = self.partial[0];
                return if self.partial.len() <= LINE_MAX { Ok(replies) } else { Err(NotResp { first }) };
            };
            bytes = rest;
            if self.partial.is_empty() {
                self.line(line, &mut replies, errors)?;
            } else {
                let mut whole = std::mem::take(&mut self.partial);
                whole.extend_from_slice(line);
                self.line(&whole, &mut replies, errors)?;
                whole.clear();
                self.partial = whole;
            }
        }
        Ok(replies)
    }

    /// Parses one line, including its ending.
    fn line(&mut self, line: &[u8], replies: &mut Replies, errors: &mut Errors) -> Result<(), NotResp> {
        let bad = NotResp { first: line[0] };
        let (item, length) = Item::header(line).ok_or(bad)?;
        let whole = self.elements == 0;
        self.elements = self.elements.max(1).checked_add(item.children).ok_or(bad)?;
        match (item.kind, length) {
            (_, Some(length)) => {
                self.skip = length + 2;
                self.hits += u64::from(whole);
                if whole && self.kept.is_some() {
                    self.current = Answer::Value(Vec::new());
                }
            }
            (Kind::NullBulk, _) if item.bytes != b"-1" => return Err(bad),
            (Kind::Null | Kind::NullBulk, _) => self.nil(whole, replies),
            // An error inside an array is an element; only whole replies are commands that failed.
            (Kind::Error, _) if whole => {
                self.error(String::from_utf8_lossy(item.bytes).trim_end(), replies, errors)
            }
            _ => self.end_element(replies),
        }
        Ok(())
    }

    fn error(&mut self, text: &str, replies: &mut Replies, errors: &mut Errors) {
        if let Some(count) = errors.get_mut(text) {
            *count += 1;
        } else if errors.len() < TEXTS_MAX {
            errors.insert(text.to_string(), 1);
        }
        self.elements = 0;
        let unknown = text.starts_with("INDETERMINATE");
        replies.fail(unknown);
        if let Some(kept) = &mut self.kept {
            kept.push(if unknown { Answer::Unknown } else { Answer::Refused });
        }
    }

    /// Handles a null. `whole` says that it is the entire reply, not an element of an array.
    fn nil(&mut self, whole: bool, replies: &mut Replies) {
        self.misses += u64::from(whole);
        if whole && self.kept.is_some() {
            self.current = Answer::Nil;
        }
        self.end_element(replies);
    }

    fn end_element(&mut self, replies: &mut Replies) {
        self.elements -= 1;
        if self.elements == 0 {
            replies.ok += 1;
            if let Some(kept) = &mut self.kept {
                kept.push(std::mem::take(&mut self.current));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &[u8] = b"+OK\r\n$5\r\nhello\r\n$-1\r\n:12\r\n*2\r\n$1\r\na\r\n*2\r\n:1\r\n-inner\r\n*0\r\n-ERR no\r\n-INDETERMINATE gone\r\n\
        %1\r\n+k\r\n$2\r\n\r\n\r\n_\r\n$0\r\n\r\n+OK\r\n";

    #[test]
    fn replies_are_counted_however_they_are_cut() {
        for size in 1..STREAM.len() {
            let (mut reader, mut errors) = (ReplyReader::default(), Errors::new());
            let (mut total, mut failures) = (0, Vec::new());
            for piece in STREAM.chunks(size) {
                let replies = reader.take(piece, &mut errors).unwrap();
                failures.extend(replies.failures.iter().map(|it| (total + it.position, it.is_unknown)));
                total += replies.total();
            }
            assert_eq!((total, failures), (12, vec![(6, false), (7, true)]), "in pieces of {size}");
            assert_eq!(
                errors.into_iter().collect::<Vec<_>>(),
                [("ERR no".into(), 1), ("INDETERMINATE gone".into(), 1)]
            );
        }
    }

    #[test]
    fn answers_are_kept_in_their_order_however_they_are_cut() {
        let value = |text: &str| Answer::Value(text.as_bytes().to_vec());
        let (done, nil) = (Answer::Done, Answer::Nil);
        let whole = [done.clone(), value("hello"), nil.clone(), done.clone(), done.clone(), done.clone()];
        let ends = [Answer::Refused, Answer::Unknown, done.clone(), nil, value(""), done];
        for size in 1..STREAM.len() {
            let (mut reader, mut kept) = (ReplyReader::keeping(), Vec::new());
            for piece in STREAM.chunks(size) {
                reader.take(piece, &mut Errors::new()).unwrap();
                kept.extend(reader.answers());
            }
            assert_eq!(kept, [&whole[..], &ends[..]].concat(), "in pieces of {size}");
        }
    }

    #[test]
    fn what_is_not_resp_is_refused() {
        let refuse = |bytes: &[u8]| ReplyReader::default().take(bytes, &mut Errors::new()).unwrap_err().first;
        assert_eq!(refuse(b"HTTP/1.1 200 OK\r\n"), b'H');
        assert_eq!(refuse(b"$x\r\n"), b'$');
        assert_eq!(refuse(b"$-7\r\n"), b'$');
        assert_eq!(refuse(&[b'+'; LINE_MAX + 1]), b'+');
    }
}
