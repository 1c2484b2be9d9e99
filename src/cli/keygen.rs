//! `quorate keygen`: an operator key for a cluster that was created without one.

use super::exit::{Exit, Failure};
use super::init::{sync_dir, write_new};
use super::output::Output;
use clap::Args;
use quorate_core::crypto::SigningKey;
use quorate_runtime::io::entropy::{Entropy, SystemEntropy};
use serde_json::json;
use std::path::PathBuf;

/// The arguments of `quorate keygen`.
#[derive(Args, Debug)]
pub(super) struct KeygenArgs {
    /// The file to write the private key to; `ctl` looks for operator.key beside the configuration
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) fn run(KeygenArgs { file }: &KeygenArgs, output: Output) -> Result<(), Failure> {
    let path = std::path::absolute(file).map_err(|e| Failure::io(file, "resolve the path", &e))?;
    if path.exists() {
        let message = format!("{} exists, and keygen never overwrites; choose another file", file.display());
        return Err(Failure::new(Exit::Usage, message));
    }
    let mut secret = [0; 32];
    SystemEntropy.fill(&mut secret);
    let key = SigningKey::from_entropy(secret);
    write_new(&path, &format!("{}\n", *key.to_hex()), 0o600)?;
    path.parent().map_or(Ok(()), sync_dir)?;
    let public = key.public().to_string();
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
