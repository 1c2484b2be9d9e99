//! What SIGHUP changes in a running node or native client: the log level, the tokens, the client password and the limits of clients.

use super::wiring::client_options;
use quorate_front::FrontEnds;
use quorate_replica::events::log_lines::LogLines;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_runtime::config::{ClientCerts, Layers, Resolved, is_local};
use quorate_runtime::http::token::TokenFiles;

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
    /// The settings in force. Initially, those with which the node has started.
    pub layers: Layers,
    /// Reads the file, the environment and the flags.
    pub read: &'a (dyn Fn() -> Result<Layers, String> + Sync),
}

/// What a reload changes.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Node { directory: &'a Directory, token_files: &'a TokenFiles },
    NativeClient { front_ends: &'a FrontEnds, listen: &'a str },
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
    /// Reloads the tokens and settings, and logs the outcome.
    pub(crate) fn reload(&mut self, target: Target, lines: &LogLines, events: &EventSink) {
        if let Target::Node { token_files, .. } = target {
            for error in token_files.reload() {
                events.emit(Event::Warning { what: format!("{error}; the previous token stays in use") });
            }
        }
        let outcome = self.apply(target, lines).unwrap_or_else(|why| {
            format!("the previous settings stay in use, and a restart would fail: {why}")
        });
        events.emit(Event::Warning { what: format!("SIGHUP: {outcome}") });
    }

    fn apply(&mut self, target: Target, lines: &LogLines) -> Result<String, String> {
        let new = (self.read)()?;
        new.resolve().map_err(|error| error.to_string())?;
        let changed =
            new.all().zip(self.layers.all()).filter(|(new, old)| new.1 != old.1).map(|(new, _)| new.0.key);
        let (reloaded_keys, restart_keys): (Vec<_>, Vec<_>) =
            changed.partition(|key| RELOADABLE.contains(key));
        // Validate the mixture of old and new settings too. For example, the old address may not be safe
        // without a password.
        let mut mixed = self.layers.clone();
        for key in &reloaded_keys {
            mixed.settings.remove(key);
            mixed.settings.extend(new.settings.get(key).map(|setting| (*key, setting.clone())));
        }
        let mut config = mixed.resolve().map_err(|error| error.to_string())?;
        let files = match target {
            Target::Node { directory, .. } => {
                super::limit_connections(&mut config);
                directory.routes().latest().front_ends.reload(client_options(&config));
                directory.set_explicit_settings(config.explicit_settings.clone());
                &["the tokens", "the password"][..]
            }
            Target::NativeClient { front_ends, listen } => {
                check_protected(&config, listen)?;
                front_ends.reload(client_options(&config));
                &["the password"]
            }
        };
        lines.set_level(config.log_lines.level);
        self.layers = mixed;
        let restart_keys = if restart_keys.is_empty() {
            String::new()
        } else {
            format!("; only a restart changes {}", restart_keys.join(", "))
        };
        Ok(format!("reloaded {}{restart_keys}", [files, &reloaded_keys].concat().join(", ")))
    }
}
