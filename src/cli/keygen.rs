//! `quorate keygen`: creates one key, in a file or in an HSM.

use super::exit::{Exit, Failure};
use super::output::Output;
use crate::files::{sync_dir, write_new};
use clap::Args;
use quorate_replica::identity::keys;
use quorate_runtime::io::pkcs11::{Purpose, Uri};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The arguments of `quorate keygen`.
#[derive(Args, Debug)]
pub(super) struct KeygenArgs {
    /// The file to write the private key to; `ctl` looks for operator.key beside the configuration
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Create the key of a node or a native client instead of an operator key; a node's next rotation takes it from KEY_FILE.new
    #[arg(long)]
    node: bool,
    /// Create the key in an HSM, and write only its URI to FILE: pkcs11:token=LABEL?module-path=LIBRARY&pin-source=PIN_FILE
    #[arg(long, value_name = "URI")]
    pkcs11: Option<String>,
    /// Add an ML-DSA-65 key, for a cluster created with --post-quantum; its seed is in FILE even with --pkcs11. With --backup, create a post-quantum key
    #[arg(long)]
    post_quantum: bool,
    /// Create a key that a continuous backup can be encrypted to, in the format of age
    #[arg(long, conflicts_with_all = ["node", "pkcs11"])]
    backup: bool,
}

pub(super) fn run(
    KeygenArgs { file, node, pkcs11, post_quantum, backup }: &KeygenArgs,
    output: Output,
) -> Result<(), Failure> {
    let path = std::path::absolute(file).map_err(|e| Failure::io(file, "resolve the path", &e))?;
    if path.exists() {
        let message = format!("{} exists, and keygen never overwrites; choose another file", file.display());
        return Err(Failure::usage(message));
    }
    if *backup {
        let (text, public) = quorate_control::backup::continuous::new_identity(*post_quantum);
        write_new(&path, &text, 0o600).and_then(|()| path.parent().map_or(Ok(()), sync_dir))?;
        let advice = "Keep it away from the cluster; without it no backup can be restored. Pass this to `quorate ctl backup start`:";
        output.print(
            || format!("wrote the private key to {}\n{advice}\n  --encrypt-to {public}", file.display()),
            || json!({"key_file": path, "public_key": public}),
        );
        return Ok(());
    }
    let token = pkcs11.as_deref().map(Uri::parse).transpose();
    let token = token.map_err(|error| Failure::usage(error.to_string()))?;
    // Checked first, so that no key is left in the token without a file.
    path.parent().map_or(Ok(()), sync_dir)?;
    let text =
        keys::generate(token.as_ref(), if *node { Purpose::Node } else { Purpose::Operator }, *post_quantum)
            .map_err(|error| Failure::new(Exit::Io, format!("cannot create the key: {error}")))?;
    write_new(&path, &format!("{}\n", *text), 0o600)?;
    path.parent().map_or(Ok(()), sync_dir)?;
    if *node {
        return print_node_key(&path, output);
    }
    let public = crate::operator_key::read_key(&path)?.public().to_string();
    output.print(
        || {
            format!(
                "wrote the operator key to {}\n\nFor a cluster without an operator key, add this line under [cluster] on every node, \
                 then restart the nodes one at a time:\n  operator = \"{public}\"",
                file.display()
            )
        },
        || json!({"operator_file": path, "operator": public}),
    );
    Ok(())
}

fn print_node_key(path: &Path, output: Output) -> Result<(), Failure> {
    let secret = super::client::read_key(path)?;
    let (key, signing_key) = (secret.public().to_string(), secret.signing().public().to_string());
    output.print(
        || {
            format!(
                "wrote the key file {}\n  key = \"{key}\"\n  signing_key = \"{signing_key}\"",
                path.display()
            )
        },
        || json!({"key_file": path, "key": key, "signing_key": signing_key}),
    );
    Ok(())
}
