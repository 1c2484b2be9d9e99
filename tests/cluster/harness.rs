//! The harness of the cluster tests. A [`Cluster`] creates, starts, configures, queries and kills real
//! `quorate` processes on loopback.
//!
//! Nodes are numbered from 1. The `init` functions only create the files, and `serving` or `elected` then
//! starts the nodes. To find a leader, the harness writes the key `harness:probe`, which therefore appears in
//! key counts.

mod admin;
mod program;
mod resp;

pub use admin::{http_exchange, http_get};
pub use program::{Argv, Run, copy_directory, quorate, quorate_in};
pub use resp::{Client, Reply};

use super::root::Network;
use quorate_bench::launch::{self, Process};
use quorate_bench::proxy::Shape;
use quorate_bench::wan::{Site, Wan};
use quorate_runtime::io::wait;
use quorate_runtime::tls::{Connector, Trust};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::Duration;

/// The limit for every wait. Waits end as soon as their condition holds, so only a broken node reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A leader must answer within this time, or the search for a leader starts again.
const LEADER_ANSWERS: Duration = Duration::from_secs(3);

/// Each cluster gets its own ports, because those of the previous cluster may still be in use.
static NEXT_BASE: AtomicU16 = AtomicU16::new(0);
/// The base ports of the existing clusters. Their ports look free while their first nodes are down.
static TAKEN_BASES: Mutex<Vec<u16>> = Mutex::new(Vec::new());

/// The most nodes that all tests together may run at once: five small clusters, or one large one. Most of
/// their time is spent waiting for timers. `RUNNING` lists the reservations, and `RESERVATION_ENDED` signals
/// that one has ended.
const NODES_AT_A_TIME: usize = 17;
static RUNNING: Mutex<Vec<(ThreadId, usize)>> = Mutex::new(Vec::new());
static RESERVATION_ENDED: Condvar = Condvar::new();
/// Held by the test that is next in line, so that small clusters do not starve a large one.
static NEXT: Mutex<()> = Mutex::new(());

/// Locks a mutex and ignores poisoning, because a failed test leaves these values intact.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A test's reservation of the machine, in nodes. At most `NODES_AT_A_TIME` are reserved at once.
struct Reservation((ThreadId, usize));

impl Reservation {
    /// Waits until `nodes` more nodes may run. A test that has a reservation already does not wait, because
    /// that could deadlock.
    fn of(nodes: usize) -> Reservation {
        let share @ (test, nodes) = (std::thread::current().id(), nodes.min(NODES_AT_A_TIME));
        let waits = lock(&RUNNING).iter().all(|(other, _)| *other != test);
        let _next = waits.then(|| lock(&NEXT));
        let is_full = |running: &mut Vec<(ThreadId, usize)>| {
            waits && NODES_AT_A_TIME < nodes + running.iter().map(|(_, nodes)| nodes).sum::<usize>()
        };
        RESERVATION_ENDED
            .wait_while(lock(&RUNNING), is_full)
            .unwrap_or_else(PoisonError::into_inner)
            .push(share);
        Reservation(share)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut running = lock(&RUNNING);
        let own = running.iter().position(|share| *share == self.0).expect("it was admitted");
        running.swap_remove(own);
        RESERVATION_ENDED.notify_all();
    }
}

/// A test cluster. Dropping it kills its nodes and, unless the test has failed, deletes its directory.
pub struct Cluster {
    reservation: Option<Reservation>,
    /// The base of its range of ports.
    base: u16,
    pub dir: PathBuf,
    /// The process of each node (node 1 first), or `None` while the node is down.
    pub nodes: Vec<Option<Process>>,
    /// Client addresses, by node (node 1 first).
    pub clients: Vec<String>,
    /// The addresses of the admin endpoints, by node.
    pub admins: Vec<String>,
    /// Extra flags for `quorate start`, by node. They apply from the node's next start.
    pub flags: Vec<Vec<String>>,
    /// The binary of each node, if it is not this build's. It applies from the node's next start.
    pub programs: Vec<Option<PathBuf>>,
    /// The network namespace of each node, where it has one.
    spaces: Vec<Option<String>>,
    /// Whether its clients log in as the user of `with_user`.
    has_user: bool,
}

