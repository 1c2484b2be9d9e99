//! Tests the web console in headless Chromium, and the `ctl` commands that show the same data in a terminal.
//! In expected page text, `|` ends a table cell or other text node. Names with `<img/src=x>` check that the
//! page escapes HTML.

use super::browser::Browser;
use crate::cluster::harness::{Cluster, await_some, await_true, http_exchange};
use crate::cluster::load::Load;
use quorate_runtime::http::client::{Access, ClientError};
use quorate_runtime::http::token::Token;
use quorate_runtime::tls::{Connector, Trust};
use serde_json::Value;
use std::time::Duration;

fn exchange(address: &str, request_line: &str) -> String {
    http_exchange(address, format!("{request_line} HTTP/1.0\r\n\r\n")).expect("the node answers")
}

#[test]
fn the_console_shows_every_node_and_a_fault_and_keeps_text_as_text() {
    let mut cluster = Cluster::init_flags("console", 3, &["--group", "chat:raft:<img/src=x>"]).serving();
    let page = exchange(&cluster.admins[0], "GET /ui");
    assert!(page.contains("Content-Security-Policy: default-src 'none'; script-src 'self';"), "{page}");
    for (request, status) in [("POST /ui", 405), ("POST /overview", 405), ("GET /ui/../statusz", 404)] {
        assert!(
            exchange(&cluster.admins[0], request).starts_with(&format!("HTTP/1.1 {status}")),
            "{request}"
        );
    }
    let is_complete = || {
        let overview = cluster.poll(1, "/overview");
        (0..3).all(|index| overview["members"][index]["summary"]["replicas"][1]["group"] == 2)
    };
    await_true(is_complete, || format!("{:?}", cluster.http_get(1, "/overview")));
    let Some(browser) = Browser::start() else { return };
    let healthy = [
        "link 1–2: healthy",
        "link 2–3: healthy",
        "node 3: healthy",
        "<img/src=x>*",
        "|replicate|",
        "Memory of node 3: ",
        "CPU, of one core of node 2: ",
        "3 of 3, 1 may fail",
    ];
    browser.open(&cluster, 1, "/ui");
    browser.await_text("body", &healthy);
    assert_eq!(browser.evaluate("document.images.length"), 1, "only the icon");
    cluster.kill(3);
    browser.open(&cluster, 2, "/ui");
    let faulty = [
        "Warning: node 3 cannot be reached",
        "node 3: unreachable",
        "link 1–3: down",
        "! node 3",
        "|anomaly|",
        "Disk in use of node 3: ",
        "2 of 3, 0 may fail",
    ];
    browser.await_text("body", &faulty);
}

