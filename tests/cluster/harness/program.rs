//! Test helpers that run `quorate` and other programs to completion, and return their output.

use super::{Cluster, await_some};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The arguments of a program or of a Redis command: a list, or a line that is split at each space.
pub trait Argv {
    fn argv(&self) -> Vec<&str>;
}

impl Argv for str {
    fn argv(&self) -> Vec<&str> {
        self.split(' ').collect()
    }
}

impl Argv for String {
    fn argv(&self) -> Vec<&str> {
        self.as_str().argv()
    }
}

impl Argv for [&str] {
    fn argv(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Argv for [&str; N] {
    fn argv(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<T: Argv + ?Sized> Argv for &T {
    fn argv(&self) -> Vec<&str> {
        T::argv(self)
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

pub fn quorate_in(dir: &Path, argv: impl Argv) -> Command {
    let mut command = quorate();
    command.current_dir(dir).args(argv.argv());
    command
}

pub fn copy_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    Command::new("cp").arg("-a").arg(from).arg(to).succeed();
}

impl Cluster {
    /// Returns a `quorate` command with the arguments `argv` and the node's `--config`.
    pub fn configured(&self, node: usize, argv: impl Argv) -> Command {
        let mut command = quorate();
        command.args(argv.argv()).arg("--config").arg(self.config_path(node));
        command
    }

    /// Runs `ctl` with the configuration of a running node. Returns the exit code, the JSON or null, and standard error.
    pub fn ctl(&self, argv: impl Argv) -> (Option<i32>, Value, String) {
        let node = self.running().first().copied().unwrap_or(1);
        let (code, stdout, stderr) = self.configured(node, "-o json ctl").args(argv.argv()).run();
        (code, serde_json::from_str(&stdout).unwrap_or_default(), stderr)
    }
    /// [`Cluster::ctl`], which must succeed at once.
    #[track_caller]
    pub fn ctl_ok(&self, argv: impl Argv) -> Value {
        let (code, answer, why) = self.ctl(&argv);
        assert_eq!(code, Some(0), "{:?}: {why}", argv.argv());
        answer
    }
    /// Repeats [`Cluster::ctl`] until it succeeds.
    pub fn await_ctl(&self, argv: impl Argv) -> Value {
        let run = || Some(self.ctl(&argv)).filter(|(code, ..)| *code == Some(0));
        await_some(run, || format!("{:?}: {:?}", argv.argv(), self.ctl(&argv))).1
    }
    /// `ctl` with the configuration of node 1, in the cluster's directory.
    pub fn ctl_command(&self, argv: impl Argv) -> Command {
        let mut command = self.configured(1, "ctl");
        command.current_dir(&self.dir).args(argv.argv());
        command
    }
}
