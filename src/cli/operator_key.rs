//! Reads the operator's signing key.

use crate::exit::{Exit, Failure};
use quorate_control::members::{self, Kind};
use quorate_core::crypto::SigningKey;
use quorate_replica::identity::keys::read_operator;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

pub(crate) fn read_key(path: &Path) -> Result<SigningKey, Failure> {
    let io = |error: std::io::Error| {
        let message = format!(
            "cannot read the operator key {}: {error}; pass the file that `quorate init` wrote with --operator-key FILE",
            path.display()
        );
        Failure::new(Exit::Io, message)
    };
    let mode = std::fs::metadata(path).map_err(io)?.permissions().mode() & 0o7777;
    if !quorate_runtime::config::text_file::is_private(mode) {
        let path = path.display();
        let message = format!(
            "the operator key {path} is accessible to other users (mode {mode:04o}); run: chmod 600 {path}"
        );
        return Err(Failure::new(Exit::Io, message));
    }
    read_operator(path, give_up).map_err(|error| {
        let verdict = if error.kind() == ErrorKind::InvalidData { "is invalid" } else { "cannot be used" };
        Failure::new(Exit::Io, format!("the operator key {} {verdict}: {error}", path.display()))
    })
}

/// Like `read_key`, with the control plane's error type.
pub(crate) fn load(path: &Path) -> Result<SigningKey, members::Failure> {
    read_key(path).map_err(|why| members::Failure { kind: Kind::Io, message: why.message })
}

/// Ends the command when the operator's HSM has stopped signing. Every change can continue after an interruption.
fn give_up(why: &str) -> ! {
    eprintln!("quorate: {why}; repeat the command when the token works");
    std::process::exit(Exit::Io as i32)
}
