//! Posts alerts to `healing.webhook`, on a thread of its own so that a slow receiver delays nothing else.

use base64::prelude::{BASE64_STANDARD, Engine};
use crossbeam::channel::{Receiver, bounded, select};
use quorate_replica::events::Event;
use quorate_replica::status::Status;
use quorate_replica::status::audit::event_to_json;
use quorate_runtime::config::Resolved;
use quorate_runtime::tls;
use serde_json::json;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// The alerts that may wait. Further ones count as failures.
const QUEUED_MAX: usize = 64;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The pause before each attempt.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(4)];

/// Does nothing unless a webhook is configured.
pub(crate) fn start(status: &Arc<Status>, config: &Resolved, stop: &Receiver<()>) -> io::Result<()> {
    let Some(url) = config.healing.webhook.clone() else { return Ok(()) };
    let (sender, alerts) = bounded(QUEUED_MAX);
    let _ = status.audit.outgoing.set(sender);
    let (cluster, from) = (config.cluster.id.to_string(), config.member_id().get());
    let (status, stop) = (status.clone(), stop.clone());
    let ca_file = config.tls.as_ref().and_then(|tls| tls.ca_file.clone());
    let run = move || {
        // An alert goes to the configured address only: not through a proxy from the environment, and not to a redirect.
        let options =
            ureq::Agent::config_builder().timeout_global(Some(ANSWER_WITHIN)).proxy(None).max_redirects(0);
        let options = if url.starts_with("https://") {
            options.tls_config(tls_config(ca_file.as_deref()))
        } else {
            options
        };
        let agent: ureq::Agent = options.build().into();
        while let Some(alert) = select! { recv(alerts) -> alert => alert.ok(), recv(stop) -> _ => None } {
            let mut body = event_to_json(&alert);
            (body["cluster"], body["from"]) = (json!(cluster), json!(from));
            body["runbook"] = json!(format!("docs/operating/{}", runbook(&alert.name)));
            if let Err(why) = post(&agent, &url, &body.to_string()) {
                status.audit.webhook_failures.fetch_add(1, Ordering::Relaxed);
                let what =
                    format!("cannot post an alert to healing.webhook: {why}; check the URL and its receiver");
                status.audit.log(Event::Warning { what });
            }
        }
    };
    std::thread::Builder::new().name("webhook".into()).spawn(run).map(drop)
}

/// Trusts the system's CAs and the cluster's own.
fn tls_config(ca_file: Option<&Path>) -> TlsConfig {
    let own = ca_file.and_then(|path| tls::certificates(path).ok()).unwrap_or_default();
    trusting([tls::system_roots(), own].concat())
}

/// The TLS configuration for a server outside the cluster, which allows a classical key exchange.
pub(crate) fn trusting(roots: Vec<rustls::pki_types::CertificateDer<'static>>) -> TlsConfig {
    let roots = roots.iter().map(|der| Certificate::from_der(der).to_owned());
    let builder = TlsConfig::builder().root_certs(RootCerts::new_with_certs(&roots.collect::<Vec<_>>()));
    builder.unversioned_rustls_crypto_provider(tls::provider(false)).build()
}

/// The `Authorization` header for the credentials in a URL. ureq would send them without percent-decoding.
fn authorization(url: &str) -> Option<String> {
    let (login, _) = url.split_once("://")?.1.split(['/', '?', '#']).next()?.rsplit_once('@')?;
    let decoded = percent_encoding::percent_decode_str(login).chain((!login.contains(':')).then_some(b':'));
    Some(format!("Basic {}", BASE64_STANDARD.encode(Vec::from_iter(decoded))))
}

fn runbook(alert: &str) -> &'static str {
    match alert {
        "no_quorum" => "runbooks.md#there-is-no-quorum",
        "writes_fail" => "runbooks.md#writes-fail",
        "class_full" => "runbooks.md#a-class-is-full",
        "backup_old" | "backup_gap" => "runbooks.md#the-backup-is-old-or-has-a-gap",
        "disk_damage" => "disks.md#a-file-is-damaged",
        "consistency_violation" => "monitoring.md#the-safety-verifier",
        "reduced_tolerance" => "runbooks.md#a-node-is-down",
        "unusable_spare" => "healing.md#spares",
        _ => "healing.md#alerts",
    }
}

fn post(agent: &ureq::Agent, url: &str, body: &str) -> Result<(), String> {
    let mut why = String::new();
    for pause in PAUSES {
        std::thread::sleep(pause);
        let request = authorization(url)
            .into_iter()
            .fold(agent.post(url), |request, value| request.header("Authorization", value));
        why = match request.header("Content-Type", "application/json").send(body) {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => format!("it answered {}", response.status()),
            // This error would repeat the URL, which may hold a secret.
            Err(ureq::Error::BadUri(_)) => "the URL is invalid".into(),
            Err(error) => error.to_string(),
        };
    }
    Err(why)
}