#[test]
fn top_shows_the_load_and_latency_names_a_slow_disk() {
    let mut cluster = Cluster::init("latency", 3).with_long_timeouts();
    cluster.set(3, "log", "flush_delay", "300ms");
    cluster.set_all("healing", "mode", "off");
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.await_leader();
    cluster.start_node(3);
    let load = Load::through(&cluster, vec![1, 2]);
    let latency = || cluster.ctl(["latency", "--window", "2s"]).1;
    let names_it = |report: &Value| {
        report["slowest_peer"]["node"] == 3
            && report["slowest_stage"]["node"] == 3
            && report["slowest_stage"]["stage"] == "sync"
    };
    await_some(|| Some(latency()).filter(names_it), || latency().to_string());
    let top = || cluster.ctl(["top"]).1;
    let has_load =
        |top: &Value| Some(0.0) < top["writes_per_second"].as_f64() && top["nodes"][2]["role"].is_string();
    await_some(|| Some(top()).filter(has_load), || top().to_string());
    let has_threads = |top: &Value| {
        let measured = |node: u64| {
            let is_it = |it: &Value| it["node"] == node && Some(0.0) < it["cpu_us_per_op"].as_f64();
            top["threads"].as_array().is_some_and(|threads| threads.iter().any(is_it))
        };
        (1..=3).all(measured) && top["busiest_thread"]["roles"].is_string()
    };
    await_some(|| Some(top()).filter(has_threads), || top().to_string());
    let (_, metrics) = cluster.http_get(1, "/metrics").expect("metrics");
    assert!(metrics.contains(r#"quorate_thread_cpu_seconds{node="1",thread="0",roles=""#), "{metrics}");
    load.finish(&cluster);
}

/// Commands that create the keys, indexes and user for the tests of the data page.
const DATA: [&str; 7] = [
    "HSET chat:1:<img/src=x> text hello",
    "SETRANGE chat:2:large 50000 secret-value",
    "SET ch*t:a 1",
    "SET hidden:a 1",
    "FT.CREATE chat:words PREFIX 1 chat:1: SCHEMA text TEXT",
    "FT.CREATE others PREFIX 1 hidden: SCHEMA text TEXT",
    "ACL SETUSER app on >password ~chat:* +@all -@admin",
];

#[test]
fn the_data_page_shows_prefixes_keys_indexes_slow_commands_and_errors() {
    let cluster = Cluster::init_flags("console-data", 1, &["--partitions", "2"]).serving();
    assert!(cluster.served(1, "CONFIG SET slowlog-log-slower-than 0").is_served());
    crate::cluster::storage::pipeline(
        &mut cluster.client(1),
        (0..5000).map(|key| format!("SET many:{key} 1")),
    );
    DATA.iter().for_each(|command| assert!(!cluster.served(1, command).is_error(""), "{command}"));
    assert!(cluster.served(1, "LLEN hidden:a").is_error("WRONGTYPE"));
    let Some(browser) = Browser::start() else { return };
    browser.open(&cluster, 1, "/ui/data");
    let all = [
        "all 5,005 keys",
        "|many:*|5,000|",
        "chat:2:large",
        "|chat:words|",
        "LLEN hidden:a",
        "text TEXT",
        "|WRONGTYPE|",
    ];
    browser.await_text("body", &all);
    browser.open(&cluster, 1, "/ui/data#chat%3A");
    browser.await_text("body", &["all 2 keys", "|chat:2:*|", "chat:1:<img/src=x>"]);
    assert_eq!(browser.evaluate("document.images.length"), 1, "only the icon");
}

/// Posts a query to `/data` at node 1, and returns the status code and the body.
fn post_data(cluster: &Cluster, query: &Value) -> (u16, String) {
    let ca_file = Some(cluster.dir.join("ca.crt")).filter(|path| path.exists());
    let tls = ca_file.map(|path| Connector::new(&Trust { ca_file: Some(path), ..Trust::default() }).unwrap());
    let access = Access::new(tls, None).with_token(Token::read(&cluster.dir.join("admin.token")).unwrap());
    let client = quorate_replica::status::Client::new(&cluster.admins[0], Duration::from_secs(60), &access);
    match client.post_body("/data", query.to_string().as_bytes()) {
        Ok(reply) => (reply.status, reply.body),
        Err(ClientError::Refused { status, body, .. }) => (status, body),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn the_data_route_keeps_to_the_access_rules_with_tls_and_a_node_down() {
    let mut cluster =
        Cluster::init_flags("console-rules", 4, &["--tls", "--group", "chat:pbft:chat:"]).serving();
    DATA.iter().for_each(|command| assert!(!cluster.served(1, command).is_error(""), "{command}"));
    cluster.kill(4);
    // Node 4 may have led a group, and the list of indexes fails until each has a leader.
    assert!(!cluster.served(1, "FT._LIST").is_error(""));
    let ask = |query: Value| post_data(&cluster, &query);
    let (status, refusal) = ask(serde_json::json!({ "user": "app", "password": "wrong" }));
    assert!(status == 403 && refusal.contains("WRONGPASS"), "{refusal}");
    let (mut cursor, mut seen) = (Value::from(""), String::new());
    while cursor != "0" {
        let (status, page) =
            ask(serde_json::json!({ "user": "app", "password": "password", "cursor": cursor }));
        assert_eq!(status, 200, "{page}");
        cursor = serde_json::from_str::<Value>(&page).unwrap()["scan"]["cursor"].clone();
        seen += &page;
    }
    assert!(["chat:2:large", "words", "may not run SLOWLOG"].iter().all(|it| seen.contains(it)), "{seen}");
    assert!(!seen.contains("hidden:") && !seen.contains("ch*t"), "{seen}");

    // `127.1` is the loopback address, but the node does not recognise this spelling, and so treats it as
    // a public address.
    let open = Cluster::init("console-open", 1);
    let listen = open.admins[0].replace("127.0.0.1", "127.1");
    let open = open.with("admin", "listen", listen).with("admin", "open_reads", true).serving();
    let (status, refusal) = post_data(&open, &serde_json::json!({}));
    assert!(status == 403 && refusal.contains("has no password"), "{refusal}");
}
