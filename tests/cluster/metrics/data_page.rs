//! Tests the console's data page (`/ui/data`) in a browser, including its use with a keyboard, and the layout
//! of the console and the bench report on a phone. In expected page text, `|` ends a table cell or other text
//! node.

use super::browser::Browser;
use crate::cluster::harness::{Cluster, Reply, await_true};
use crate::cluster::storage::pipeline;
use serde_json::json;

fn store(cluster: &Cluster, commands: &[&str]) {
    commands.iter().for_each(|command| assert!(!cluster.served(1, command).is_error(""), "{command}"));
}

/// Fills in the page's form and submits it.
fn submit(browser: &Browser, [user, password, prefix]: [&str; 3]) {
    let values = json!({"user": user, "password": password, "prefix": prefix});
    browser.evaluate(&format!(
        "for (const [name, value] of Object.entries({values})) document.forms[0].elements[name].value = value;
         document.forms[0].requestSubmit()"
    ));
}

/// Moves the focus to an element, and presses Enter.
fn press(browser: &Browser, selector: &str) {
    browser.evaluate(&format!("document.querySelector({selector:?}).focus()"));
    for (kind, text) in [("keyDown", "\r"), ("keyUp", "")] {
        let key = json!({"type": kind, "key": "Enter", "windowsVirtualKeyCode": 13, "text": text});
        browser.call("Input.dispatchKeyEvent", key);
    }
}

/// The height in pixels of the smallest text of any chart.
fn smallest_chart_text(browser: &Browser) -> f64 {
    let script = "Math.min(...[...document.querySelectorAll('svg text')]
                    .map((text) => parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a))";
    browser.evaluate(script).as_f64().expect("the page has a chart")
}

#[test]
fn keys_show_their_deadlines_values_and_binary_names_in_each_kind_of_class() {
    let flags = ["--group", "seen:eventual:seen:", "--group", "votes:paxos:votes:"];
    let cluster = Cluster::init_flags("data-keys", 3, &flags).serving();
    let Some(browser) = Browser::start() else { return };
    store(
        &cluster,
        &[
            "SET t:text hello PXAT 4118083200000",
            "SETRANGE t:long 5000 end",
            "HSET t:hash field <b>",
            "RPUSH t:list a b c d e f",
            "ZADD t:zset 2 member",
            "SADD t:set one",
            "XADD t:stream 1-1 k v",
            "JSON.SET t:json $ [1]",
            "SET seen:a here",
            "SET votes:a yes",
        ],
    );
    let mut client = cluster.client(1);
    for key in [&b"b\xfe:1"[..], b"b\xff:1", b"b\xff:2", b"b :1", b"b  :1"] {
        client.send(&[b"SET", key, b"\x00\n"]).unwrap();
        assert_eq!(client.reply().unwrap(), Reply::ok());
    }
    browser.open(&cluster, 2, "/ui/data");
    browser.await_text(
        "#keys",
        &[
            r#"|none|"field" "<b>"|"#,
            r#""a" "b" "c" "d" "e" …|"#,
            r#""member" "2"|"#,
            r#""one"|"#,
            r#""1-1" "k" "v"|"#,
            r#""[1]"|"#,
            r#"\x00" …|"#,
            r#""here"|"#,
            r#""yes"|"#,
            r#""b\xfe:1"|"#,
            r#""b\xff:1"|"#,
            r#""b :1"|"#,
            r#""b  :1"|"#,
            r#""\x00\n"|"#,
            "|2100-0",
            r#"|"hello"|"#,
        ],
    );
    for (link, keys) in [("b%5Cxff%3A", "all 2 keys"), ("b%20%20%3A", "all 1 key,")] {
        press(&browser, &format!("a[href='#{link}']"));
        browser.await_text("#source", &[keys]);
        assert_eq!(browser.evaluate("document.activeElement.id"), "prefixes");
        browser.evaluate("history.back()");
        browser.await_text("#prefixes", &["t:*"]);
    }
}

