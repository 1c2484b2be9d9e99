//! The bearer token that authorises changes through the admin endpoint. It is stored in a file that only its
//! owner may read.
//!
//! All nodes of an ordinary cluster share one token. In a zero-trust cluster, the operator's file also holds
//! a signing key. Each endpoint is then sent a signature of its own address, which is useless at any other.
//! The shared token comes first in both forms, for a node that does not know the key yet.
//!
//! ```text
//! operator.token   SHARED~key~SEED
//! bearer           SHARED~signed~SIGNATURE
//! ```

use crate::config::text_file;
use quorate_core::base::SortedMap;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

/// A secret token. It can neither be printed nor compared with `==`.
#[derive(Clone)]
pub struct Token {
    text: Zeroizing<String>,
    /// Set by a reload. All clones of the token then stand for this successor.
    successor: Arc<OnceLock<Token>>,
}

/// The tokens that [`TokenFiles::reload`] keeps equal to their files, by path.
#[derive(Default)]
pub struct TokenFiles(SortedMap<PathBuf, Token>);

/// The minimum length of a token, in characters: 128 bits in hexadecimal.
const TEXT_BYTES_MIN: usize = 32;
const TEXT_BYTES_MAX: usize = 512;
const BEFORE_KEY: &str = "~key~";
const BEFORE_SIGNATURE: &str = "~signed~";

/// Why a token cannot be read or written.
#[derive(thiserror::Error, Debug)]
pub enum TokenError {
    /// The file cannot be read or written.
    #[error("cannot use the admin token file {}: {error}; `quorate init` creates it, and admin.token_file names it", path.display())]
    Io {
        /// The path of the token file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Other users may access the file.
    #[error("the admin token file {} is accessible to other users (mode {mode:04o}); run: chmod 600 {}", path.display(), path.display())]
    Open {
        /// The path of the token file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file does not hold a valid token.
    #[error("the admin token file {} must hold one line of {TEXT_BYTES_MIN} to {TEXT_BYTES_MAX} printable ASCII characters without spaces (it has {len} bytes); restore the file that `quorate init` wrote", path.display())]
    Malformed {
        /// The path of the token file.
        path: PathBuf,
        /// How many characters it holds.
        len: usize,
    },
}

/// The token for 32 random bytes.
pub fn from_entropy(random: [u8; 32]) -> Token {
    Token { successor: Arc::default(), text: Zeroizing::new(to_hex(&random)) }
}

impl Token {
    /// Writes a token made of 32 random bytes into a new file of mode 0600.
    pub fn create(path: &Path, random: [u8; 32]) -> Result<Token, TokenError> {
        write(path, from_entropy(random))
    }

    /// Reads the token. Fails if users other than the owner can access the file.
    pub fn read(path: &Path) -> Result<Token, TokenError> {
        let failed = |error| TokenError::Io { path: path.to_path_buf(), error };
        let mode = fs::metadata(path).map_err(failed)?.permissions().mode() & 0o7777;
        if !text_file::is_private(mode) {
            return Err(TokenError::Open { path: path.to_path_buf(), mode });
        }
        let raw = text_file::read(path, text_file::SECRET_BYTES_MAX).map_err(failed)?;
        let text = Zeroizing::new(raw.trim().to_string());
        let sound = (TEXT_BYTES_MIN..=TEXT_BYTES_MAX).contains(&shared_part(&text).len());
        if !sound || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(TokenError::Malformed { path: path.to_path_buf(), len: text.len() });
        }
        Ok(Token { text, successor: Arc::default() })
    }

    /// Whether `other` is this token. It compares their digests in constant time, so the timing reveals
    /// neither the token's length nor where they differ.
    pub fn matches(&self, other: &str) -> bool {
        let [mine, theirs] = [self.reveal(), other].map(|text| blake3::hash(shared_part(text).as_bytes()));
        // blake3's equality is constant-time.
        mine == theirs
    }

    /// The token's text, for a client that must send it.
    pub fn reveal(&self) -> &str {
        &self.newest().text
    }

    fn replace_with(&self, new: Token) {
        if self.reveal() != new.reveal() {
            self.newest().successor.get_or_init(|| new);
        }
    }

    fn newest(&self) -> &Token {
        std::iter::successors(Some(self), |it| it.successor.get()).last().unwrap_or(self)
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(..)")
    }
}

impl TokenFiles {
    /// Reads a token that follows the reloads of its file.
    pub fn follow(&mut self, path: &Path) -> Result<Token, TokenError> {
        let new = Token::read(path)?;
        let known = self.0.entry(path.into()).or_insert_with(|| new.clone());
        known.replace_with(new);
        Ok(known.clone())
    }

