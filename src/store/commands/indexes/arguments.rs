//! [`Arguments`] reads the options of a search command. This file also has the errors and the number formats
//! that all search commands share.

use crate::error::CommandError;
use quorate_resp::batch::Args;
use std::fmt::Display;

pub(crate) type Parsed<T> = Result<T, CommandError>;

/// An error reply with the code `ERR`.
pub(crate) fn error(text: impl Display) -> CommandError {
    CommandError::text(format!("ERR {text}"))
}

/// Like `error`, for a refusal by a limit that Redis does not have.
pub(crate) fn limit(text: impl Display) -> CommandError {
    CommandError::limit(format!("ERR {text}"))
}

/// A client's bytes, shortened and quoted for an error.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    format!("'{}'", bytes[..bytes.len().min(64)].escape_ascii())
}

/// The error for an option that this server does not support, whether Redis has it or not.
pub(crate) fn unsupported(what: &str, word: &[u8], supported: &str) -> CommandError {
    error(format_args!("{what} {} is not supported; use {supported}", quoted(word)))
}

/// A number, which may be infinite. Zero has no sign.
pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number + 0.0)
}

/// Parses an integer from `min` to `max`. `max` counts as a limit that Redis does not have.
pub(super) fn parse_count(what: &str, text: &[u8], min: usize, max: usize) -> Parsed<usize> {
    let count = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    count.filter(|count| (min..=max).contains(count)).ok_or_else(|| {
        let refusal = format!("{what} must be an integer from {min} to {max}, not {}", quoted(text));
        if Some(max) < count { limit(refusal) } else { error(refusal) }
    })
}

/// A finite number that is not negative.
pub(super) fn parse_factor(what: &str, text: &[u8]) -> Parsed<f64> {
    parse_number(text)
        .filter(|number| (0.0..=1e9).contains(number))
        .ok_or_else(|| error(format_args!("{what} must be a number from 0 to 1e9, not {}", quoted(text))))
}

/// Formats integers in full, and other numbers with 12 significant digits.
pub(super) fn number_text(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    }
    let rounded = if number.fract() == 0.0 { None } else { format!("{number:.11e}").parse().ok() };
    (rounded.unwrap_or(number) + 0.0).to_string()
}

/// As [`number_text`], but with the exponent that C's `%.12g` gives to very large and very small numbers.
pub(super) fn short_number_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let text = format!("{number:.11e}");
    match text.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..12).contains(&exponent) => {
            format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
        }
        _ => number_text(number),
    }
}

/// Looks a word up in a table of names, ignoring case.
pub(super) fn choose<T: Copy>(
    what: &str,
    word: &[u8],
    table: &[(&'static str, T)],
) -> Parsed<(&'static str, T)> {
    table.iter().copied().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).ok_or_else(|| {
        let names: Vec<&str> = table.iter().map(|(name, _)| *name).collect();
        unsupported(what, word, &names.join(", "))
    })
}

pub(crate) struct Arguments<'a>(pub Args<'a>);

impl<'a> Arguments<'a> {
    /// The next argument in capitals, and as it was sent.
    pub fn keyword(&mut self) -> Option<(Vec<u8>, &'a [u8])> {
        self.0.next().map(|word| (word[..word.len().min(32)].to_ascii_uppercase(), word))
    }
    /// Takes the next argument if it is this word.
    pub fn take(&mut self, word: &str) -> bool {
        let is_next = self.0.clone().next().is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        if is_next {
            self.0.next();
        }
        is_next
    }
    /// The argument of the option `what`.
    pub fn value(&mut self, what: &str) -> Parsed<&'a [u8]> {
        self.0.next().ok_or_else(|| error(format_args!("{what} lacks an argument")))
    }
    pub fn count(&mut self, what: &str, min: usize, max: usize) -> Parsed<usize> {
        parse_count(what, self.value(what)?, min, max)
    }
    /// Reads a count of at most `max`, and then that many arguments.
    pub fn list(&mut self, what: &str, max: usize) -> Parsed<Vec<&'a [u8]>> {
        let count = self.count(&format!("the count after {what}"), 0, max)?;
        (0..count).map(|_| self.value(what)).collect()
    }
}
