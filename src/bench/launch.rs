//! Creates local clusters and runs their processes, for `bench`, `demo` and the cluster tests.
//!
//! A [`Process`] is a node, a proxy or a native client. Each prints one line on its standard output when it is ready.

use super::error::LoadError;
use quorate_runtime::config::knobs::{Kind, Knob};
use quorate_runtime::config::{Backend, Layers, Origin, default_cluster_port};
use quorate_runtime::io::backend;
use quorate_runtime::io::process;
use quorate_runtime::io::wait;
use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

/// How long a process may take to start, and to stop.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether the ports that `init --base-port` assigns are free now.
pub fn are_ports_free(base: u16, nodes: u16) -> bool {
    let mut ports = (1..=nodes).flat_map(|node| {
        [base + node, base + 100 + node, base + 200 + node, default_cluster_port(base + node)]
    });
    ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

/// Runs `init`, and returns the JSON that it prints. `nodes` counts per region. Log segments are small unless `flags` set their size.
pub fn init(
    mut program: Command,
    dir: &Path,
    nodes: usize,
    base_port: u16,
    flags: &[&str],
) -> Result<Vec<u8>, LoadError> {
    program.args(["init", "-o", "json", "--dir"]).arg(dir);
    if !flags.contains(&"--segment-bytes") {
        program.args(["--segment-bytes", "4MiB"]);
    }
    program.args(["--nodes", &nodes.to_string(), "--base-port", &base_port.to_string()]).args(flags);
    let output = program.output().map_err(|source| cannot_run(&program, source))?;
    if !output.status.success() {
        let cure = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).trim().to_string();
        return Err(LoadError::Child { what: format!("`init` failed with {}", output.status), cure });
    }
    Ok(output.stdout)
}

/// The command for a node that stops when this process ends, however it ends.
pub fn node_command(program: &Path, config: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(["start", "--config"]).arg(config).arg("--stop-with-stdin").stdin(Stdio::piped());
    foreign_variables(config).iter().for_each(|name| _ = command.env_remove(name));
    let chosen = Backend::from_environment();
    if chosen.refusal().is_some() {
        chosen.take_warning().inspect(|what| eprintln!("quorate: warning: {what}"));
        command.env(backend::VARIABLE, "epoll");
    }
    // In its own process group, so that Ctrl-C in the terminal reaches only the parent.
    command.process_group(0);
    command
}

/// Returns the environment variables that a child node must not inherit: those that give one particular node
/// its addresses or identity, as in the container image. Returns none if the cluster has only one node, or if
/// the variables are invalid.
fn foreign_variables(config: &Path) -> Vec<String> {
    let variables = std::env::vars_os();
    let variables =
        variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let Ok(mut layers) = Layers::from_file(config) else { return Vec::new() };
    if layers.add_environment(variables).is_err()
        || layers.resolve().is_ok_and(|it| it.cluster.members.len() == 1)
    {
        return Vec::new();
    }
    let is_of_one_node = |knob: &&Knob| {
        knob.kind == Kind::Address
            || ["node.id", "node.dir", "node.key_file", "client.cluster_port"].contains(&knob.key)
    };
    let variable = |knob: &Knob| match &layers.settings.get(knob.key)?.origin {
        Origin::Environment(name) => Some(name.clone()),
        _ => None,
    };
    layers.all().map(|(knob, ..)| knob).filter(is_of_one_node).filter_map(variable).collect()
}

/// Why a process did not become ready.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum NotReady {
    /// It closed its standard output without printing a line.
    #[error("exited before it was ready")]
    Exited,
    /// It still runs.
    #[error("was not ready within {TIMEOUT:?}")]
    TimedOut,
}

/// A child process. Dropping it kills it with `SIGKILL`, and waits for its end.
pub struct Process {
    child: Child,
    command: Command,
    ready_line: String,
}

