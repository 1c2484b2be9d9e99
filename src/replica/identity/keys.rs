//! A node's private keys: the original pair, and the next pair, which the node generates when an operator
//! rotates its keys. The next key is kept in a second file. Once it is in force, the original is obsolete,
//! and is replaced at the following rotation.
//!
//! A key file holds the key, or the PKCS#11 URI of a key in an HSM.
//!
//! With an HSM, the key for peer connections is derived from a signature by the token at each start, and is
//! never on disk. A post-quantum key file has one line: the classical key, `+ml-dsa-65:`, and the 32-byte
//! ML-DSA seed.

use crate::error::{RunError, machine};
use crate::sync::env;
use crossbeam::channel::{Receiver, Sender, bounded};
use quorate_core::base::NodeId;
use quorate_core::crypto::hybrid::split_secret;
use quorate_core::crypto::{PublicKey, SecretKey, SigningKey, VerifyingKey};
use quorate_core::wire::current_membership::SharedMembership;
use quorate_runtime::config::{Resolved, text_file};
use quorate_runtime::fs as durable;
use quorate_runtime::io::pkcs11::{self, OnFailure, Purpose, Uri};
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use zeroize::Zeroizing;

/// The keys that a node holds.
#[derive(Clone, Debug)]
pub struct Secrets {
    /// The key in the main key file: the original, or one that has replaced it.
    pub own: SecretKey,
    /// The key of a rotation, which is pending or already in force in the current epoch.
    pub next: Option<SecretKey>,
}

impl Secrets {
    /// Reads the key files.
    pub fn read(config: &Resolved) -> Result<Secrets, RunError> {
        let (own, next) = (&config.node.key_file, next_file(&config.node.key_file));
        let cure =
            "check node.key_file and the file's permissions, or restore the key that `quorate init` wrote";
        let failed = |path: &Path| {
            let what = format!("cannot use the key file {}", path.display());
            move |error: io::Error| {
                let is_token = error.get_ref().is_some_and(|inner| inner.is::<pkcs11::Error>());
                machine(what, if is_token { "check the HSM that the file names" } else { cure })(error)
            }
        };
        let next = match read(&next) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found.map_err(failed(&next))?),
        };
        Ok(Secrets { own: read(own).map_err(failed(own))?, next })
    }
}

impl From<SecretKey> for Secrets {
    fn from(own: SecretKey) -> Secrets {
        Secrets { own, next: None }
    }
}

/// The path of the next key, beside the main key file.
fn next_file(own: &Path) -> PathBuf {
    beside(own, ".next")
}

/// Where an operator puts a key that the next rotation is to use.
fn supplied_file(own: &Path) -> PathBuf {
    beside(own, ".new")
}

