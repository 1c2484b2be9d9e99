//! The names and the bytes of a continuous backup's objects. Times are milliseconds since the Unix epoch. A
//! checkpoint is either full or a *delta* on the one before it. A full checkpoint, the *root*, and its deltas
//! are a *chain*.
//!
//! ```text
//! nodes/POSITION                                         a `Description`
//! log/TIME-NODE                                          the entries that the header's rows list, each row's as one LZ4 block
//! checkpoints/GROUP-TIME-NODE-ROOT-SLOT-STAMP-PARTS      empty; it is written after its parts
//! parts/GROUP-TIME-NODE-NUMBER                           a part of a compressed snapshot file (`snapshot_files::format`)
//! dropped/GROUP-TIME                                     empty
//!
//! object   "QUOSHIP1" · length u32 · `Header` as JSON in an LZ4 block · checksum 32 · payload · checksum 32
//! ```
//!
//! The first checksum is the BLAKE3 hash of the name and all bytes before it, and the second that of the
//! first and the payload. Only the payload is encrypted, with the `age` format, so retention and most checks
//! need no key. A header's certificate is encrypted too, because it has the catalog and digests of the payload.

use super::super::deployment::Deployment;
use super::certificates::Certificate;
use super::{Destination, Failure, Kind, damaged, failure};
use age::secrecy::ExposeSecret;
use age::{pq, x25519};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::base::Digest;
use quorate_runtime::config::{Genesis, text_file};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;

const MAGIC: &[u8; 8] = b"QUOSHIP1";
/// Most headers end within this many bytes.
const FIRST_READ_BYTES: u64 = 4096;
const HEADER_BYTES_MAX: usize = 16 << 20;
pub(crate) const MARKER_MISSING: &str = "the backup's object quorate-backup.json is missing";
pub(crate) const NODES: &str = "nodes";
pub(crate) const LOG: &str = "log";
pub(crate) const CHECKPOINTS: &str = "checkpoints";
pub(crate) const PARTS: &str = "parts";
pub(crate) const DROPPED: &str = "dropped";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Header {
    pub is_encrypted: bool,
    /// One for each group that the node ships.
    pub rows: Vec<Row>,
    /// Whether it is encrypted, and a `Certificate` as JSON in an LZ4 block, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<(bool, String)>,
}

/// What a header is made from.
#[derive(Default)]
pub(crate) struct Contents {
    pub rows: Vec<Row>,
    pub certificate: Option<Certificate>,
}

/// Describes the entries of one group in one log object: the slots `first` to `last`. If there are none,
/// `first` is `last + 1`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    pub group: u32,
    pub first: u64,
    pub last: u64,
    /// The group's log is complete up to this time: every entry after `last` has a later timestamp.
    pub through_ms: u64,
    /// The compressed length of the row's block. `bytes` is the length of its entries.
    pub stored_bytes: u32,
    pub bytes: u32,
    /// The group was dropped at `through_ms`.
    pub is_dropped: bool,
    /// The group is eventually consistent, so only its checkpoints are shipped.
    pub is_eventual: bool,
    /// When the newest checkpoint of an eventual group was taken, so that its loss can be seen. `None` while
    /// a restore is filling the group, whose checkpoints then lack keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint_ms: Option<u64>,
    /// The digest of the entries, if enough members have signed the row.
    #[serde(skip)]
    pub certified: Option<Digest>,
}

impl Row {
    pub(crate) fn is_valid(&self) -> bool {
        self.last.max(self.through_ms) < 1 << 62 && self.first <= self.last + 1
    }
}

/// A complete checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Checkpoint {
    pub group: u32,
    /// The checkpoint has every write that was acknowledged by this time.
    pub taken_ms: u64,
    pub node: u8,
    /// When the full checkpoint that begins its chain was taken.
    pub root_ms: u64,
    pub slot: u64,
    /// The time of its last entry.
    pub timestamp_ms: u64,
    pub parts: u64,
}

