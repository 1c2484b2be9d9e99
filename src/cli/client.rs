//! `quorate client`: runs a native client of a PBFT group, as a local proxy for Redis clients.

use super::exit::{Exit, Failure};
use super::output::Output;
use super::settings::Settings;
use super::start::stop_with_stdin;
use crate::certificate_chain;
use clap::Args;
use quorate_bench::LoadError;
use quorate_bench::local::NativeClient;
use quorate_core::base::NodeId;
use quorate_core::crypto::SecretKey;
use quorate_node::native_client::NativeClientSetup;
use quorate_node::startup::reload::{Source, check_protected};
use quorate_replica::error::{CoreError, RunError};
use quorate_replica::identity::{keys, members};
use quorate_runtime::config::{Backend, address};
use quorate_runtime::io::clock::wall;
use quorate_runtime::io::{Driver, process};
use serde_json::json;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Which client, and where Redis clients find it.
#[derive(Args, Debug)]
pub struct ClientArgs {
    #[command(flatten)]
    settings: Settings,
    /// The client's private key, from `quorate init --clients` or `quorate ctl members add-client`
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Epoch certificate chain from `quorate ctl members charter`; needed if the client was added later, or too few initial members remain
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    /// Address for Redis clients: host:port, or the path of a Unix socket
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6379", value_parser = address::endpoint)]
    listen: String,
    /// Serve TLS with the configured certificate, also on loopback [default: on other addresses, if there is one]
    #[arg(long)]
    tls: bool,
    /// Shut down cleanly when standard input closes
    #[arg(long, hide_short_help = true)]
    stop_with_stdin: bool,
}

pub fn run(args: &ClientArgs, output: Output) -> Result<(), Failure> {
    let (layers, mut config) = (args.settings.layers()?, args.settings.resolve()?);
    if args.tls && config.tls.is_none() {
        return Err(Failure::usage("--tls needs a certificate; set tls.cert_file and tls.key_file"));
    }
    config.tls.take_if(|_| !args.tls && quorate_runtime::config::is_local(&args.listen));
    let secret = read_key(&args.key_file)?;
    check_protected(&config, &args.listen).map_err(Failure::usage)?;
    let chain = certificate_chain::read(&config, args.charter.as_deref(), members::beginning_of)?;
    process::share_memory();
    if args.stop_with_stdin {
        stop_with_stdin()?;
    }
    let announce = |id: NodeId| {
        let clients = &args.listen;
        output.print(
            || format!("quorate client {id} ready: clients {clients}"),
            || json!({"ready": true, "client": id.0, "clients": clients}),
        );
    };
    let (listen, incarnation) = (args.listen.clone(), next_incarnation(&args.key_file));
    let read = || args.settings.layers().map_err(|failure| failure.message);
    let client = NativeClientSetup { config, secret, chain, listen, incarnation };
    client.run(Some(Source { layers, read: &read }), announce).map_err(|error| match error {
        // It has no data that could be damaged, so its supervisor may start it again.
        RunError::Core(CoreError::Failed { why, .. }) => Failure::new(Exit::Error, why),
        error => error.into(),
    })
}

/// Returns a new incarnation number. It is the wall-clock time, unless the clock was set back since the last
/// start, whose number is kept in a file beside the key. If that file cannot be written, only the clock is
/// used.
fn next_incarnation(key_file: &Path) -> u64 {
    let file = key_file.with_extension("life");
    let last = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let incarnation = wall().0.max(last.map_or(0, |last| last.saturating_add(1)));
    let _read_only = std::fs::write(&file, format!("{incarnation}\n"));
    incarnation
}

pub(super) fn read_key(path: &Path) -> Result<SecretKey, Failure> {
    keys::read(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => Failure::usage(format!("{}: {error}", path.display())),
        _ => Failure::io(path, "read it", &error),
    })
}

/// Creates an I/O driver with this native client embedded, so that a bench runs the client on its own thread.
pub(super) fn beside(client: &NativeClient) -> Result<Box<dyn Driver>, LoadError> {
    let begin = || -> Result<Box<dyn Driver>, Failure> {
        let mut config = Settings::of(&client.config, &client.set).resolve()?;
        // The driver is the bench's own, so a backend that is set for the nodes does not apply.
        config.io.backend = Backend::from_environment();
        let (secret, chain) = (read_key(&client.key_file)?, members::initial_chain(&config));
        let listen = client.listen.display().to_string();
        let incarnation = next_incarnation(&client.key_file);
        Ok(Box::new(NativeClientSetup { config, secret, chain, listen, incarnation }.beside()?))
    };
    begin().map_err(|failure| LoadError::Native { why: failure.message, exit: failure.exit as u8 })
}

impl ClientArgs {
    /// Whether log lines on standard error are JSON.
    pub fn logs_json(&self) -> bool {
        self.settings.logs_json()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn the_incarnation_rises_even_if_the_clock_is_set_back() {
        let scratch = Scratch::new("life");
        let key_file = scratch.path().join("client-64.key");
        let now = wall().0;
        let first = next_incarnation(&key_file);
        assert!((now..now + (1 << 40)).contains(&first));
        std::fs::write(scratch.path().join("client-64.life"), (2 * first).to_string()).expect("a file");
        assert_eq!(
            (next_incarnation(&key_file), next_incarnation(&key_file)),
            (2 * first + 1, 2 * first + 2)
        );
    }
}