fn beside(own: &Path, suffix: &str) -> PathBuf {
    let mut name = own.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Reads a private key. A file that holds none is [`ErrorKind::InvalidData`].
pub fn read(path: &Path) -> io::Result<SecretKey> {
    parse(text_file::read(path, text_file::SECRET_BYTES_MAX)?.trim())
}

fn parse(text: &str) -> io::Result<SecretKey> {
    if !Uri::is_uri(text) {
        return SecretKey::parse(text).map_err(invalid);
    }
    let (uri, seed) = split_secret(text).map_err(invalid)?;
    let key = SecretKey::external(open(uri, Purpose::Node, OnFailure::Wait)?);
    Ok(seed.iter().fold(key, |key, seed| key.with_identity_seed(seed)))
}

/// Reads an operator's key. If the key is in an HSM that later stops signing, it calls `give_up` with the
/// error.
pub fn read_operator(path: &Path, give_up: fn(&str) -> !) -> io::Result<SigningKey> {
    let text = text_file::read(path, text_file::SECRET_BYTES_MAX)?;
    if !Uri::is_uri(text.trim()) {
        return SigningKey::parse(text.trim()).map_err(invalid);
    }
    let (uri, seed) = split_secret(text.trim()).map_err(invalid)?;
    let key = open(uri, Purpose::Operator, OnFailure::GiveUp(give_up))?;
    Ok(seed.iter().fold(key, |key, seed| key.with_operator_seed(seed)))
}

fn open(text: &str, purpose: Purpose, on_failure: OnFailure) -> io::Result<SigningKey> {
    pkcs11::open(&Uri::parse(text).map_err(invalid)?, purpose, on_failure).map_err(io::Error::other)
}

fn invalid(error: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

fn entropy() -> Zeroizing<[u8; 32]> {
    Zeroizing::new(env::random_bytes())
}

/// Creates a key, in `token` if there is one, and returns the text of its key file. An ML-DSA seed is always in that text.
pub fn generate(token: Option<&Uri>, purpose: Purpose, post_quantum: bool) -> io::Result<Zeroizing<String>> {
    // The key files of nodes and operators have the same form.
    let Some(token) = token else { return Ok(SecretKey::generate(*entropy(), post_quantum).to_hex()) };
    let label = if purpose == Purpose::Node { "quorate-node" } else { "quorate-operator" };
    let uri = pkcs11::generate(token, label, purpose).map_err(io::Error::other)?;
    let key = SecretKey::external(open(&uri.to_string(), purpose, OnFailure::Wait)?);
    Ok(if post_quantum { key.with_identity_seed(&entropy()) } else { key }.to_hex())
}

/// Creates a key of the same kind and in the same place as the one whose key file has this text.
pub fn successor(text: &str, purpose: Purpose) -> io::Result<Zeroizing<String>> {
    let (classical, seed) = split_secret(text).map_err(invalid)?;
    let token = Uri::is_uri(classical).then(|| Uri::parse(classical)).transpose().map_err(invalid)?;
    generate(token.as_ref(), purpose, seed.is_some())
}

/// Fails unless the key in `path` is of the cluster's kind. A membership cannot mix post-quantum and classical keys.
pub fn check_kind(path: &Path, is_post_quantum: bool, is_needed: bool) -> Result<(), String> {
    let (kind, flag) = if is_needed { ("post-quantum", "with") } else { ("classical", "without") };
    match is_post_quantum == is_needed {
        true => Ok(()),
        false => Err(format!(
            "the cluster needs a {kind} key in {}; create one with `quorate keygen`, {flag} --post-quantum",
            path.display()
        )),
    }
}

/// Generates a private key and writes its file.
pub fn make(path: &Path) -> io::Result<SecretKey> {
    let key = SecretKey::from_entropy(*entropy());
    write(path, &key.to_hex()).map(|()| key)
}

/// Writes a key file atomically, because an empty file would block later attempts, and durably, so that the
/// key is on disk before it is announced.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    durable::replace(path, Zeroizing::new([text, "\n"].concat()), 0o600)
}

fn read_if_present(path: &Path) -> io::Result<Option<SecretKey>> {
    match read(path) {
        Ok(key) => Ok(Some(key)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

/// Generates the next key of a running node.
pub struct Maker {
    me: NodeId,
    key_file: PathBuf,
    membership: SharedMembership,
    shards: Vec<Holder>,
    /// Held while a key is generated.
    making: Mutex<()>,
}

/// The agents of one shard that use the key.
struct Holder {
    give: Box<dyn Fn(SecretKey) + Send + Sync>,
    /// Carries the newest key to the peer connections. The receiver is kept to discard a key that they have
    /// not taken yet.
    to_links: (Sender<SecretKey>, Receiver<SecretKey>),
}

impl Maker {
    /// Returns a maker for one shard, and the receiver from which the shard's peer connections get new keys.
    /// `give` passes a key to the shard's replica.
    pub fn new(
        config: &Resolved,
        membership: SharedMembership,
        give: Box<dyn Fn(SecretKey) + Send + Sync>,
    ) -> (Maker, Receiver<SecretKey>) {
        let to_links = bounded(1);
        let (keys, me, key_file) = (to_links.1.clone(), config.node.id, config.node.key_file.clone());
        let shards = vec![Holder { give, to_links }];
        (Maker { me, key_file, membership, shards, making: Mutex::default() }, keys)
    }

    /// Combines the shards of two makers.
    pub fn merge(mut self, other: Maker) -> Maker {
        self.shards.extend(other.shards);
        self
    }

    /// Returns the next key. Unless an earlier call has made one that is not in force yet, it takes the key
    /// that the operator has supplied or generates one, and stores it as the next key.
    fn make(&self) -> io::Result<SecretKey> {
        let next = next_file(&self.key_file);
        let listed =
            self.membership.latest().membership.members.iter().find(|m| m.id == self.me).map(|m| m.key);
        let (own, held) = (read(&self.key_file)?, read_if_present(&next)?);
        let is_listed = |key: &SecretKey| listed == Some(key.public());
        let current = match held {
            Some(ref key) if is_listed(key) => key,
            // The next key was generated but has not come into force yet, so reuse it.
            Some(key) if is_listed(&own) => return Ok(key),
            None if is_listed(&own) => &own,
            // The membership lists neither key, so either may be a revoked one, and no file may be replaced.
            _ => {
                return Err(io::Error::other(
                    "the members that this node knows list none of its keys; let it catch up",
                ));
            }
        };
        let supplied = read_if_present(&supplied_file(&self.key_file))?;
        if supplied.as_ref().is_some_and(|key| is_listed(key) || key.public() == own.public()) {
            let file = supplied_file(&self.key_file);
            return Err(invalid(format!(
                "{} has a key that this node has used before; remove it",
                file.display()
            )));
        }
        let key = match &supplied {
            Some(key) => {
                check_kind(&supplied_file(&self.key_file), key.is_post_quantum(), own.is_post_quantum())
                    .map_err(invalid)?;
                key.clone()
            }
            None => parse(&successor(&current.to_hex(), Purpose::Node)?)?,
        };
        if !is_listed(&own) {
            // The next key is in force, so the original is obsolete.
            durable::rename(&next, &self.key_file)?;
        }
        match supplied {
            Some(_) => durable::rename(&supplied_file(&self.key_file), &next)?,
            None => write(&next, &key.to_hex())?,
        }
        Ok(key)
    }
}

impl KeyMaker for Maker {
    fn next(&self) -> Result<(PublicKey, VerifyingKey), String> {
        let _alone =
            self.making.lock().map_err(|_| "an earlier attempt to create a key failed".to_string())?;
        let key = self.make().map_err(|error| {
            let cure = error.raw_os_error().map_or("", |_| "; check the directory's owner and permissions");
            format!("cannot create the next key beside {}: {error}{cure}", self.key_file.display())
        })?;
        for Holder { give, to_links: (to_links, earlier) } in &self.shards {
            give(key.clone());
            earlier.try_iter().for_each(drop);
            to_links.try_send(key.clone()).expect("it was emptied, by the only one who fills it");
        }
        Ok((key.public(), key.signing().public()))
    }
}

/// Generates this node's next key pair.
pub trait KeyMaker: Send + Sync {
    /// Returns the public keys of the next pair, after writing it to disk and passing it to the data plane.
    /// Returns the same pair until that pair is in force.
    fn next(&self) -> Result<(PublicKey, VerifyingKey), String>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::wire::current_membership::CurrentMembership;
    use quorate_core::wire::members::{Member, Membership};
    use quorate_runtime::io::scratch::Scratch;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    fn current_membership(key: PublicKey) -> CurrentMembership {
        let member = Member { key, ..Member::bare(NodeId(3)) };
        let membership = Membership { epoch: 1, members: vec![member], ..Membership::default() };
        CurrentMembership::new(membership, Default::default(), 1, 1)
    }

    #[test]
    fn the_next_key_is_reused_until_in_force_and_replaces_the_original_at_the_next_rotation() {
        let scratch = Scratch::new("keys");
        let (key_file, first) = (scratch.path().join("node-3.key"), SecretKey::from_entropy([1; 32]));
        fs::write(&key_file, format!("{}\n", *first.to_hex())).unwrap();
        let (membership, to_links) = (SharedMembership::new(current_membership(first.public())), bounded(1));
        let keys = to_links.1.clone();
        let give = Box::new(|_| ());
        let maker = Maker {
            me: NodeId(3),
            key_file: key_file.clone(),
            membership: membership.clone(),
            shards: vec![Holder { give, to_links }],
            making: Mutex::default(),
        };
        let (made, signing) = maker.next().unwrap();
        let held = read(&next_file(&key_file)).unwrap();
        assert_eq!((held.public(), held.signing().public()), (made, signing));
        let mode = fs::metadata(next_file(&key_file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        for _ in 0..9 {
            assert_eq!(maker.next().unwrap().0, made, "it still may come into force");
        }
        assert_eq!(keys.try_iter().last().unwrap().public(), made);
        membership.put(current_membership(made));
        let (another, _) = maker.next().unwrap();
        assert_ne!(another, made);
        assert_eq!(read(&key_file).unwrap().public(), made);
        assert_eq!(read(&next_file(&key_file)).unwrap().public(), another);

        membership.put(current_membership(first.public()));
        assert!(maker.next().unwrap_err().contains("list none of its keys"));
        membership.put(current_membership(another));
        fs::copy(&key_file, supplied_file(&key_file)).unwrap();
        assert!(maker.next().unwrap_err().contains("has used before"));
        write(&supplied_file(&key_file), &generate(None, Purpose::Node, true).unwrap()).unwrap();
        assert!(maker.next().unwrap_err().contains("needs a classical key"));
        let supplied = make(&supplied_file(&key_file)).unwrap();
        assert_eq!(maker.next().unwrap().0, supplied.public());
        assert!(!supplied_file(&key_file).exists() && read(&key_file).unwrap().public() == another);
    }
}
