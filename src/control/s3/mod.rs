//! The S3 client of the continuous backup. All calls block.
//!
//! - [`Bucket`] makes the requests, and retries after transient failures.
//! - `address` parses the bucket's address, and `credentials` finds the signing keys, both as the AWS tools
//!   do.
//! - `connection` sends the requests, through a proxy if the environment names one.

mod address;
mod bucket;
mod connection;
mod credentials;
#[cfg(test)]
mod tests;

pub(crate) use bucket::{Bucket, OBJECT_BYTES_MAX};

/// The environment's variables, without the empty ones.
type Variables = std::collections::HashMap<String, String>;

/// Why an attempt has failed.
#[derive(Debug)]
struct Error {
    cause: Cause,
    text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    /// The store says that it has no such object.
    Missing,
    /// The store refuses the request, possibly because the credentials have been replaced.
    Refused,
    /// The store is busy or did not answer.
    Transient,
    /// Another attempt would fail in the same way.
    Permanent,
}

impl Error {
    fn permanent(text: impl Into<String>) -> Error {
        Error { cause: Cause::Permanent, text: text.into() }
    }
}

/// Text that a server chose, as one line of limited length.
fn printable(text: &str) -> String {
    const CHARS_MAX: usize = 600;
    let words = text.split(|it: char| it.is_whitespace() || it.is_control()).filter(|word| !word.is_empty());
    words.flat_map(|word| [" ", word]).skip(1).flat_map(str::chars).take(CHARS_MAX).collect()
}