    /// Reads the files again. A token whose file has one of the returned errors stays as it is.
    pub fn reload(&self) -> Vec<TokenError> {
        self.0
            .iter()
            .filter_map(|(path, known)| Token::read(path).map(|new| known.replace_with(new)).err())
            .collect()
    }
}

/// The text of an error that concerns the read-only token.
pub fn about_read_token(error: &TokenError) -> String {
    error
        .to_string()
        .replacen("the admin token", "the read-only token", 1)
        .replace("and admin.token_file", "and admin.read_token_file")
}

/// Writes a token into a new file of mode 0600.
pub fn write(path: &Path, token: Token) -> Result<Token, TokenError> {
    let failed = |error| TokenError::Io { path: path.to_path_buf(), error };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    writeln!(file, "{}", token.reveal()).and_then(|()| file.sync_all()).map_err(failed)?;
    Ok(token)
}

/// The operator's token of a zero-trust cluster.
pub fn with_key(shared: &Token, key: &SigningKey) -> Token {
    Token {
        successor: Arc::default(),
        text: Zeroizing::new(format!("{}{BEFORE_KEY}{}", shared_part(shared.reveal()), *key.to_hex())),
    }
}

/// The signing key in an operator's token.
pub fn key_in(token: &Token) -> Option<SigningKey> {
    SigningKey::parse(token.reveal().rsplit_once(BEFORE_KEY)?.1).ok()
}

/// The bearer value to send to the endpoint at `address`.
pub fn bearer(token: &Token, address: &str) -> String {
    let signature =
        key_in(token).map(|key| format!("{BEFORE_SIGNATURE}{}", to_hex(&key.sign(&statement(address)).0)));
    format!("{}{}", shared_part(token.reveal()), signature.unwrap_or_default())
}

/// Whether the holder of `key` has made this bearer for `address`.
pub fn is_signed_for(bearer: &str, key: VerifyingKey, address: &str) -> bool {
    let signature = bearer
        .rsplit_once(BEFORE_SIGNATURE)
        .and_then(|(_, hex)| HybridSignature::from_bytes(&from_hex(hex)?));
    signature.is_some_and(|signature| key.is_valid() && signature.is_by(key, &statement(address)))
}

/// The digest that the operator signs for the endpoint at `address`.
fn statement(address: &str) -> [u8; 32] {
    blake3::derive_key("quorate v1 admin endpoint", address.to_ascii_lowercase().as_bytes())
}

fn shared_part(text: &str) -> &str {
    text.rsplit_once(BEFORE_KEY).or(text.rsplit_once(BEFORE_SIGNATURE)).map_or(text, |(shared, _)| shared)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::scratch::Scratch;

    #[test]
    fn a_token_is_written_for_its_owner_only_and_recognised() {
        let scratch = Scratch::new("token");
        let path = scratch.path().join("token");
        let made = Token::create(&path, [0xab; 32]).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let read = Token::read(&path).unwrap();
        assert!(read.matches(made.reveal()));
        assert!(!read.matches(&made.reveal()[1..]));
        assert!(!read.matches(""));
        assert!(Token::create(&path, [1; 32]).is_err(), "a token is never overwritten");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(Token::read(&path), Err(TokenError::Open { mode: 0o640, .. })));
        assert_eq!(format!("{made:?}"), "Token(..)");
    }

    #[test]
    fn an_invalid_token_file_is_refused() {
        let scratch = Scratch::new("token-malformed");
        let path = scratch.path().join("token");
        for text in ["", "short", "0123456789abcdef0123456789abcd ef", "0123456789abcdef\n0123456789abcdef"] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            assert!(matches!(Token::read(&path), Err(TokenError::Malformed { .. })), "{text:?}");
        }
    }
}