/// The numbers in a name. `None` for a name of another form, such as that of a temporary file.
pub(crate) fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers = name.split('-').map(|part| part.parse().ok().filter(|number| *number < 1 << 62));
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}

impl Checkpoint {
    pub fn list(destination: &Destination) -> Result<Vec<Checkpoint>, Failure> {
        let parse = |name: &String| {
            let [group, taken_ms, node, root_ms, slot, timestamp_ms, parts] = numbers(name)?;
            let (group, node) = (group.try_into().ok()?, node.try_into().ok()?);
            Some(Checkpoint { group, taken_ms, node, root_ms, slot, timestamp_ms, parts })
        };
        let all =
            std::collections::BTreeSet::from_iter(destination.list(CHECKPOINTS)?.iter().filter_map(parse));
        Ok(all.into_iter().collect())
    }
    pub fn name(&self) -> String {
        let Checkpoint { group, taken_ms, node, root_ms, slot, timestamp_ms, parts } = self;
        format!("{CHECKPOINTS}/{group}-{taken_ms}-{node}-{root_ms}-{slot}-{timestamp_ms}-{parts}")
    }
    pub fn part(&self, number: u64) -> String {
        format!("{PARTS}/{}-{}-{}-{number}", self.group, self.taken_ms, self.node)
    }
    /// Whether this checkpoint is `other`, or may be a delta on it.
    pub fn needs(&self, other: &Checkpoint) -> bool {
        (self.group, self.node, self.root_ms) == (other.group, other.node, other.root_ms)
            && other.taken_ms <= self.taken_ms
    }
}

/// Whether an object is missing or damaged. Any other failure says nothing about the object.
pub(crate) fn is_unusable(why: &Failure) -> bool {
    matches!(why.kind, Kind::Missing | Kind::CheckFailed)
}

/// The id of the cluster. `None` if the backup lacks the object that names it.
pub(crate) fn cluster(destination: &Destination) -> Result<Option<String>, Failure> {
    match destination.cluster()? {
        None if destination.list(CHECKPOINTS)?.is_empty() => destination.require_cluster().map(Some),
        cluster => Ok(cluster),
    }
}

/// The objects of the log with their times, oldest first.
pub(crate) fn list_log(destination: &Destination) -> Result<Vec<(u64, String)>, Failure> {
    let parse = |name: &String| numbers(name).map(|[time, _]| (time, format!("{LOG}/{name}")));
    Ok(destination.list(LOG)?.iter().filter_map(parse).collect())
}

/// When each group was found to be dropped.
pub(crate) fn list_dropped(destination: &Destination) -> Result<BTreeMap<u32, u64>, Failure> {
    let parse = |name: &String| numbers(name).and_then(|[group, time]| Some((group.try_into().ok()?, time)));
    Ok(destination.list(DROPPED)?.iter().filter_map(parse).collect())
}

/// What a restore needs to know of a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub written_ms: u64,
    pub genesis: Genesis,
    pub deployment: Deployment,
    /// The certificates of the epochs of a Byzantine-tolerant group 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub epochs: Vec<String>,
}

/// The public keys that objects are encrypted to. Without any, they are plain.
pub(crate) struct Recipients(Vec<Box<dyn age::Recipient + Send + Sync>>);

impl Recipients {
    #[expect(deprecated, reason = "the keys that `age-keygen` makes by default are X25519")]
    pub fn parse(keys: &[String]) -> Result<Recipients, Failure> {
        // The error does not repeat the text, because it may be the private key.
        let invalid = "a key to encrypt to is neither an X25519 public key (age1...) nor a post-quantum one (age1pq1...); \
                       pass all of the key that `quorate keygen --backup FILE` or `age-keygen` printed";
        let mut all = Recipients(Vec::new());
        for key in keys.iter().map(|key| key.trim()) {
            all.0.push(match (key.parse::<x25519::Recipient>(), key.parse::<pq::Recipient>()) {
                (Ok(key), _) => Box::new(key),
                (_, Ok(key)) => Box::new(key),
                _ => return Err(failure(Kind::Usage, invalid)),
            });
        }
        let mixed =
            "an X25519 key would void the protection of a post-quantum key; encrypt to keys of only one kind";
        if 1 < all.0.len() && all.encryptor().is_err() { Err(failure(Kind::Usage, mixed)) } else { Ok(all) }
    }

