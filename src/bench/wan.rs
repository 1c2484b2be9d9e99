//! Simulates a wide-area network for a local cluster, by routing each link between two nodes through its own
//! proxy port.
//!
//! In each pair the node with the higher id dials, so only its configuration is changed to name the proxy's
//! port.

use super::error::LoadError;
use super::launch::Process;
use super::proxy::Shape;
use quorate_runtime::config::units;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The default of `raft.election_min`, which is enough for nearby nodes.
const ELECTION_MIN: Duration = Duration::from_millis(150);

/// The addresses and configuration of one node.
pub struct Site {
    /// The node's id.
    pub id: u8,
    /// Where other nodes reach it.
    pub peer: String,
    /// The node's configuration file.
    pub config: PathBuf,
}

/// A running proxy between all nodes of a cluster. It stops when this is dropped.
pub struct Wan {
    _child: Process,
    control: String,
}

/// The line that the proxy prints once it listens.
#[derive(Deserialize)]
struct Ready {
    control: String,
    detours: Vec<ReadyDetour>,
}

/// One port of the proxy: node `from` dials `listen` to reach node `to`.
#[derive(Deserialize)]
struct ReadyDetour {
    from: String,
    to: String,
    listen: String,
}

impl Wan {
    /// Starts a proxy that gives every link the latency and bandwidth of `shape`, and rewrites the
    /// configurations to use it.
    pub fn start(program: &Path, sites: &[Site], shape: &Shape) -> Result<Wan, LoadError> {
        Wan::start_between(program, sites, shape, |_, _| true)
    }

    /// The same for the pairs of node ids that `is_far` selects. The other links stay direct.
    pub fn start_between(
        program: &Path,
        sites: &[Site],
        shape: &Shape,
        is_far: impl Fn(u8, u8) -> bool,
    ) -> Result<Wan, LoadError> {
        let mut command = Command::new(program);
        command.args(["proxy", "run", "--stop-with-stdin", "-o", "json", "--control", "127.0.0.1:0"]);
        command.arg("--shape").arg(format!("* {}", shape.show()));
        for from in sites {
            for to in sites.iter().filter(|to| to.id < from.id && is_far(from.id, to.id)) {
                command.arg("--detour").arg(format!("{},{}=127.0.0.1:0,{}", from.id, to.id, to.peer));
            }
        }
        command.stdin(Stdio::piped());
        let mut child = Process::spawn(command)?;
        let failed = |what: String| LoadError::Child { what, cure: "see its error above".to_string() };
        let line = child.wait_ready().map_err(|why| failed(format!("the proxy {why}")))?;
        let ready: Ready = serde_json::from_str(line)
            .map_err(|error| failed(format!("unexpected output from the proxy: {line:?} ({error})")))?;
        for site in sites {
            let via = |to: u8| {
                let names = (site.id.to_string(), to.to_string());
                let mut detours = ready.detours.iter();
                detours
                    .find(|detour| (&detour.from, &detour.to) == (&names.0, &names.1))
                    .map(|detour| detour.listen.clone())
            };
            redirect(&site.config, via)?;
        }
        Ok(Wan { _child: child, control: ready.control })
    }

    /// Returns the address of the proxy's control port.
    pub fn control(&self) -> &str {
        &self.control
    }
}

/// Returns the settings that such a network needs, as (key, value). The election timeout must cover several
/// round trips (Raft thesis, section 3.9: the broadcast time must be far below the election timeout).
pub fn settings(shape: &Shape) -> Vec<(&'static str, String)> {
    let farthest = shape.latency + shape.jitter;
    let election = (5 * farthest).max(ELECTION_MIN);
    if election == ELECTION_MIN {
        return Vec::new();
    }
    vec![
        ("raft.election_min", units::show_duration(election)),
        ("raft.election_max", units::show_duration(2 * election)),
    ]
}

/// Rewrites a node's configuration so that it dials other members at the addresses that `via` returns.
pub(crate) fn redirect(config: &Path, via: impl Fn(u8) -> Option<String>) -> Result<(), LoadError> {
    let file = |source| LoadError::file(config, "rewrite it", source);
    let text = std::fs::read_to_string(config).map_err(file)?;
    let mut table: toml::Table = text.parse().map_err(|error| file(std::io::Error::other(error)))?;
    let members = table.get_mut("cluster").and_then(|cluster| cluster.get_mut("members")?.as_array_mut());
    for member in members.into_iter().flatten() {
        let id = member.get("id").and_then(toml::Value::as_integer).and_then(|id| u8::try_from(id).ok());
        if let Some(listen) = id.and_then(&via)
            && let Some(member) = member.as_table_mut()
        {
            member.insert("peer".to_string(), toml::Value::String(listen));
        }
    }
    std::fs::write(config, table.to_string()).map_err(file)
}

/// Returns [`settings`] plus a view-change timeout of 20 one-way delays. A write takes up to five delays, and
/// backups complain after a quarter of the timeout.
pub fn timeouts(shape: &Shape) -> Vec<(&'static str, String)> {
    let mut all = settings(shape);
    if !all.is_empty() {
        all.push(("group.request_timeout", units::show_duration(20 * (shape.latency + shape.jitter))));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::Place;

    #[test]
    fn slow_networks_get_longer_election_timeouts() {
        let near = Shape::parse("latency=1ms,jitter=1ms").unwrap();
        assert_eq!(settings(&near), []);
        let far = settings(&Shape::parse("latency=50ms,jitter=50ms").unwrap());
        assert_eq!(
            far,
            [("raft.election_min", "500ms".to_string()), ("raft.election_max", "1s".to_string())]
        );
        let default = quorate_runtime::config::knobs::find("raft.election_min").unwrap().fallback;
        assert_eq!(default, quorate_runtime::config::knobs::Fallback::Value("150ms"));
    }

    #[test]
    fn only_the_members_that_are_named_are_dialled_elsewhere() {
        let place = Place::choose(None, true).unwrap();
        let config = place.path().join("node-3.toml");
        let member = |id: u8| {
            format!("[[cluster.members]]\nid = {id}\npeer = \"127.0.0.1:{}\"\n", 7100 + u16::from(id))
        };
        let text = format!("[node]\nid = 3\n[cluster]\nid = \"x\"\n{}{}{}", member(1), member(2), member(3));
        std::fs::write(&config, text).unwrap();
        redirect(&config, |to| (to == 2).then(|| "127.0.0.1:9".to_string())).unwrap();
        let table: toml::Table = std::fs::read_to_string(&config).unwrap().parse().unwrap();
        let peers: Vec<&str> = table["cluster"]["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|m| m["peer"].as_str().unwrap())
            .collect();
        assert_eq!(peers, ["127.0.0.1:7101", "127.0.0.1:9", "127.0.0.1:7103"]);
        assert!(redirect(&place.path().join("missing.toml"), |_| None).is_err());
    }
}