impl Cluster {
    /// `count` nodes, made by `quorate init` and not yet started.
    pub fn init(name: &str, count: usize) -> Cluster {
        Cluster::init_on(name, count, &[], &[])
    }

    /// Creates `count` PBFT nodes and `clients` native clients, without starting them.
    pub fn init_pbft(name: &str, count: usize, clients: usize) -> Cluster {
        Cluster::init_on(name, count, &[], &["--protocol", "pbft", "--clients", &clients.to_string()])
    }

    /// `count` nodes, made and not yet started; `flags` is for `init`, like `--group`, `--partitions` and `--shards`.
    pub fn init_flags(name: &str, count: usize, flags: &[&str]) -> Cluster {
        Cluster::init_on(name, count, &[], flags)
    }

    /// Adds a `[[cluster.groups]]` table with these lines to every node, before the first start.
    pub fn with_group(self, lines: &str) -> Cluster {
        for node in 1..=self.nodes.len() {
            self.edit(node, "cluster", |cluster| {
                let groups = cluster.entry("groups").or_insert_with(|| toml::Value::Array(Vec::new()));
                groups
                    .as_array_mut()
                    .expect("tables")
                    .push(lines.parse::<toml::Table>().expect("TOML").into());
            });
        }
        self
    }

    /// Waits until no other cluster runs, for a test of how fast things happen.
    pub fn alone(mut self) -> Cluster {
        // Releases the reservation before waiting. Otherwise two tests could wait for each other.
        drop(self.reservation.take());
        self.reservation = Some(Reservation::of(NODES_AT_A_TIME));
        self
    }

    /// Creates the files of one more node, which is not a member yet. Returns the path of its configuration.
    pub fn join(&mut self, id: usize) -> String {
        self.join_with(id, &[]);
        self.config_path(id).display().to_string()
    }
    /// Like `join`, with more flags for `init`.
    pub fn join_with(&mut self, id: usize, flags: &[&str]) {
        let mut init = quorate();
        init.args(["init", "--id", &id.to_string(), "--base-port", &self.base_port().to_string()]);
        init.args(
            (!self.config(1).contains_key("tls") && flags.contains(&"--hosts")).then_some("--plaintext"),
        );
        init.arg("--join").arg(self.config_path(1)).arg("--dir").arg(&self.dir).args(flags).succeed();
        // Skipped ids get empty entries.
        self.nodes.resize_with(id, || None);
        self.clients.resize(id, String::new());
        self.admins.resize(id, String::new());
        self.flags.resize(id, Vec::new());
        self.programs.resize(id, None);
        self.spaces.resize(id, None);
        self.clients[id - 1] = self.member(id, "client");
        self.admins[id - 1] = self.member(id, "admin");
    }

    /// Starts `count` nodes, each in its own network namespace, and waits until one leads. `more` has flags
    /// for `init`.
    pub fn start_apart(name: &str, count: usize, network: &Network, more: &[&str]) -> Cluster {
        let hosts: Vec<String> = (1..=count).map(|node| network.host(node)).collect();
        let plaintext = (!more.contains(&"--tls")).then_some("--plaintext");
        let flags = [more, plaintext.as_slice(), &["--trust-nodes"]].concat();
        let mut cluster = Cluster::init_on(name, count, &hosts, &flags);
        (1..=count).for_each(|node| cluster.place(node, network));
        cluster.elected()
    }
    /// Makes a node run in its network namespace.
    pub fn place(&mut self, node: usize, network: &Network) {
        self.edit(node, "client", |client| _ = client.remove("password_file"));
        self.set(node, "client", "insecure", true);
        self.set(node, "admin", "open_reads", true);
        // The namespaces look like hosts, but share this machine.
        self.set(node, "placement", "cores", 1);
        self.set(node, "placement", "pin", false);
        self.spaces[node - 1] = Some(network.space(node));
    }