    fn encryptor(&self) -> Result<age::Encryptor, age::EncryptError> {
        age::Encryptor::with_recipients(self.0.iter().map(|it| &**it as _))
    }

    /// Appends `bytes`, encrypted if there are keys.
    fn append(&self, bytes: &[u8], out: &mut Vec<u8>) {
        if self.0.is_empty() || bytes.is_empty() {
            return out.extend_from_slice(bytes);
        }
        let writer = self.encryptor().expect("there are keys of one kind").wrap_output(out);
        writer
            .and_then(|mut it| it.write_all(bytes).and_then(|()| it.finish()))
            .expect("it writes to memory");
    }

    /// Replaces the content of `out` with the bytes of an object.
    pub fn seal(
        &self,
        name: &str,
        Contents { rows, certificate }: Contents,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) {
        let certificate = certificate.map(|certificate| {
            let mut bytes = Vec::new();
            self.append(&compress_json(&certificate), &mut bytes);
            (!self.0.is_empty(), BASE64_STANDARD.encode(bytes))
        });
        let block = compress_json(&Header {
            is_encrypted: !self.0.is_empty() && !payload.is_empty(),
            rows,
            certificate,
        });
        out.clear();
        out.extend([&MAGIC[..], &(block.len() as u32).to_le_bytes(), &block].concat());
        let start = out.len();
        out.extend(checksum(name.as_bytes(), out));
        self.append(payload, out);
        out.extend(checksum(&[], &out[start..]));
    }
}

fn compress_json(value: &impl Serialize) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(&serde_json::to_vec(value).expect("plain data"))
}

fn decompress_json<T: serde::de::DeserializeOwned>(block: &[u8]) -> serde_json::Result<T> {
    let text = block.split_first_chunk().and_then(|(length, rest)| {
        lz4_flex::block::decompress(rest, (u32::from_le_bytes(*length) as usize).min(HEADER_BYTES_MAX)).ok()
    });
    serde_json::from_slice(&text.unwrap_or_default())
}

fn checksum(name: &[u8], bytes: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(name).update(bytes).finalize().into()
}

/// The length of the magic, the header and its checksum.
fn preamble_bytes(name: &str, bytes: &[u8]) -> Result<usize, Failure> {
    let length =
        bytes.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk).map(|it| u32::from_le_bytes(*it) as usize);
    let length = length.filter(|length| *length <= HEADER_BYTES_MAX);
    length
        .map(|length| MAGIC.len() + 4 + length + 32)
        .ok_or_else(|| damaged(name, "its beginning is invalid"))
}

fn parse_header(name: &str, bytes: &[u8]) -> Result<Header, Failure> {
    let preamble = bytes.get(..preamble_bytes(name, bytes)?).and_then(<[u8]>::split_last_chunk);
    let intact = preamble.filter(|(preamble, stated)| checksum(name.as_bytes(), preamble) == **stated);
    let block = &intact.ok_or_else(|| damaged(name, "its header fails its checksum"))?.0[MAGIC.len() + 4..];
    let header: Header = decompress_json(block).map_err(|why| damaged(name, why))?;
    header.rows.iter().all(Row::is_valid).then_some(header).ok_or_else(|| damaged(name, "a row is invalid"))
}

/// Reads only an object's header.
pub(crate) fn read_header(destination: &Destination, name: &str) -> Result<Header, Failure> {
    let bytes = destination.get(name, Some(FIRST_READ_BYTES))?;
    match preamble_bytes(name, &bytes)? {
        needed if needed <= bytes.len() => parse_header(name, &bytes),
        needed => parse_header(name, &destination.get(name, Some(needed as u64))?),
    }
}

