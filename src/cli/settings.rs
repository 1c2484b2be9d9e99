//! The flags that form the topmost layer of a configuration.

use super::exit::Failure;
use clap::Args;
use quorate_runtime::config::{Layers, Resolved};
use std::path::{Path, PathBuf};

/// Flags that `start` and `config` share.
#[derive(Args, Debug, Clone)]
pub struct Settings {
    /// The node's configuration file
    #[arg(long, short, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub config: PathBuf,
    #[command(flatten)]
    over: Overrides,
}

/// Flags that win over environment and file.
#[derive(Args, Debug, Clone, Default)]
pub struct Overrides {
    /// Override a setting, like --set raft.heartbeat=20ms (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Let clients beyond loopback log in without a password
    #[arg(long)]
    insecure: bool,
    /// Format of the log lines on stderr: text or json
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// quorum-sync, or none (acknowledges before syncing; a crash can lose writes)
    #[arg(long, value_name = "WHEN")]
    durability: Option<String>,
    /// Number of data-plane threads per shard, auto, or the roles of each (see placement.cores)
    #[arg(long, value_name = "N|ROLES")]
    cores: Option<String>,
    /// Busy-poll instead of sleeping: lower latency, but each thread uses a full core
    #[arg(long)]
    spin: bool,
}

impl Settings {
    /// Returns the settings of a file, with `KEY=VALUE` overrides.
    pub fn of(config: &Path, set: &[String]) -> Settings {
        let over = Overrides { set: set.to_vec(), ..Overrides::default() };
        Settings { config: config.to_path_buf(), over }
    }
    /// Collects the settings from the file, the environment and the flags, over the defaults.
    pub fn layers(&self) -> Result<Layers, Failure> {
        let mut layers = file_and_environment(&self.config)?;
        self.over.add_to(&mut layers)?;
        layers.add_member_file()?;
        Ok(layers)
    }
    /// Resolves the layers into a validated configuration.
    pub fn resolve(&self) -> Result<Resolved, Failure> {
        Ok(self.layers()?.resolve()?)
    }
    /// Whether log lines on standard error are JSON. This also works, as far as possible, with invalid
    /// settings.
    pub fn logs_json(&self) -> bool {
        let is_json = |text: &str| text.trim().eq_ignore_ascii_case("json");
        let configured_as_json =
            |layers: Layers| layers.settings.get("log_lines.format").map(|s| is_json(&s.text));
        let configured = self.layers().ok().and_then(configured_as_json);
        configured.unwrap_or_else(|| self.over.log_format.as_deref().is_some_and(is_json))
    }
}

/// Returns all layers except the flags.
pub fn file_and_environment(config: &Path) -> Result<Layers, Failure> {
    let mut layers = Layers::from_file(config)?;
    layers.add_environment(
        std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?))),
    )?;
    layers.add_member_file()?;
    Ok(layers)
}

/// `store.cache_bytes` for a command that has no configuration file.
pub(crate) fn cache_bytes() -> Result<u64, Failure> {
    const NAME: &str = "QUORATE_STORE__CACHE_BYTES";
    let mut layers = Layers::from_text("", Path::new(""))?;
    layers.add_environment(std::env::var(NAME).ok().map(|value| (NAME.to_owned(), value)))?;
    Ok(layers.store()?.cache_bytes)
}

impl Overrides {
    fn add_to(&self, layers: &mut Layers) -> Result<(), Failure> {
        let named = [
            ("--insecure", "client.insecure", self.insecure.then_some("true")),
            ("--log-format", "log_lines.format", self.log_format.as_deref()),
            ("--durability", "log.durability", self.durability.as_deref()),
            ("--cores", "placement.cores", self.cores.as_deref()),
            ("--spin", "placement.spin", self.spin.then_some("true")),
        ];
        for (flag, key, value) in named {
            if let Some(value) = value {
                layers.add_flag(flag, key, value)?;
            }
        }
        for pair in &self.set {
            let Some((key, value)) = pair.split_once('=') else {
                let message = format!("flag --set: `{pair}` has no `=`; write --set raft.heartbeat=20ms");
                return Err(Failure::new(super::Exit::Usage, message));
            };
            layers.add_flag("--set", &key.trim().to_lowercase(), value.trim())?;
        }
        Ok(())
    }
}

/// Reads a node's configuration as `start` would, without requiring the client password that a serving node
/// needs.
pub(super) fn read(path: &Path) -> Result<Resolved, Failure> {
    let mut layers = file_and_environment(path)?;
    layers.add_flag("ctl", "client.insecure", "true")?;
    Ok(layers.resolve()?)
}
