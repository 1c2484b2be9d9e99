//! Drives headless Chromium through its DevTools protocol.

use crate::cluster::harness::{Cluster, await_true, has};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-sync --disable-background-networking \
                     --disable-component-update --remote-debugging-pipe";

/// One tab. Every call panics if a script of the page has thrown, or the page has violated its security policy.
pub struct Browser {
    pipe: RefCell<Pipe>,
    _profile: tempfile::TempDir,
}

struct Pipe {
    child: Child,
    output: BufReader<ChildStdout>,
    last_id: u64,
    session: Value,
}

impl Drop for Pipe {
    fn drop(&mut self) {
        // Chromium exits when its pipe closes, and `wait` closes it.
        let _ = self.child.wait();
    }
}

impl Browser {
    /// Starts Chromium. If it is not installed, marks the test as skipped and returns `None`.
    pub fn start() -> Option<Browser> {
        if !has("chromium") {
            crate::skip("chromium is not installed");
            return None;
        }
        let (profile, mut command) = (tempfile::tempdir().unwrap(), Command::new("sh"));
        // The protocol uses the descriptors 3 and 4.
        command.args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"]);
        command.args(FLAGS.split_whitespace()).arg(format!("--user-data-dir={}", profile.path().display()));
        // Chromium's sandbox does not start as root.
        command.args(crate::cluster::root::is_root().then_some("--no-sandbox"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let pipe = RefCell::new(Pipe { child, output, last_id: 0, session: Value::Null });
        let browser = Browser { pipe, _profile: profile };
        let tab = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attached =
            browser.call("Target.attachToTarget", json!({"targetId": tab["targetId"], "flatten": true}));
        browser.pipe.borrow_mut().session = attached["sessionId"].clone();
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        Some(browser)
    }

    pub fn call(&self, method: &str, params: Value) -> Value {
        let pipe = &mut *self.pipe.borrow_mut();
        pipe.last_id += 1;
        let mut request = json!({"id": pipe.last_id, "method": method, "params": params});
        if pipe.session.is_string() {
            request["sessionId"] = pipe.session.clone();
        }
        pipe.child.stdin.as_mut().unwrap().write_all(format!("{request}\0").as_bytes()).unwrap();
        loop {
            let mut bytes = Vec::new();
            pipe.output.read_until(0, &mut bytes).unwrap();
            assert_eq!(bytes.pop(), Some(0), "Chromium has exited");
            let mut message: Value = serde_json::from_slice(&bytes).unwrap();
            let is_violation = message["params"]["entry"]["source"] == "security";
            assert!(message["method"] != "Runtime.exceptionThrown" && !is_violation, "{message}");
            if message["id"] == pipe.last_id {
                return message["result"].take();
            }
        }
    }

    /// The value of a JavaScript expression. It is null while the page is being replaced.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.call("Runtime.evaluate", json!({"expression": expression, "returnByValue": true}))["result"]["value"].take()
    }

    pub fn open(&self, cluster: &Cluster, node: usize, path: &str) {
        self.navigate(&format!("http://{}{path}", cluster.admins[node - 1]));
    }

    /// Loads `url`, and waits until the page's scripts have run.
    pub fn navigate(&self, url: &str) {
        for url in ["about:blank", url] {
            self.call("Page.navigate", json!({"url": url}));
            let is_loaded = format!(
                "document.readyState === 'complete' && location.protocol === new URL({url:?}).protocol"
            );
            await_true(|| self.evaluate(&is_loaded) == true, || format!("{url} is loaded"));
        }
    }

    /// Returns the text of all elements that match `selector`, with a `|` after each text node, such as a
    /// table cell.
    pub fn text(&self, selector: &str) -> String {
        let script = format!(
            "(function text(nodes) {{
               return [...nodes].map((node) => node.nodeType === Node.TEXT_NODE ? node.data + '|' : text(node.childNodes)).join('');
             }})(document.querySelectorAll({selector:?}))"
        );
        self.evaluate(&script).as_str().unwrap_or_default().into()
    }

    /// Waits until the text of `selector` contains every part of `wanted`, and returns the text.
    #[track_caller]
    pub fn await_text(&self, selector: &str, wanted: &[&str]) -> String {
        let mut text = String::new();
        let has_all = || {
            text = self.text(selector);
            wanted.iter().all(|part| text.contains(part))
        };
        await_true(has_all, || format!("{selector} has {wanted:?}: {}", self.text("body")));
        text
    }
}
