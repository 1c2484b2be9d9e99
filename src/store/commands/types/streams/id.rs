//! [`Id`]: the id of a stream entry, and the ways to write one in a command.

use crate::commands::reply::Reply;
use crate::error::CommandError;
use std::fmt;

/// Milliseconds and a sequence number, compared in that order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Id(pub u128);

fn invalid() -> CommandError {
    CommandError::text("ERR Invalid stream ID specified as stream command argument")
}

impl Id {
    pub const MIN: Id = Id(0);
    pub const MAX: Id = Id(u128::MAX);

    pub fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(sequence))
    }
    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }
    pub fn sequence(self) -> u64 {
        self.0 as u64
    }
    pub fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    /// `ms-sequence`, or `ms` for sequence 0.
    pub fn parse(text: &[u8]) -> Result<Id, CommandError> {
        Id::parse_or(text, 0)
    }
    fn parse_or(text: &[u8], missing_sequence: u64) -> Result<Id, CommandError> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() < 128).ok_or_else(invalid)?;
        let number = |digits: &str| digits.parse::<u64>().map_err(|_| invalid());
        Ok(match text.split_once('-') {
            Some((ms, sequence)) => Id::new(number(ms)?, number(sequence)?),
            None => Id::new(number(text)?, missing_sequence),
        })
    }
    /// Also accepts `-` and `+`.
    pub fn parse_limit(text: &[u8], missing_sequence: u64) -> Result<Id, CommandError> {
        match text {
            b"-" => Ok(Id::MIN),
            b"+" => Ok(Id::MAX),
            _ => Id::parse_or(text, missing_sequence),
        }
    }
    /// Parses the first id of an interval. The prefix `(` makes the bound exclusive.
    pub fn parse_start(text: &[u8]) -> Result<Id, CommandError> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Id::parse_limit(text, 0) };
        Id::parse(excluded)?.next().ok_or(CommandError::text("ERR invalid start ID for the interval"))
    }
    /// The last id of an interval.
    pub fn parse_end(text: &[u8]) -> Result<Id, CommandError> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Id::parse_limit(text, u64::MAX) };
        let previous = Id::parse_or(excluded, u64::MAX)?.0.checked_sub(1);
        previous.map(Id).ok_or(CommandError::text("ERR invalid end ID for the interval"))
    }

    pub fn write(self, reply: &mut Reply<'_>) {
        if reply.is_wanted() {
            reply.bulk(self.to_string().as_bytes());
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}
