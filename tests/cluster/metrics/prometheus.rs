//! Tests the alert rules and the Grafana dashboard under `tuning/`, with `promtool` and with a Prometheus
//! that scrapes a live cluster.

use crate::cluster::harness::{Cluster, Run, await_some, free_base, has, http_exchange};
use crate::cluster::load::Load;
use quorate_bench::launch::Process;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tuning/prometheus");
const RULES: &str = include_str!("../../../tuning/prometheus/alerts.yml");
const CASES: &str = include_str!("../../../tuning/prometheus/alerts.test.yml");
const DASHBOARD: &str = include_str!("../../../tuning/grafana/quorate.json");

#[test]
fn every_alert_is_silent_when_all_is_well_and_fires_on_its_cause() {
    let alerts: Vec<&str> = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(20 < alerts.len(), "{alerts:?}");
    for alert in alerts {
        assert!(CASES.contains(&format!("alertname=\"{alert}\"")), "no case makes {alert} fire");
    }
    if !has("promtool") {
        return crate::skip("promtool is not installed");
    }
    for args in [["test", "rules", "alerts.test.yml"], ["check", "config", "prometheus.yml"]] {
        Command::new("promtool").args(args).current_dir(DIRECTORY).succeed();
    }
}

#[test]
fn every_alert_links_to_a_section_of_the_manual() {
    for rule in RULES.split("- alert: ").skip(1) {
        let link = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
        let (file, anchor) = link.and_then(|link| link.split_once('#')).expect(rule);
        let page = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).expect(file);
        let mut headings = page.lines().filter_map(|line| line.strip_prefix("##"));
        let anchor_of = |title: &str| {
            title.trim_start_matches(['#', ' ']).to_lowercase().replace(',', "").replace(' ', "-")
        };
        assert!(headings.any(|title| anchor_of(title) == anchor), "{file} has no section {anchor}");
    }
}

struct Prometheus {
    _process: Process,
    address: String,
}

impl Prometheus {
    fn scraping(cluster: &Cluster) -> Prometheus {
        let scrape = format!("[{{job_name: quorate, static_configs: [{{targets: {:?}}}]}}]", cluster.admins);
        let config = format!("global: {{scrape_interval: 1s}}\nscrape_configs: {scrape}\n");
        std::fs::write(cluster.dir.join("prometheus.yml"), config).unwrap();
        let address = format!("127.0.0.1:{}", free_base(1) + 1);
        let mut command = Command::new("prometheus");
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            "--web.listen-address",
            &address,
        ]);
        command.current_dir(&cluster.dir).stderr(Stdio::null());
        Prometheus { _process: Process::spawn(command).unwrap(), address }
    }

    /// Evaluates a PromQL expression. Uses HTTP/1.0, so that the reply is not chunked.
    fn query(&self, expression: &str) -> Option<Value> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let reply =
            http_exchange(&self.address, format!("GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n"))?;
        serde_json::from_str(reply.split_once("\r\n\r\n")?.1).ok()
    }

    /// Waits until the expression has a finite value, and returns its series.
    fn await_series(&self, expression: &str) -> Vec<Value> {
        let is_finite = |series: &Value| {
            series["value"][1].as_str().and_then(|text| text.parse().ok()).is_some_and(f64::is_finite)
        };
        let series = || {
            self.query(expression)?["data"]["result"]
                .as_array()
                .cloned()
                .filter(|all| all.iter().any(is_finite))
        };
        await_some(series, || format!("{expression} has a value: {:?}", self.query(expression)))
    }
}

/// Posts `body` to `/model-quality`, with or without the admin token, and returns the status code.
fn report_quality(cluster: &Cluster, has_token: bool, body: &str) -> u16 {
    let token = has_token.then(|| Token::read(&cluster.dir.join("admin.token")).unwrap());
    let access = token.map_or_else(Access::plain, |token| Access::plain().with_token(token));
    match Client::new(&cluster.admins[0], 6 * HTTP_TIMEOUT, &access)
        .post_body("/model-quality", body.as_bytes())
    {
        Ok(reply) => reply.status,
        Err(ClientError::Refused { status, .. }) => status,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn every_expression_of_the_dashboard_and_every_metric_of_the_alerts_has_data() {
    let groups = ["--group", "rules:pbft:rules:", "--group", "votes:paxos:votes:"];
    let cluster = Cluster::init_flags("prometheus", 4, &groups).with_long_timeouts().serving();
    let sample = r#"{"model": "a \"b\"\n", "metric": "accuracy", "value": 0.93}"#;
    assert_eq!(
        [(false, sample), (true, "{}"), (true, sample)]
            .map(|(token, body)| report_quality(&cluster, token, body)),
        [401, 400, 200]
    );
    let (_, page) = cluster.http_get(1, "/metrics").unwrap();
    assert!(
        page.contains(r#"quorate_model_quality{node="1",model="a \"b\"\n",metric="accuracy"} 0.93"#),
        "{page}"
    );
    if !has("prometheus") {
        return crate::skip("prometheus is not installed");
    }
    let prometheus = Prometheus::scraping(&cluster);
    cluster.await_ctl(format!("backup start --to {}", cluster.dir.join("backup").display()));
    let load = Load::with_prefixes(&cluster, &["", "rules:", "votes:"]);

    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    for target in targets {
        let expression =
            target["expr"].as_str().unwrap().replace("$job", "quorate").replace("$__rate_interval", "30s");
        let series = prometheus.await_series(&expression);
        for label in target["legendFormat"].as_str().unwrap().split("{{").skip(1) {
            let (label, _) = label.split_once("}}").unwrap();
            assert!(
                series[0]["metric"][label].is_string(),
                "{expression} has no label {label} for its legend"
            );
        }
    }
    let words = RULES.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    // Only a node with TLS has a certificate.
    let words = words.filter(|word| *word != "quorate_tls_certificate_expiry_seconds");
    for name in words.filter(|word| word.starts_with("quorate_")).collect::<BTreeSet<_>>() {
        prometheus.await_series(name);
    }
    for class in ["default", "rules", "votes"] {
        for name in ["commands_total", "batches_total", "commit_seconds_count"] {
            prometheus.await_series(&format!("sum(quorate_class_{name}{{class=\"{class}\"}}) > 0"));
        }
    }
    load.finish(&cluster);
}