    fn init_on(name: &str, count: usize, hosts: &[String], more: &[&str]) -> Cluster {
        Cluster::init_with(quorate(), name, count, hosts, more)
    }
    /// `count` nodes that are made and run by another binary; `more` is for `init`.
    pub fn init_by(program: &Path, name: &str, count: usize, more: &[&str]) -> Cluster {
        let mut cluster = Cluster::init_with(Command::new(program), name, count, &[], more);
        cluster.programs.fill(Some(program.to_path_buf()));
        cluster
    }
    fn init_with(program: Command, name: &str, count: usize, hosts: &[String], more: &[&str]) -> Cluster {
        let reservation = Some(Reservation::of(count));
        let dir = std::env::temp_dir().join(format!("quorate-test-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        let base = free_base(count as u16);
        lock(&TAKEN_BASES).push(base);
        let regions = more.iter().skip_while(|flag| **flag != "--regions").nth(1);
        let regions = regions.map_or(1, |text| text.parse().unwrap_or(text.split(',').count()));
        let hosts: Vec<&str> = hosts.iter().flat_map(|host| ["--hosts", host.as_str()]).collect();
        launch::init(program, &dir, count / regions, base, &[&hosts[..], more].concat()).expect("init");
        let mut cluster = Cluster {
            reservation,
            base,
            dir,
            nodes: (0..count).map(|_| None).collect(),
            clients: Vec::new(),
            admins: Vec::new(),
            flags: vec![Vec::new(); count],
            programs: vec![None; count],
            spaces: vec![None; count],
            has_user: false,
        };
        for node in 1..=count {
            cluster.clients.push(cluster.member(node, "client"));
            cluster.admins.push(cluster.member(node, "admin"));
        }
        cluster
    }

    /// Starts `count` nodes, and waits until they serve.
    pub fn start(name: &str, count: usize) -> Cluster {
        Cluster::init(name, count).serving()
    }
    /// Like `start`, with PBFT.
    pub fn start_pbft(name: &str, count: usize) -> Cluster {
        Cluster::init_pbft(name, count, 0).serving()
    }
    /// Starts all nodes, and waits until one leads.
    pub fn elected(mut self) -> Cluster {
        (1..=self.nodes.len()).for_each(|node| self.start_node(node));
        self.await_leader();
        self
    }
    /// Starts all nodes, and waits until all serve.
    pub fn serving(mut self) -> Cluster {
        self = self.elected();
        self.await_all();
        self
    }
    /// Stops healing from moving groups onto a new voter, for a test that places groups itself.
    pub fn without_rebalancing(self) -> Cluster {
        self.with("healing", "rebalance_after", "0s")
    }
    /// Sets command timeouts that outlast any stall of a busy machine. Use it only in tests of what commands
    /// return: a test of availability keeps the defaults.
    pub fn with_long_timeouts(self) -> Cluster {
        self.with("times", "write_wait", "30s").with("times", "answer_within", "30s")
    }
    /// Routes the links between all nodes through a fault-injecting proxy, before the first start. `shape`
    /// gives each link's latency and faults.
    pub fn proxy(&self, shape: &Shape) -> Wan {
        let site =
            |node| Site { id: node as u8, peer: self.member(node, "peer"), config: self.config_path(node) };
        let sites: Vec<Site> = (1..=self.nodes.len()).map(site).collect();
        Wan::start(Path::new(env!("CARGO_BIN_EXE_quorate")), &sites, shape).expect("the proxy starts")
    }

    pub fn config(&self, node: usize) -> toml::Table {
        self.config_at(&self.dir, node)
    }
    pub fn config_at(&self, dir: &Path, node: usize) -> toml::Table {
        let text = std::fs::read_to_string(dir.join(format!("node-{node}.toml"))).expect("init wrote it");
        text.parse().expect("init writes TOML")
    }
    /// Changes a setting of a node's configuration, from its next start on.
    pub fn set(&self, node: usize, section: &str, key: &str, value: impl Into<toml::Value>) {
        self.edit(node, section, |table| _ = table.insert(key.to_string(), value.into()));
    }
    pub fn set_all(&self, section: &str, key: &str, value: impl Into<toml::Value> + Clone) {
        (1..=self.nodes.len()).for_each(|node| self.set(node, section, key, value.clone()));
    }
    /// [`Cluster::set_all`], before the first start.
    pub fn with(self, section: &str, key: &str, value: impl Into<toml::Value> + Clone) -> Cluster {
        self.set_all(section, key, value);
        self
    }
    pub fn edit(&self, node: usize, section: &str, edit: impl FnOnce(&mut toml::Table)) {
        let mut config = self.config(node);
        let table = config.entry(section).or_insert_with(|| toml::Table::new().into());
        edit(table.as_table_mut().expect("a section"));
        std::fs::write(self.config_path(node), config.to_string()).expect("the file is ours");
    }
    /// Returns a node's `client`, `peer` or `admin` address, as `kind` selects, from its own configuration.
    pub fn member(&self, node: usize, kind: &str) -> String {
        address_of(&self.config(node), node, kind)
    }
    /// The `--base-port` of `init`.
    pub fn base_port(&self) -> u16 {
        self.clients[0].rsplit_once(':').expect("a port").1.parse::<u16>().expect("a number") - 1
    }
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.path_of(&self.dir, node, "dir")
    }
    pub fn key_path(&self, node: usize, dir: &Path) -> PathBuf {
        self.path_of(dir, node, "key_file")
    }
    fn path_of(&self, dir: &Path, node: usize, key: &str) -> PathBuf {
        // The path is absolute, or relative to the configuration file.
        dir.join(self.config_at(dir, node)["node"][key].as_str().expect("a path"))
    }
    pub fn config_path(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}.toml"))
    }
    /// The node's standard error, across all its restarts.
    pub fn stderr(&self, node: usize) -> String {
        std::fs::read_to_string(self.stderr_path(node)).unwrap_or_default()
    }
    pub fn await_log(&self, node: usize, text: &str) {
        let log = || self.stderr(node);
        await_true(|| log().contains(text), || format!("node {node} logs {text:?}: {}", log()));
    }
    fn stderr_path(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}.stderr"))
    }

    /// Starts a node and waits for its ready line.
    pub fn start_node(&mut self, node: usize) {
        self.start_prepared(node, |_| {});
    }
    /// Like `start_node`, but lets `prepare` change the command first.
    pub fn start_prepared(&mut self, node: usize, prepare: impl FnOnce(&mut Command)) {
        let mut command = self.command(node);
        prepare(&mut command);
        let mut child = Process::spawn(command).expect("quorate runs");
        let line = child.wait_ready().unwrap_or_default();
        assert!(line.contains("ready"), "node {node} said {line:?}, and {}", self.stderr(node));
        self.nodes[node - 1] = Some(child);
    }
    /// Makes the files of a node that is not a member yet, and starts it. Returns the path of its configuration.
    pub fn start_new(&mut self, id: usize) -> String {
        let config = self.join(id);
        self.start_node(id);
        config
    }
    /// Starts a node without waiting for it.
    pub fn spawn_node(&self, node: usize) -> Process {
        Process::spawn(self.command(node)).expect("quorate runs")
    }
    /// The command that starts a node.
    pub fn command(&self, node: usize) -> Command {
        let stderr = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.stderr_path(node))
            .expect("a file");
        let mut command = match &self.spaces[node - 1] {
            None => self.programs[node - 1].as_ref().map_or_else(quorate, Command::new),
            Some(space) => {
                // `ip netns exec` execs the node, so the process id stays the same.
                let mut command = Command::new("ip");
                command.args(["netns", "exec", space]).arg(quorate().get_program());
                command
            }
        };
        // Starts the node as `docs/operating/runbooks.md` does: in the directory of the configuration file,
        // which is given by name only.
        command
            .current_dir(&self.dir)
            .args(["start", "--config"])
            .arg(self.config_path(node).file_name().expect("a file"))
            .args(&self.flags[node - 1])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr);
        command
    }

    /// Starts a native client and waits for its ready line.
    pub fn start_client(&self, id: u8) -> ClientProcess {
        self.start_client_with(id, &[])
    }
    /// The address of a native client. Its port lies between the client ports and the peer ports.
    fn client_address(&self, id: u8) -> String {
        format!("127.0.0.1:{}", self.base_port() + 51 + u16::from(id - 64))
    }
    /// The command that starts a native client.
    pub fn client_command(&self, id: u8, flags: &[&str]) -> Command {
        let mut command = self.configured(1, "client");
        command
            .arg("--key-file")
            .arg(self.dir.join(format!("client-{id}.key")))
            .args(["--listen", &self.client_address(id)])
            .args(flags);
        command
    }
    /// Like `start_client`, with extra flags.
    pub fn start_client_with(&self, id: u8, flags: &[&str]) -> ClientProcess {
        let address = self.client_address(id);
        let mut command = self.client_command(id, flags);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        let mut process = Process::spawn(command).expect("quorate runs");
        let line = process.wait_ready().unwrap_or_default();
        assert!(line.contains("ready"), "client {id} said {line:?}");
        ClientProcess { process, address }
    }

    /// `kill -9`.
    pub fn kill(&mut self, node: usize) {
        drop(self.nodes[node - 1].take().expect("it runs"));
    }
    pub fn kill_all(&mut self) {
        self.running().into_iter().for_each(|node| self.kill(node));
    }
    /// Kills a node and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start_node(node);
    }
    /// Kills all running nodes, and then starts them again.
    pub fn restart_all(&mut self) {
        let nodes = self.running();
        self.kill_all();
        nodes.into_iter().for_each(|node| self.start_node(node));
    }
    /// Kills the nodes and moves their files to `old`. Returns the flags that put a new cluster in their place.
    pub fn retire(&mut self, old: &Path) -> String {
        self.kill_all();
        std::fs::rename(&self.dir, old).expect("both are in the temporary directory");
        format!("--dir {} --base-port {} --segment-bytes 4MiB", self.dir.display(), self.base_port())
    }
    /// Waits until a node stops by itself, and returns its exit code.
    pub fn await_exit(&mut self, node: usize) -> Option<i32> {
        let mut child = self.nodes[node - 1].take().expect("it ran");
        await_some(|| child.try_wait().expect("it is ours"), || format!("node {node} stops")).code()
    }
    pub fn signal(&self, node: usize, signal: i32) {
        let child = self.nodes[node - 1].as_ref().expect("it runs");
        // SAFETY: plain system call on a child of ours that has not been waited for.
        let done = unsafe { libc::kill(child.id() as i32, signal) };
        assert_eq!(done, 0);
    }
    /// Stops a node gracefully, waits for it, and returns its exit code.
    pub fn stop(&mut self, node: usize) -> Option<i32> {
        self.nodes[node - 1].take().expect("it runs").stop().expect("it ends").code()
    }
    pub fn running(&self) -> Vec<usize> {
        (1..=self.nodes.len()).filter(|n| self.nodes[n - 1].is_some()).collect()
    }

    /// All running nodes except `node`.
    pub fn others(&self, node: usize) -> Vec<usize> {
        self.running().into_iter().filter(|other| *other != node).collect()
    }

    /// Turns off the user `default`, and creates the user `app` with these access rules. All further clients
    /// log in as `app`.
    pub fn with_user(mut self, rules: &str) -> Cluster {
        let mut client = self.client(1);
        for line in [
            &format!("ACL SETUSER app on >secret ~harness:* +@all {rules}"),
            "AUTH app secret",
            "ACL SETUSER default off",
        ] {
            assert_eq!(client.call(line), Reply::ok(), "{line}");
        }
        self.has_user = true;
        self
    }

    /// Uses TLS if `init` has made a CA.
    fn connect(&self, node: usize, timeout: Duration) -> Option<Client> {
        let (address, ca_file) = (&self.clients[node - 1], self.dir.join("ca.crt"));
        let mut stream = resp::dial(address, timeout).ok()?;
        if ca_file.exists() {
            let connector = Connector::new(&Trust { ca_file: Some(ca_file), ..Trust::default() }).unwrap();
            stream = Box::new(connector.connect(address, stream).ok()?);
        }
        let mut client = Client { stream: BufReader::new(stream) };
        (!self.has_user || client.command(&["AUTH", "app", "secret"]).ok()? == Reply::ok()).then_some(client)
    }
    pub fn client(&self, node: usize) -> Client {
        await_some(|| self.connect(node, TIMEOUT), || format!("node {node} takes connections"))
    }

    /// Waits until a running node leads and accepts a write, and returns it.
    pub fn await_leader(&self) -> usize {
        await_some(|| self.leader(), || "a leader is elected".to_string())
    }
    /// The term, or the view, that a node is in.
    pub fn term(&self, node: usize) -> u64 {
        let text = self.client(node).call("INFO").text();
        let term =
            text.lines().find_map(|line| line.strip_prefix("quorate_term:")).expect("INFO reports the term");
        term.parse().expect("a number")
    }
    /// The node that reports that it leads, provided that it accepts a write.
    pub fn leader(&self) -> Option<usize> {
        self.leader_of(&self.running())
    }
    /// Like `leader`, among `nodes` only.
    pub fn leader_of(&self, nodes: &[usize]) -> Option<usize> {
        let leads = |node: &usize| {
            // A node that is paused or cut off does not answer in time, and is skipped.
            let mut client = self.connect(*node, LEADER_ANSWERS)?;
            let Ok(Reply::Array(role)) = client.command(&["ROLE"]) else { return None };
            if role.first() != Some(&Reply::Bulk(Some(b"master".to_vec()))) {
                return None;
            }
            client.command(&["SET", "harness:probe", "1"]).ok().filter(|r| *r == Reply::ok())
        };
        nodes.iter().copied().find(|node| leads(node).is_some())
    }
    /// Waits until every running node answers a linearizable read, which shows that they form one cluster
    /// again.
    pub fn await_all(&self) {
        for node in self.running() {
            self.ask_until(node, "GET harness:probe", |reply| matches!(reply, Reply::Bulk(_)));
        }
    }
}