/// The private keys that the operator has named.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

/// The text of a new private key's file, as `age-keygen` writes it, and the public key.
#[expect(deprecated, reason = "every release and every tool of age can use an X25519 key")]
pub fn new_identity(is_post_quantum: bool) -> (zeroize::Zeroizing<String>, String) {
    let (private, public) = if is_post_quantum {
        let identity = pq::Identity::generate();
        (identity.to_string(), identity.to_public().to_string())
    } else {
        let identity = x25519::Identity::generate();
        (identity.to_string(), identity.to_public().to_string())
    };
    (format!("# public key: {public}\n{}\n", private.expose_secret()).into(), public)
}

impl Identities {
    /// Reads files with one key on each line.
    pub fn read(paths: &[impl AsRef<Path>]) -> Result<Identities, Failure> {
        let mut all = Identities::default();
        for path in paths.iter().map(AsRef::as_ref) {
            let unusable = |kind, why: &str| failure(kind, format!("{}: {why}", path.display()));
            let text = text_file::read(path, text_file::CONFIG_BYTES_MAX);
            let (text, before) = (text.map_err(|error| unusable(Kind::Io, &error.to_string()))?, all.0.len());
            for line in text.split(['\r', '\n']).map(str::trim) {
                all.0.extend(line.parse::<x25519::Identity>().ok().map(|key| Box::new(key) as _));
                all.0.extend(line.parse::<pq::Identity>().ok().map(|key| Box::new(key) as _));
            }
            if all.0.len() == before {
                let why = match text.lines().position(|line| line.contains("AGE-SECRET-KEY-")) {
                    Some(at) => &format!(
                        "the key in line {} is incomplete or altered; copy it again, alone on its line",
                        at + 1
                    ),
                    None => {
                        "it has no line that begins with AGE-SECRET-KEY-; name a private key's file that has no passphrase and needs no plugin"
                    }
                };
                return Err(unusable(Kind::Usage, why));
            }
        }
        Ok(all)
    }

    /// Reads and verifies an object. Returns its header, its payload and its stored length. The payload is
    /// `None` if it is encrypted, and there is no key at all.
    pub fn check(
        &self,
        destination: &Destination,
        name: &str,
    ) -> Result<(Header, Option<Vec<u8>>, usize), Failure> {
        let bytes = destination.get(name, None)?;
        let (header, start) = (parse_header(name, &bytes)?, preamble_bytes(name, &bytes)?);
        let intact =
            bytes[start - 32..].split_last_chunk().filter(|(rest, stated)| checksum(&[], rest) == **stated);
        let payload = intact
            .and_then(|(rest, _)| rest.get(32..))
            .ok_or_else(|| damaged(name, "it fails its checksum"))?;
        let plain = match header.is_encrypted {
            true if self.0.is_empty() => None,
            true => Some(self.decrypt(name, payload)?),
            false => Some(payload.to_vec()),
        };
        Ok((header, plain, bytes.len()))
    }

    /// Like `check`, but fails if the payload cannot be decrypted.
    pub(crate) fn open(&self, destination: &Destination, name: &str) -> Result<(Header, Vec<u8>), Failure> {
        let (header, payload, _) = self.check(destination, name)?;
        Ok((
            header,
            payload.ok_or_else(|| {
                failure(Kind::Usage, "the backup is encrypted; pass its private key with --identity FILE")
            })?,
        ))
    }

    /// `None` if the header has no certificate that these keys can read.
    pub(crate) fn certificate(&self, header: &Header) -> Option<Certificate> {
        let (is_encrypted, text) = header.certificate.as_ref()?;
        let bytes = BASE64_STANDARD.decode(text).ok()?;
        decompress_json(&if *is_encrypted { self.decrypt("", &bytes).ok()? } else { bytes }).ok()
    }