#[test]
fn many_keys_come_in_pages_and_an_incomplete_scan_says_so_and_hides_no_key_from_a_lookup() {
    let cluster = Cluster::init("data-pages", 1).serving();
    let Some(browser) = Browser::start() else { return };
    let thousand =
        |first: usize| String::from_iter((first..first + 1000).map(|n| format!(" user:{n:06} {n}")));
    pipeline(&mut cluster.client(1), (0..110).map(|n| format!("MSET{}", thousand(1000 * n))));
    browser.open(&cluster, 1, "/ui/data#user%3A109999");
    browser.await_text("#exact", &["user:109999|string|", r#"|none|"109999"|"#]);
    submit(&browser, ["", "", "user:*"]);
    // The page scans about 100,000 keys at a time. Waiting for each 10,000 separately keeps a slow machine
    // within the timeout.
    for part in 1..=10 {
        let found = "Number(document.getElementById('range').textContent.match(/of ([\\d,]+)/)?.[1].replace(',', ''))";
        await_true(|| Some(10_000 * part) <= browser.evaluate(found).as_u64(), || browser.text("body"));
    }
    browser.await_text("#more[aria-disabled=false]", &["Scan more"]);
    browser.await_text("#source", &["the first 10", "at least", "not complete"]);
    browser.await_text("#prefixes", &["other keys|at least 10"]);
    press(&browser, "#more");
    assert!(!browser.await_text("#source", &["all 110,000 keys"]).contains("at least"));
    assert_eq!(browser.evaluate("document.activeElement.id"), "more");
    browser.evaluate("order.value = 'name'; order.dispatchEvent(new Event('change'))");
    press(&browser, "#next");
    browser.await_text("#range", &["51–100 of 110,000"]);
    assert!(browser.await_text("#keys tbody", &[r#""99"|"#]).starts_with("user:000050|"));
    assert_eq!(browser.evaluate("document.activeElement.id"), "next");
}

#[test]
fn a_user_sees_true_sizes_and_only_its_own_data_and_keeps_its_quota() {
    let mut cluster = Cluster::init("data-users", 1).serving();
    let Some(browser) = Browser::start() else { return };
    pipeline(&mut cluster.client(1), (0..3000).map(|n| format!("SET app:{n} secret")));
    store(
        &cluster,
        &[
            "ACL SETUSER app on >password ~app:* +@all commands-per-second=100",
            "ACL SETUSER safe on >password ~app:* +@all -@dangerous",
            "ACL SETUSER lister on >password ~app:* +scan +type",
        ],
    );
    browser.open(&cluster, 1, "/ui/data#app%3A");
    let whole = browser.await_text("#source", &["all 3,000 keys"]);
    browser.await_text("#keys tr:last-child", &[r#""secret""#]);
    store(
        &cluster,
        &["CONFIG SET slowlog-log-slower-than 0", "GET app:1", "GET other:key", "EVAL return'private' 0"],
    );
    let served = cluster.metric(1, "class_commands_total");
    submit(&browser, ["app", "password", ""]);
    browser.await_text("#source", &[&whole]);
    browser.await_text("#keys", &[r#""secret""#]);
    let slow = browser.await_text("#slow", &["GET app:1|"]);
    assert!(!slow.contains("other:") && !slow.contains("private"), "{slow}");
    assert!(!cluster.served(1, "INFO errorstats").text().contains("QUOTA"));
    assert!(cluster.metric(1, "class_commands_total") < served + 3000.0, "the console is no client");
    let mut impostor = cluster.client(1);
    assert!(impostor.call("HELLO 2 CONSOLE guess").is_error("ERR"));

    submit(&browser, ["safe", "password", ""]);
    browser.await_text("#slow", &["This user may not run SLOWLOG"]);
    browser.await_text("#errors", &["This user may not run INFO"]);
    submit(&browser, ["lister", "password", ""]);
    browser.await_text("#source", &["all 3,000 keys, size unknown"]);
    assert!(!browser.await_text("body", &["this user may not read it"]).contains("secret"));
    submit(&browser, ["app", "wrong", ""]);
    browser.await_text("#banner", &["the password is wrong"]);
    submit(&browser, ["app", "", ""]);
    browser.await_text("#banner", &["Enter the user and the password"]);
    cluster.kill(1);
    submit(&browser, ["app", "password", ""]);
    browser.await_text("#banner", &["does not answer"]);
}

#[test]
fn the_charts_of_the_console_and_of_the_bench_are_readable_on_a_phone() {
    let cluster = Cluster::init("data-phone", 3).serving();
    let Some(browser) = Browser::start() else { return };
    let report = cluster.dir.join("report.html");
    std::fs::write(&report, quorate_bench::page::page(&Default::default(), &Default::default())).unwrap();
    let console = |path| format!("http://{}{path}", cluster.admins[0]);
    for width in [360, 768] {
        let screen = json!({"width": width, "height": 740, "deviceScaleFactor": 1, "mobile": true});
        browser.call("Emulation.setDeviceMetricsOverride", screen);
        for (url, chart) in
            [(console("/ui"), "Memory of node 3"), (format!("file://{}", report.display()), "percentile")]
        {
            browser.navigate(&url);
            browser.await_text("svg", &[chart]);
            let smallest = smallest_chart_text(&browser);
            assert!(10.0 <= smallest, "{url} has text of {smallest} px at a width of {width}");
            assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), width, "{url}");
        }
        assert!(
            !browser.text("table").contains("|0 us|"),
            "nothing has succeeded, so there is no percentile"
        );
        browser.navigate(&console("/ui/data"));
        browser.await_text("#source", &["all "]);
        assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), width);
    }
}
