//! Tests operator and node keys that are stored in a hardware security module (HSM), which SoftHSM emulates.
//! A *token* is the PKCS#11 device that holds the keys. Each test has its own, in a temporary directory.

use super::harness::{Cluster, Reply, Run, await_true, has};
use super::rotation::under_load;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";

/// The directory, and the flag of `keygen` and `init` that selects the kind of keys.
struct Hsm(TempDir, &'static str);

impl Hsm {
    /// A token with the label `test`. `None` if SoftHSM is not installed.
    fn new(kind: &'static str) -> Option<Hsm> {
        if !has("softhsm2-util") || !Path::new(MODULE).exists() {
            crate::skip("softhsm2 is not installed");
            return None;
        }
        let hsm = Hsm(tempfile::tempdir().expect("a directory"), kind);
        let (settings, tokens) = (hsm.path("softhsm.conf"), hsm.path("tokens"));
        fs::create_dir(hsm.path("plugged")).and_then(|()| symlink("plugged", &tokens)).expect("it is ours");
        fs::write(&settings, format!("directories.tokendir = {}\n", tokens.display())).expect("it is ours");
        fs::write(hsm.path("pin"), "123456\n").expect("it is ours");
        let mut init = Command::new("softhsm2-util");
        init.args("--init-token --free --label test --pin 123456 --so-pin 654321".split(' '));
        init.env("SOFTHSM2_CONF", &settings).succeed();
        // A child writes the script. A file that this process has open for writing could not be executed while another test forks.
        let script = format!(
            "#!/bin/sh\nSOFTHSM2_CONF='{}' exec '{}' \"$@\"",
            settings.display(),
            env!("CARGO_BIN_EXE_quorate")
        );
        let mut write = Command::new("sh");
        write
            .args(["-c", "printf '%s\\n' \"$1\" > \"$0\" && chmod +x \"$0\""])
            .arg(hsm.path("quorate"))
            .arg(script);
        assert!(write.status().expect("it runs").success());
        Some(hsm)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn uri(&self) -> String {
        format!("pkcs11:token=test?module-path={MODULE}&pin-source={}", self.path("pin").display())
    }

    /// The exit code and the output of `quorate`, run in `dir`.
    fn run(&self, dir: &Path, args: &str) -> (Option<i32>, String) {
        Command::new(self.path("quorate")).current_dir(dir).args(args.split(' ')).printed()
    }

    #[track_caller]
    fn succeed(&self, dir: &Path, args: &str) {
        let (code, said) = self.run(dir, args);
        assert_eq!(code, Some(0), "{args}: {said}");
    }

    /// A cluster whose operator key is in the token.
    fn cluster(&self, name: &str, nodes: usize, flags: &str) -> Cluster {
        self.succeed(self.0.path(), &format!("keygen operator.key{} --pkcs11 {}", self.1, self.uri()));
        let flags = format!("{flags}{} --operator-key {}", self.1, self.path("operator.key").display());
        Cluster::init_by(&self.path("quorate"), name, nodes, &flags.split(' ').collect::<Vec<_>>())
            .with_long_timeouts()
            .serving()
    }

    /// Runs `ctl keys` with these arguments, and signs with the operator key in the token.
    fn rotate(&self, cluster: &Cluster, args: &str) {
        let key = self.path("operator.key");
        self.succeed(
            &cluster.dir,
            &format!("ctl --config node-1.toml keys {args} --wait 5m --operator-key {}", key.display()),
        );
    }

    /// Creates a new key for `node` in the token, and rotates the node's key to it.
    fn move_in(&self, cluster: &Cluster, node: usize) {
        self.succeed(
            &cluster.dir,
            &format!("keygen --node node-{node}.key.new{} --pkcs11 {}", self.1, self.uri()),
        );
        self.rotate(cluster, &format!("rotate --id {node}"));
    }

    /// Simulates plugging the token in or out, by renaming its directory.
    fn set_plugged(&self, is_plugged: bool) {
        let (from, to) = if is_plugged { ("unplugged", "plugged") } else { ("plugged", "unplugged") };
        fs::rename(self.path(from), self.path(to)).expect("it is ours");
    }
}

fn text(path: PathBuf) -> String {
    fs::read_to_string(path).expect("it exists")
}

/// Node 2's key in the token must sign messages, decrypt its HoneyBadger key shares, and be rotatable.
#[test]
fn keys_in_a_token_sign_open_threshold_shares_and_rotate() {
    let Some(hsm) = Hsm::new("") else { return };
    let mut cluster = hsm.cluster("hsm-rotate", 4, "--protocol pbft --group b:honeybadger:b:");
    assert!(!cluster.dir.join("operator.key").exists());
    under_load(&cluster, &["", "b:"], || {
        hsm.move_in(&cluster, 2);
        hsm.rotate(&cluster, "rotate --id 2");
    });
    let [old, new] = ["node-2.key", "node-2.key.next"].map(|name| text(cluster.dir.join(name)));
    assert!(old.starts_with("pkcs11:") && new.starts_with("pkcs11:") && old != new, "{old} {new}");

    // Every quorum now needs node 2, and with collected votes also its pairwise MACs.
    cluster.kill(4);
    (1..=3).for_each(|node| cluster.set(node, "group", "collect_from", 4));
    cluster.restart_all();
    for key in ["k", "b:k"] {
        assert_eq!(cluster.ask(2, format!("SET {key} v")), Reply::ok());
        assert_eq!(cluster.ask(3, format!("GET {key}")), Reply::bulk("v"));
    }
}

#[test]
fn a_node_waits_while_its_token_is_gone_and_can_still_be_stopped() {
    let Some(hsm) = Hsm::new("") else { return };
    let mut cluster = hsm.cluster("hsm-outage", 4, "--protocol pbft");
    hsm.move_in(&cluster, 3);
    let await_outage = |cluster: &Cluster| {
        let (logged, mut client) = (cluster.stderr(3).len(), cluster.client(3));
        hsm.set_plugged(false);
        client.send(&["INCR", "waiting"]).expect("it is connected");
        let waits = || cluster.stderr(3)[logged..].contains("the node waits until the HSM works");
        await_true(waits, || format!("node 3 reports the outage: {}", cluster.stderr(3)));
        client
    };
    let mut client = await_outage(&cluster);
    assert_eq!(cluster.ask(2, "SET meanwhile v"), Reply::ok());
    hsm.set_plugged(true);
    let reply = client.reply().expect("the node is up");
    assert!(reply == Reply::Integer(1) || reply.is_temporary_error(), "{reply:?}");
    assert_eq!(cluster.ask(3, "GET meanwhile"), Reply::bulk("v"));

    let next = hsm.path("next.key");
    hsm.rotate(&cluster, &format!("rotate-operator --to {}", next.display()));
    assert!(text(next).starts_with("pkcs11:"));

    cluster.set(3, "times", "drain_within", "100ms");
    cluster.restart(3);
    cluster.await_all();
    let _client = await_outage(&cluster);
    assert_eq!(cluster.stop(3), Some(0), "{}", cluster.stderr(3));
    let (code, said) = hsm.run(&cluster.dir, "start --config node-3.toml");
    assert!(code == Some(6) && said.contains("cannot use the key file"), "{code:?}: {said}");
}

#[test]
fn post_quantum_keys_keep_their_ml_dsa_half_beside_the_token() {
    let Some(hsm) = Hsm::new(" --post-quantum") else { return };
    let cluster = hsm.cluster("hsm-post-quantum", 1, "--protocol pbft --f 0");
    hsm.move_in(&cluster, 1);
    hsm.rotate(&cluster, "rotate --all");
    hsm.rotate(&cluster, "rotate-operator --to next.key");
    for name in ["node-1.key.next", "next.key"] {
        let key = text(cluster.dir.join(name));
        assert!(key.starts_with("pkcs11:") && key.contains("+ml-dsa-65:"), "{name}");
    }
    assert_eq!(cluster.ask(1, "SET k v"), Reply::ok());
}

/// Each case is a faulty PKCS#11 URI, and a part of the error message that it must cause.
#[test]
fn a_wrong_uri_pin_or_key_is_refused_with_the_remedy() {
    let Some(hsm) = Hsm::new("") else { return };
    let (dir, uri) = (hsm.0.path(), hsm.uri());
    fs::write(hsm.path("pin-wrong"), "000000").expect("it is ours");
    for (uri, expected) in [
        (uri.replace("token=test", "token=other"), "the module has the tokens [\"test\"]"),
        (uri.replace(MODULE, &hsm.path("none.so").display().to_string()), "check `module-path`"),
        (format!("{uri}-missing"), "cannot read the PIN file"),
        (format!("{uri}-wrong"), "rejected the PIN"),
        (format!("{uri}&pin-value=123456"), "the PIN must be in a file"),
    ] {
        let (code, said) = hsm.run(dir, &format!("keygen refused.key --pkcs11 {uri}"));
        assert!(
            code != Some(0) && said.contains(expected) && !hsm.path("refused.key").exists(),
            "{uri}: {said}"
        );
    }
    hsm.succeed(dir, &format!("keygen operator.key --pkcs11 {uri}"));
    let cluster = Cluster::init("hsm-refused", 1);
    fs::copy(hsm.path("operator.key"), cluster.dir.join("node-1.key")).expect("it is ours");
    let (code, said) = hsm.run(&cluster.dir, "config check --config node-1.toml");
    assert!(code != Some(0) && said.contains("`quorate keygen --node`"), "{said}");
}
