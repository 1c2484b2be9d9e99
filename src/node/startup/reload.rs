//! What SIGHUP changes in a running node or native client: the log level, the tokens, the client password and the limits of clients.

use quorate_control::backup::continuous::agent;
use quorate_core::base::lock;
use quorate_front::FrontEnds;
use quorate_replica::events::{Event, EventSink, log_lines};
use quorate_replica::status::SETTINGS;
use quorate_runtime::config::{ClientCerts, ConfigError, Layers, Origin, Resolved, is_local};
use quorate_runtime::http::token;
use quorate_runtime::io::backend;

const RELOADABLE: [&str; 10] = [
    "log_lines.level",
    "client.password",
    "client.password_file",
    "client.connections_max",
    "client.pipeline_max",
    "client.output_bytes_max",
    "client.subscriber_bytes_max",
    "client.sentinel_names",
    "client.input_bytes_max",
    "client.input_bytes_total_max",
];

/// The settings in force, and how to read them again.
pub struct Source<'a> {
    /// Those that the node has started with, at first.
    pub layers: Layers,
    /// Reads the file, the environment and the flags.
    pub read: &'a (dyn Fn() -> Result<Layers, String> + Sync),
}

/// Applies the settings that hold for the whole process.
pub fn configure_process(layers: &Layers) -> Result<(), ConfigError> {
    let (io, severity) = layers.of_process()?;
    quorate_front::shared::discovery::set_aliases(layers.sentinel_names()?);
    backend::choose(io);
    log_lines::set_severity_min(severity);
    quorate_front::show_single_master(layers.single_master()?);
    for (limit, bytes) in quorate_replica::groups::storage::LIMITS.iter().zip(layers.memory_limits()?) {
        limit.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }
    let scrub_interval = layers.scrub_interval()?.as_millis() as u64;
    quorate_replica::groups::damage::SCRUB_INTERVAL_MS
        .store(scrub_interval, std::sync::atomic::Ordering::Relaxed);
    *lock(&agent::GENESIS) = Some(agent::Genesis::of(layers));
    let set = layers.all().filter(|(.., origin)| !matches!(origin, Origin::Default));
    *lock(&SETTINGS) = set
        .map(|(knob, text, _)| (knob.key.into(), text.filter(|_| !knob.secret).unwrap_or("(hidden)".into())))
        .collect();
    Ok(())
}

/// Fails if anybody who reaches `listen` could use a native client without logging in.
pub fn check_protected(config: &Resolved, listen: &str) -> Result<(), String> {
    let needs_certificate = config.tls.as_ref().is_some_and(|tls| tls.client_certs == ClientCerts::Required);
    if config.client.password.is_some() || config.client.insecure || needs_certificate || is_local(listen) {
        return Ok(());
    }
    Err(format!(
        "--listen is {listen}, but a non-loopback address needs a password; set client.password_file, or pass --insecure"
    ))
}

impl Source<'_> {
    /// Reloads the settings of a node, or of the native client that listens on `native`.
    pub(crate) fn reload(&mut self, front_ends: &FrontEnds, native: Option<&str>, events: &EventSink) {
        for error in token::reload() {
            events.emit(Event::Warning { what: format!("{error}; the previous token stays in use") });
        }
        let outcome = self.apply(front_ends, native).unwrap_or_else(|why| {
            format!("the previous settings stay in use, and a restart would fail: {why}")
        });
        events.emit(Event::Warning { what: format!("SIGHUP: {outcome}") });
    }

    fn apply(&mut self, front_ends: &FrontEnds, native: Option<&str>) -> Result<String, String> {
        let new = (self.read)()?;
        new.resolve().map_err(|error| error.to_string())?;
        let changed =
            new.all().zip(self.layers.all()).filter(|(new, old)| new.1 != old.1).map(|(new, _)| new.0.key);
        let (taken, left): (Vec<_>, Vec<_>) = changed.partition(|key| RELOADABLE.contains(key));
        // The mixture is checked too: without a password, the old address may not be safe.
        let mut mixed = self.layers.clone();
        for key in &taken {
            mixed.settings.remove(key);
            mixed.settings.extend(new.settings.get(key).map(|setting| (*key, setting.clone())));
        }
        let mut config = mixed.resolve().map_err(|error| error.to_string())?;
        match native {
            Some(listen) => check_protected(&config, listen)?,
            None => super::limit_connections(&mut config),
        }
        configure_process(&mixed).map_err(|error| error.to_string())?;
        front_ends.reload(super::wiring::client_options(&config));
        self.layers = mixed;
        let left = if left.is_empty() {
            String::new()
        } else {
            format!("; only a restart changes {}", left.join(", "))
        };
        let files = if native.is_some() { &["the password"][..] } else { &["the tokens", "the password"] };
        Ok(format!("reloaded {}{left}", [files, &taken].concat().join(", ")))
    }
}
