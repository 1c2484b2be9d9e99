//! Reads the small text files that people edit: configurations, keys, tokens and passwords.

use super::units::show_size;
use crate::fs::File;
use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use zeroize::Zeroizing;

/// The maximum size of a configuration file. One with 63 members and 64 clients has about 30 KiB.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// The maximum size of a key, token or password file.
pub const SECRET_BYTES_MAX: u64 = 64 << 10;

/// A byte order mark. Concatenated files have one at the start of each part.
const BOM: char = '\u{feff}';

/// The text of a file without its byte order mark. A file that is too large or is not text is [`ErrorKind::InvalidData`].
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Zeroizing<String>> {
    // A secret must fit without growing the buffer, which would leave a copy behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(SECRET_BYTES_MAX as usize + 1));
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    let text = match bytes.len() as u64 <= bytes_max {
        true => decode(&bytes),
        false => Err(format!("it is larger than the limit of {}", show_size(bytes_max))),
    };
    text.map(Zeroizing::new).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))
}

/// A byte order mark selects UTF-16, which Windows PowerShell writes.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    // UTF-32 begins with the mark of UTF-16.
    if is_malformed || encoding != UTF_8 && text.contains('\0') {
        let valid = text.split([char::REPLACEMENT_CHARACTER, '\0']).next().unwrap_or_default();
        return Err(format!("line {} is not {} text", 1 + valid.matches('\n').count(), encoding.name()));
    }
    Ok(text.into_owned())
}

/// Decodes a file of any size as it is read. Without a byte order mark, its bytes pass unchanged.
pub fn decoder(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Whether `c` separates words. That includes a byte order mark, which stays in text that a shell has read or concatenated.
pub fn is_blank(c: char) -> bool {
    c == BOM || c.is_whitespace()
}

/// Whether a file of this mode may hold a secret. Kubernetes mounts secrets with 0440, for a group that only the pod has.
pub fn is_private(mode: u32) -> bool {
    mode & 0o077 == 0 || mode & 0o777 == 0o440
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::scratch::Scratch;

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        let text = "\u{feff}s\u{e9}same\r\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), &text.as_bytes()[3..], &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok("s\u{e9}same\r\n"));
        }
        assert!(decode(&little[..5]).is_err());
        assert_eq!(decode(b"a\nb\xe9\n"), Err("line 2 is not UTF-8 text".into()));
    }

    #[test]
    fn a_file_is_read_up_to_the_limit_and_no_further() {
        let scratch = Scratch::new("text-file");
        let path = scratch.path().join("file");
        std::fs::write(&path, [b'x'; 1024]).unwrap();
        assert_eq!(read(&path, 1024).unwrap().len(), 1024);
        let error = read(&path, 1023).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert_eq!(error.to_string(), "it is larger than the limit of 1023B");
    }
}
