//! Runs `quorate` and other programs to their end.

use super::{Cluster, await_some};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The arguments of a program or of a Redis command: a list, or a line that is split at each space.
pub trait Words {
    fn words(&self) -> Vec<&str>;
}

impl Words for str {
    fn words(&self) -> Vec<&str> {
        self.split(' ').collect()
    }
}

impl Words for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl Words for [&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Words for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<T: Words + ?Sized> Words for &T {
    fn words(&self) -> Vec<&str> {
        T::words(self)
    }
}

pub trait Run: std::fmt::Debug {
    /// The exit code, standard output and standard error.
    fn run(&mut self) -> (Option<i32>, String, String);

    /// The exit code, and standard output followed by standard error.
    fn printed(&mut self) -> (Option<i32>, String) {
        let (code, stdout, stderr) = self.run();
        (code, stdout + &stderr)
    }
    /// The standard output of a program that must succeed.
    #[track_caller]
    fn succeed(&mut self) -> String {
        let (code, stdout, stderr) = self.run();
        assert_eq!(code, Some(0), "{self:?}: {stdout}{stderr}");
        stdout
    }
    #[track_caller]
    fn json(&mut self) -> Value {
        serde_json::from_str(&self.succeed()).expect("one JSON value")
    }
}

impl Run for Command {
    fn run(&mut self) -> (Option<i32>, String, String) {
        let out = self.output().expect("the program starts");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        (out.status.code(), text(&out.stdout), text(&out.stderr))
    }
}

/// The binary under test: this build's, or the one that `TEST_BINARY` names.
pub fn quorate() -> Command {
    let mut command =
        Command::new(std::env::var_os("TEST_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into()));
    // A backup to a bucket must reach neither this machine's proxy nor its cloud's metadata service.
    command.env("no_proxy", "*").env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

pub fn quorate_in(dir: &Path, words: impl Words) -> Command {
    let mut command = quorate();
    command.current_dir(dir).args(words.words());
    command
}

pub fn copy_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    Command::new("cp").arg("-a").arg(from).arg(to).succeed();
}

impl Cluster {
    /// A subcommand with a node's configuration.
    pub fn configured(&self, node: usize, words: impl Words) -> Command {
        let mut command = quorate();
        command.args(words.words()).arg("--config").arg(self.config_path(node));
        command
    }

    /// Runs `ctl` with the configuration of a running node. Returns the exit code, the JSON or null, and standard error.
    pub fn ctl(&self, words: impl Words) -> (Option<i32>, Value, String) {
        let node = self.running().first().copied().unwrap_or(1);
        let (code, stdout, stderr) = self.configured(node, "-o json ctl").args(words.words()).run();
        (code, serde_json::from_str(&stdout).unwrap_or_default(), stderr)
    }
    /// [`Cluster::ctl`], which must succeed at once.
    #[track_caller]
    pub fn ctl_ok(&self, words: impl Words) -> Value {
        let (code, answer, why) = self.ctl(&words);
        assert_eq!(code, Some(0), "{:?}: {why}", words.words());
        answer
    }
    /// Repeats [`Cluster::ctl`] until it succeeds.
    pub fn await_ctl(&self, words: impl Words) -> Value {
        let run = || Some(self.ctl(&words)).filter(|(code, ..)| *code == Some(0));
        await_some(run, || format!("{:?}: {:?}", words.words(), self.ctl(&words))).1
    }
    /// `ctl` with the configuration of node 1, in the cluster's directory.
    pub fn ctl_command(&self, words: impl Words) -> Command {
        let mut command = self.configured(1, "ctl");
        command.current_dir(&self.dir).args(words.words());
        command
    }
}