/// A native client of a cluster.
pub struct ClientProcess {
    process: Process,
    pub address: String,
}

impl ClientProcess {
    pub fn client(&self) -> Client {
        await_some(|| Client::connect(&self.address).ok(), || "the client takes connections".to_string())
    }
    pub fn await_exit(&mut self) -> Option<i32> {
        await_some(|| self.process.try_wait().expect("it is ours"), || "the client stops".into()).code()
    }
    /// Sends `SIGHUP`, which makes the client reload its settings.
    pub fn hang_up(&self) {
        // SAFETY: plain system call on a child of ours that has not been waited for.
        assert_eq!(unsafe { libc::kill(self.process.id() as i32, libc::SIGHUP) }, 0);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        lock(&TAKEN_BASES).retain(|base| *base != self.base);
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Calls `ask` until it returns a value. Panics after the timeout, which only a broken node reaches. `what`
/// describes the awaited condition for that panic.
pub fn await_some<T>(ask: impl FnMut() -> Option<T>, what: impl Fn() -> String) -> T {
    let answer = wait::poll(TIMEOUT, Duration::from_millis(20), ask, Option::is_some);
    answer.unwrap_or_else(|| panic!("waited in vain: {}", what()))
}

pub fn await_true(mut holds: impl FnMut() -> bool, what: impl Fn() -> String) {
    await_some(|| holds().then_some(()), what);
}

/// Sets its flag when it is dropped, so that a failing test ends its threads.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

fn address_of(config: &toml::Table, node: usize, kind: &str) -> String {
    let members = config["cluster"]["members"].as_array().expect("members");
    let joined = config["cluster"].get("joined").and_then(toml::Value::as_array);
    let is_node = |m: &&toml::Value| m["id"].as_integer() == Some(node as i64);
    members.iter().chain(joined.into_iter().flatten()).find(is_node).expect("the node is a member")[kind]
        .as_str()
        .expect("an address")
        .to_string()
}

/// Returns the base of a range of free ports. `init` numbers the client ports from the base, the peer ports
/// from base + 100, and the admin ports from base + 200.
pub fn free_base(count: u16) -> u16 {
    // Stays below the ephemeral ports, so that a restarted node finds its ports free.
    let first = (std::process::id() % 88) as u16;
    loop {
        let base = 10_000 + (first + NEXT_BASE.fetch_add(1, Ordering::Relaxed) % 88) % 88 * 250;
        // A test may add nodes later.
        let shares_cluster_ports = |taken: &u16| taken.abs_diff(base).is_multiple_of(10_000);
        if !lock(&TAKEN_BASES).iter().any(shares_cluster_ports) && launch::are_ports_free(base, count + 8) {
            return base;
        }
    }
}

/// Whether `program` is on the `PATH`.
pub fn has(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|p| std::env::split_paths(&p).any(|d| Path::new(&d).join(program).exists()))
}
