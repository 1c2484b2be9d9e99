//! Manages the node processes of `demo`, by node id. They log to the parent's standard error, and stop when
//! it exits.

use super::exit::{Exit, Failure};
use super::init::Layout;
use crate::files::NodeLayout;
use quorate_bench::launch::{self, NotReady, Process};
use quorate_core::base::NodeId;
use quorate_runtime::io::process;
use quorate_runtime::io::wait;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The node processes that this command started.
pub struct Children {
    nodes: Vec<(NodeId, Process)>,
    program: PathBuf,
    flags: Vec<String>,
}

impl Children {
    /// Starts all nodes of `layout` from `program` with `flags`, and waits until all are ready.
    pub fn start(program: &Path, layout: &Layout, flags: &[String]) -> Result<Children, Failure> {
        let mut children = Children { nodes: Vec::new(), program: program.into(), flags: flags.into() };
        layout.nodes.iter().try_for_each(|node| children.start_node(node))?;
        for (id, child) in &mut children.nodes {
            if let Err(why) = child.wait_ready() {
                let exit = if why == NotReady::Exited { Exit::Io } else { Exit::Unhealthy };
                return Err(Failure::new(exit, format!("node {id} {why}; see its log lines above")));
            }
        }
        Ok(children)
    }

    /// Starts a node that does not run, and does not wait for it.
    pub(crate) fn start_node(&mut self, node: &NodeLayout) -> Result<(), Failure> {
        let mut command = launch::node_command(&self.program, &node.config);
        command.args(&self.flags);
        let child = Process::spawn(command).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        self.nodes.push((node.id, child));
        Ok(())
    }

    /// Ends a node with SIGKILL. `ended` does not report that. Returns false if the node does not run.
    pub(crate) fn kill(&mut self, id: NodeId) -> bool {
        self.nodes.extract_if(.., |(node, _)| *node == id).next().is_some()
    }

    /// Stops a node with SIGSTOP. Returns false if the node does not run.
    pub(crate) fn pause(&self, id: NodeId) -> bool {
        self.nodes.iter().any(|(node, child)| *node == id && process::pause(child.id()))
    }

    /// Lets all paused nodes continue.
    pub(crate) fn resume(&self) {
        self.nodes.iter().for_each(|(_, child)| _ = process::resume(child.id()));
    }

    /// The next node that has ended by itself, waiting at most `timeout`.
    pub fn ended(&mut self, timeout: Duration) -> Option<(NodeId, ExitStatus)> {
        let take_ended = || {
            for index in 0..self.nodes.len() {
                if let Ok(Some(status)) = self.nodes[index].1.try_wait() {
                    return Some((self.nodes.remove(index).0, status));
                }
            }
            None
        };
        wait::poll(timeout, POLL_INTERVAL, take_ended, Option::is_some)
    }

    /// Returns the number of remaining processes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }
    /// Whether no process is left.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Stops the nodes gracefully, one after another, and returns their exit statuses.
    pub fn stop(mut self) -> Vec<(NodeId, ExitStatus)> {
        self.resume();
        self.nodes.drain(..).filter_map(|(id, child)| Some((id, child.stop().ok()?))).collect()
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        Process::stop_all(self.nodes.drain(..).map(|(_, child)| child).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::ClusterId;
    use quorate_runtime::io::scratch::Scratch;
    use std::os::unix::fs::PermissionsExt;

    /// A program that behaves like a node as far as its parent can see.
    fn cluster(scratch: &Scratch, script: &str) -> (std::path::PathBuf, Layout) {
        let program = scratch.path().join("node.sh");
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
        let node = |id| NodeLayout {
            id: NodeId(id),
            config: scratch.path().join(format!("{id}.toml")),
            client: String::new(),
            peer: String::new(),
            admin: String::new(),
        };
        let dir = scratch.path().to_owned();
        let layout = Layout {
            clients: Vec::new(),
            faulty: None,
            cluster: ClusterId::default(),
            token_file: dir.join("t"),
            operator_file: None,
            dir,
            nodes: (1..=3).map(node).collect(),
        };
        (program, layout)
    }

    #[test]
    fn children_end_in_order_when_their_input_closes() {
        let scratch = Scratch::new("children-stop");
        let (program, layout) = cluster(&scratch, "echo ready; cat >/dev/null; exit 0");
        let children = Children::start(&program, &layout, &[]).unwrap();
        let ended = children.stop();
        assert_eq!(ended.iter().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(ended.iter().all(|(_, status)| status.success()));
    }

    #[test]
    fn a_child_that_dies_is_distinguished_from_one_that_never_got_ready() {
        let scratch = Scratch::new("children-die");
        let (program, layout) =
            cluster(&scratch, "case $3 in *2.toml) exit 6;; esac; echo ready; cat >/dev/null");
        let failure = Children::start(&program, &layout, &[]).err().unwrap();
        assert_eq!(failure.exit, Exit::Io);
        assert!(failure.message.starts_with("node 2 exited before"), "{failure}");

        let (program, layout) = cluster(&scratch, "echo ready; cat >/dev/null");
        let mut children = Children::start(&program, &layout, &[]).unwrap();
        children.nodes[0].1.kill().unwrap();
        let (died, status) = children.ended(Duration::from_secs(60)).unwrap();
        assert_eq!((died, status.success(), children.len()), (NodeId(1), false, 2));
    }
}