    fn decrypt(&self, name: &str, payload: &[u8]) -> Result<Vec<u8>, Failure> {
        let opened = age::Decryptor::new_buffered(payload)
            .and_then(|it| it.decrypt(self.0.iter().map(|it| &**it as _)));
        let mut reader = opened.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => failure(
                Kind::Usage,
                format!("{name} is encrypted to another key; pass that with --identity FILE"),
            ),
            _ => damaged(name, "it cannot be decrypted"),
        })?;
        let mut plain = Vec::with_capacity(payload.len());
        reader.read_to_end(&mut plain).map(|_| plain).map_err(|why| damaged(name, why))
    }
}

/// Splits the payload of an object of the log into the blocks of its rows.
pub(crate) fn blocks<'a>(
    name: &str,
    rows: &'a [Row],
    mut payload: &'a [u8],
) -> Result<Vec<(Row, &'a [u8])>, Failure> {
    let mut next = |row: &Row| Some((*row, payload.split_off(..row.stored_bytes as usize)?));
    rows.iter()
        .filter(|row| row.first <= row.last)
        .map(|row| next(row).ok_or_else(|| damaged(name, "it is too short")))
        .collect()
}

/// The entries of a row.
pub(crate) fn entries(
    name: &str,
    row: &Row,
    block: &[u8],
) -> Result<Vec<quorate_core::wire::Entry>, Failure> {
    let bytes_max = (row.bytes as usize).min(block.len().saturating_mul(255));
    let bytes = lz4_flex::block::decompress(block, bytes_max).map_err(|why| damaged(name, why))?;
    if row.certified.is_some_and(|digest| digest != Digest::of(&bytes)) {
        return Err(damaged(
            name,
            format!("its entries of group {} are not those that the members have signed", row.group),
        ));
    }
    let mut bytes = bytes.into();
    let entries =
        Vec::from_iter(std::iter::from_fn(|| quorate_replica::groups::unshipped::decode(&mut bytes)));
    let follow = |next: u64, entry: &quorate_core::wire::Entry| {
        let skips = next < entry.slot.0 && quorate_replica::groups::unshipped::Switch::of(entry).is_some();
        (entry.slot.0 == next || skips).then(|| entry.slot.0.saturating_add(1))
    };
    (entries.iter().try_fold(row.first, follow) == Some(row.last + 1))
        .then_some(entries)
        .ok_or_else(|| damaged(name, format!("it lacks entries of group {}", row.group)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn both_kinds_of_key_open_an_object_however_their_file_was_saved() {
        let scratch = Scratch::new("backup-keys");
        let (file, root) = (scratch.path().join("key"), scratch.path().join("b"));
        let destination = Destination::parse(root.to_str().unwrap(), None).unwrap();
        destination.claim("cluster", true).unwrap();
        let pairs = [false, true].map(new_identity);
        for (private, public) in &pairs {
            let mut sealed = Vec::new();
            Recipients::parse(std::slice::from_ref(public)).unwrap().seal(
                "log/1",
                Contents::default(),
                b"text",
                &mut sealed,
            );
            destination.put("log/1", &sealed).unwrap();
            let open = |bytes: &[u8]| {
                std::fs::write(&file, bytes).unwrap();
                let opened = Identities::read(&[&file]).and_then(|it| it.open(&destination, "log/1"));
                opened.map(|(_, payload)| payload).map_err(|why| why.message)
            };
            let windows = format!("\u{feff}{}", private.replace('\n', "\r\n"));
            let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
            for bytes in [private.as_bytes(), windows.as_bytes(), &utf16] {
                assert_eq!(open(bytes).unwrap(), b"text");
            }
            assert!(
                open(&private.as_bytes()[..private.len() - 2]).unwrap_err().contains("incomplete or altered")
            );
        }
        let mixed = Recipients::parse(&pairs.map(|(_, public)| public));
        assert!(mixed.is_err_and(|why| why.message.contains("only one kind")));
    }
}