impl Process {
    /// Starts `command` without waiting. If its standard input is a pipe, it must stop when that closes.
    pub fn spawn(mut command: Command) -> Result<Process, LoadError> {
        let child = command.stdout(Stdio::piped()).spawn().map_err(|source| cannot_run(&command, source))?;
        Ok(Process { child, command, ready_line: String::new() })
    }

    /// Returns the first line that the process prints, waiting for it if necessary.
    pub fn wait_ready(&mut self) -> Result<&str, NotReady> {
        if let Some(stdout) = self.child.stdout.take() {
            let (sender, lines) = sync_channel(1);
            // Reads to the end, so that the child never writes to a full or closed pipe.
            std::thread::spawn(move || {
                BufReader::new(stdout)
                    .lines()
                    .map_while(Result::ok)
                    .for_each(|line| _ = sender.try_send(line));
            });
            self.ready_line = match lines.recv_timeout(TIMEOUT) {
                Err(RecvTimeoutError::Timeout) => return Err(NotReady::TimedOut),
                line => line.unwrap_or_default(),
            };
        }
        if self.ready_line.is_empty() { Err(NotReady::Exited) } else { Ok(&self.ready_line) }
    }

    /// Kills the process if it still runs, and starts its command again without waiting.
    pub(crate) fn restart(&mut self) -> Result<(), LoadError> {
        // Until it has ended, it holds the lock of its data directory.
        let _ = self.kill_and_wait();
        self.child = self.command.spawn().map_err(|source| cannot_run(&self.command, source))?;
        self.ready_line.clear();
        Ok(())
    }

    /// Shuts the process down in order, even if it is paused, and kills it if that takes too long.
    pub fn stop(mut self) -> io::Result<ExitStatus> {
        self.request_stop();
        self.wait_stopped().map_or_else(|| self.kill_and_wait(), Ok)
    }

    /// Like [`Process::stop`], for all at the same time.
    pub fn stop_all(mut processes: Vec<Process>) {
        processes.iter_mut().for_each(Process::request_stop);
        processes.into_iter().for_each(|mut process| _ = process.wait_stopped());
    }

    fn request_stop(&mut self) {
        // The id of a reaped child may belong to another process.
        if matches!(self.child.try_wait(), Ok(None)) {
            if self.child.stdin.take().is_none() {
                process::terminate(self.child.id());
            }
            process::resume(self.child.id());
        }
    }

    fn wait_stopped(&mut self) -> Option<ExitStatus> {
        let status = wait::poll(
            TIMEOUT,
            POLL_INTERVAL,
            || self.child.try_wait(),
            |status| !matches!(status, Ok(None)),
        );
        status.ok().flatten()
    }

    fn kill_and_wait(&mut self) -> io::Result<ExitStatus> {
        self.child.kill().and_then(|()| self.child.wait())
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill_and_wait();
    }
}

fn cannot_run(command: &Command, source: io::Error) -> LoadError {
    LoadError::file(Path::new(command.get_program()), "run it", source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    fn shell(script: &str, stdin: Stdio) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(stdin);
        Process::spawn(command).unwrap()
    }

    #[test]
    fn a_restarted_process_is_ready_again_and_stops_in_order_while_paused() {
        let mut child = shell("echo $$; read line; exit 3", Stdio::piped());
        let first = child.wait_ready().unwrap().to_string();
        assert_eq!(child.wait_ready(), Ok(&*first));
        child.restart().unwrap();
        assert!(!Path::new("/proc").join(first).exists());
        assert_eq!(child.id().to_string(), child.wait_ready().unwrap());
        assert!(process::pause(child.id()));
        assert_eq!(child.stop().unwrap().code(), Some(3));
    }

    #[test]
    fn a_process_without_a_pipe_is_stopped_by_sigterm() {
        assert_eq!(shell("exec sleep 100", Stdio::null()).stop().unwrap().signal(), Some(libc::SIGTERM));
    }
}
