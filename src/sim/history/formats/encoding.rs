//! Decodes UTF-16, which Windows PowerShell writes when output is redirected to a file.

use std::io::{self, BufRead, BufReader, Read};

/// Returns `input` as UTF-8. UTF-16 is recognized by its byte order mark.
pub(super) fn utf8<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut mark = Vec::new();
    input.by_ref().take(2).read_to_end(&mut mark)?;
    let unit = match mark[..] {
        [0xff, 0xfe] => u16::from_le_bytes,
        [0xfe, 0xff] => u16::from_be_bytes,
        _ => return Ok(Box::new(io::Cursor::new(mark).chain(input))),
    };
    Ok(Box::new(BufReader::new(Utf16 { input, unit })))
}

struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
}

impl<R: BufRead> Utf16<R> {
    fn next_char(&mut self) -> io::Result<Option<char>> {
        let mut failure = None;
        let units = std::iter::from_fn(|| {
            let mut bytes = [0; 2];
            let read = match self.input.fill_buf() {
                Ok([]) => return None,
                _ => self.input.read_exact(&mut bytes),
            };
            read.map_err(|error| failure = Some(error)).ok().map(|()| (self.unit)(bytes))
        });
        let decoded = char::decode_utf16(units).next().transpose();
        failure
            .map_or_else(|| decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)), Err)
    }
}

impl<R: BufRead> Read for Utf16<R> {
    /// `buffer` is that of a `BufReader` or larger, so a character always fits.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled + 4 <= buffer.len() {
            let Some(char) = self.next_char()? else { break };
            filled += char.encode_utf8(&mut buffer[filled..]).len();
        }
        Ok(filled)
    }
}
