//! Ed25519 keys in an HSM, through PKCS#11, which calls such a device a *token*. A key file holds the key's
//! [`Uri`] in place of the key.
//!
//! A node also needs Diffie-Hellman with its signing key, for pairwise MACs and threshold shares. No token
//! does that with an Ed25519 key, so a node's key has a second object in the token: an X25519 key with the
//! same scalar.
//!
//! Calls block their thread. A failed signature is never returned; [`OnFailure`] says what happens instead.

mod objects;
mod sessions;
mod uri;

pub use uri::Uri;

use quorate_core::base::{NodeId, SortedMap, lock};
use quorate_core::crypto::{Keyring, Signature, Signer, SigningKey, VerifyingKey};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// The signature of this text is the secret from which a node's key for peer connections is derived. No
/// protocol signs this text, so the signature is never disclosed.
const SEED_MESSAGE: &[u8] = b"quorate v1 seed of an external key";
/// The base point of X25519.
const BASE_POINT: [u8; 32] = {
    let mut point = [0; 32];
    point[0] = 9;
    point
};
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long [`OnFailure::GiveUp`] retries.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
/// The size of the cache of Diffie-Hellman results. It is far above the number of members, native clients and
/// dealers that a node has at one time.
const PRODUCTS_MAX: usize = 4096;

/// The last error of each thread that waits for a token.
static OUTAGES: Mutex<Vec<(std::thread::ThreadId, String)>> = Mutex::new(Vec::new());

/// What a key is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// It only signs.
    Operator,
    /// It signs and agrees on keys, for a node or a native client.
    Node,
}

/// What an open key does while its token fails.
#[derive(Clone, Copy)]
pub enum OnFailure {
    /// Retries until the token works. [`outage`] has the error meanwhile.
    Wait,
    /// Retries for a few seconds, and then calls this with the error.
    GiveUp(fn(&str) -> !),
}

/// Why a token or a key cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl From<cryptoki::error::Error> for Error {
    fn from(error: cryptoki::error::Error) -> Error {
        Error(match error {
            // The library's own text is a paragraph of the specification.
            cryptoki::error::Error::Pkcs11(code, function) => {
                format!("the token answered C_{function:?} with the error {code:?}")
            }
            error => error.to_string(),
        })
    }
}

/// Why a thread of this process waits for a token, if one does.
pub fn outage() -> Option<String> {
    lock(&OUTAGES).first().map(|(_, why)| why.clone())
}

/// Creates a key in the token that `token` names, and returns the key's own URI. `label` applies unless `token` has an `object`.
pub fn generate(token: &Uri, label: &str, purpose: Purpose) -> Result<Uri, Error> {
    sessions::with(token, |session| objects::generate(session, token, label, purpose))
}

/// Opens a key, and checks that it can serve `purpose`.
pub fn open(uri: &Uri, purpose: Purpose, on_failure: OnFailure) -> Result<SigningKey, Error> {
    let public = sessions::with(uri, |session| objects::public_key(session, uri))?;
    let (uri, verifier) = (uri.clone(), Keyring::checking([(NodeId(0), public)]));
    let key = TokenKey { uri, public, verifier, purpose, on_failure, products: Mutex::default() };
    let secret = Zeroizing::new(key.try_sign(SEED_MESSAGE)?.0);
    if key.try_sign(SEED_MESSAGE)?.0 != *secret {
        return Err(Error("the token's Ed25519 signatures are randomised, but must follow RFC 8032".into()));
    }
    if purpose == Purpose::Node && Some(*key.try_agree(&BASE_POINT)?) != public.montgomery() {
        let why =
            "its X25519 key does not match its Ed25519 key; create the key with `quorate keygen --node`";
        return Err(Error(why.into()));
    }
    let seed = Zeroizing::new(blake3::derive_key("quorate v1 seed of an external key", &*secret));
    Ok(SigningKey::external(Arc::new(key), &seed))
}

struct TokenKey {
    uri: Uri,
    public: VerifyingKey,
    verifier: Keyring,
    purpose: Purpose,
    on_failure: OnFailure,
    /// The cached Diffie-Hellman results, by the peer's point. Every group asks for the same ones in each
    /// epoch.
    products: Mutex<SortedMap<[u8; 32], Zeroizing<[u8; 32]>>>,
}

impl TokenKey {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, Error> {
        sessions::with(&self.uri, |session| {
            let signature = objects::sign(session, &self.uri, message)?;
            // Peers would take a wrong signature for Byzantine behaviour.
            match self.verifier.verify(NodeId(0), message, &signature) {
                true => Ok(signature),
                false => Err(Error("the token's signature does not match the public key".into())),
            }
        })
    }

    fn try_agree(&self, point: &[u8; 32]) -> Result<Zeroizing<[u8; 32]>, Error> {
        sessions::with(&self.uri, |session| objects::agree(session, &self.uri, point))
    }

    /// Repeats `attempt` until it succeeds, or until `on_failure` says to give up. Meanwhile its error is
    /// listed in `OUTAGES`.
    fn retry<T>(&self, attempt: impl Fn() -> Result<T, Error>) -> T {
        let mut failed: Option<Instant> = None;
        loop {
            let result = attempt();
            let why = result.as_ref().err().map(|error| format!("cannot use the key {}: {error}", self.uri));
            if failed.is_some() {
                let (mut outages, thread) = (lock(&OUTAGES), std::thread::current().id());
                outages.retain(|(other, _)| *other != thread);
                outages.extend(why.clone().map(|why| (thread, why)));
            }
            if let Ok(value) = result {
                return value;
            }
            match (failed, self.on_failure) {
                // An expired session is no outage: the next attempt opens a new one at once.
                (None, _) => failed = Some(Instant::now()),
                (Some(since), OnFailure::GiveUp(end)) if GIVE_UP_AFTER <= since.elapsed() => {
                    end(&why.unwrap_or_default())
                }
                _ => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }
}

impl Signer for TokenKey {
    fn public(&self) -> VerifyingKey {
        self.public
    }

    fn sign(&self, message: &[u8]) -> Signature {
        self.retry(|| self.try_sign(message))
    }

    fn agree(&self, point: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
        if self.purpose == Purpose::Operator {
            return None;
        }
        if let Some(product) = lock(&self.products).get(point) {
            return Some(product.clone());
        }
        let product = self.retry(|| self.try_agree(point));
        let mut products = lock(&self.products);
        if PRODUCTS_MAX <= products.len() {
            products.clear();
        }
        products.insert(*point, product.clone());
        Some(product)
    }

    fn reference(&self) -> String {
        self.uri.to_string()
    }
}
