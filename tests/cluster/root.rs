//! Fixtures that need root: small file systems, and networks of network namespaces. Each is removed when its
//! value is dropped, also after a panic. The leftovers of a killed run are removed when the next run begins.

use super::harness::{Run, has};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub fn is_root() -> bool {
    // SAFETY: plain system call.
    unsafe { libc::geteuid() == 0 }
}

/// A small file system, unmounted at the end whatever happens.
pub struct Mounted(PathBuf);

impl Mounted {
    pub fn tmpfs(at: &Path, bytes: u64) -> Mounted {
        Mounted::of("tmpfs", &format!("size={bytes}"), at)
    }
    /// An in-memory file system without direct I/O.
    pub fn ramfs(at: &Path) -> Mounted {
        Mounted::of("ramfs", "mode=700", at)
    }
    /// A btrfs in an image file beside `at`. `None` without btrfs-progs, loop devices or btrfs in the kernel.
    pub fn btrfs(at: &Path, bytes: u64) -> Option<Mounted> {
        let image = at.with_extension("image");
        std::fs::File::create(&image).and_then(|file| file.set_len(bytes)).expect("an image file");
        let works = |command: &mut Command| command.output().is_ok_and(|out| out.status.success());
        let is_mounted = works(Command::new("mkfs.btrfs").arg("--mixed").arg(&image))
            && works(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(at));
        is_mounted.then(|| Mounted(at.to_path_buf()))
    }
    fn of(kind: &str, options: &str, at: &Path) -> Mounted {
        Command::new("mount").args(["-t", kind, "-o", options, kind]).arg(at).succeed();
        Mounted(at.to_path_buf())
    }
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// A namespace for each node, all on one bridge; this process is on the bridge too.
pub struct Network {
    nodes: usize,
    /// The first three bytes of its addresses. They depend on the process id, so that two runs do not
    /// collide.
    subnet: String,
    /// The names contain the process id, so a process can have only one network at a time.
    _only: MutexGuard<'static, ()>,
}

static ONLY: Mutex<()> = Mutex::new(());

/// The prefix of the namespaces' names. The process id follows it.
const SPACE: &str = "quorate-test-";
/// The nftables family, table and chain that filter packets, and the verdict of their rules.
const CHAIN: [&str; 4] = ["inet", "quorate", "input", "drop"];

/// Runs a program, which may fail.
fn run(program: &str, args: &str) -> Output {
    Command::new(program).args(args.split_whitespace()).output().expect("it is installed")
}

/// Runs a program, which must succeed.
fn must(program: &str, args: &str) {
    Command::new(program).args(args.split_whitespace()).succeed();
}

impl Network {
    /// Creates the network. Prints the reason and returns `None` if that is not possible here.
    pub fn make(nodes: usize) -> Option<Network> {
        if !is_root() || !has("ip") || !has("nft") {
            crate::skip("network namespaces need root, ip (iproute2) and nft (nftables)");
            return None;
        }
        // Poisoning is harmless, because a test that panicked has still removed its network.
        let only = ONLY.lock().unwrap_or_else(PoisonError::into_inner);
        remove_leftovers();
        let process = std::process::id();
        let network = Network {
            nodes,
            subnet: format!("10.{}.{}", 100 + process / 256 % 100, process % 256),
            _only: only,
        };
        let bridge = network.bridge();
        must("ip", &format!("link add {bridge} type bridge"));
        must("ip", &format!("addr add {}.254/24 dev {bridge}", network.subnet));
        must("ip", &format!("link set {bridge} up"));
        (1..=nodes).for_each(|node| network.add(node));
        Some(network)
    }

    /// Creates a node's namespace, connects it to the bridge, and gives it an empty packet filter.
    fn add(&self, node: usize) {
        let (space, bridge, outside) = (self.space(node), self.bridge(), self.outside(node));
        must("ip", &format!("netns add {space}"));
        must("ip", &format!("link add {outside} type veth peer name eth0 netns {space}"));
        must("ip", &format!("link set {outside} master {bridge} up"));
        must("ip", &format!("-n {space} addr add {}/24 dev eth0", self.host(node)));
        must("ip", &format!("-n {space} link set eth0 up"));
        must("ip", &format!("-n {space} link set lo up"));
        let [family, table, chain, _] = CHAIN;
        self.nft(node, &format!("add table {family} {table}"));
        let hook = "{ type filter hook input priority 0 ; }";
        self.nft(node, &format!("add chain {family} {table} {chain} {hook}"));
    }

    fn nft(&self, node: usize, args: &str) {
        must("ip", &format!("netns exec {} nft {args}", self.space(node)));
    }

    /// The namespace of a node.
    pub fn space(&self, node: usize) -> String {
        format!("{SPACE}{}-{node}", std::process::id())
    }
    /// The address of a node.
    pub fn host(&self, node: usize) -> String {
        format!("{}.{node}", self.subnet)
    }
    fn bridge(&self) -> String {
        format!("qb{}", std::process::id())
    }
    /// The name of the bridge's end of a node's veth pair.
    fn outside(&self, node: usize) -> String {
        format!("qv{}n{node}", std::process::id())
    }

    /// Drops all packets from `from` to `to`. The other direction stays open.
    pub fn drop_packets(&self, from: usize, to: usize) {
        let [family, table, chain, verdict] = CHAIN;
        self.nft(to, &format!("add rule {family} {table} {chain} ip saddr {} {verdict}", self.host(from)));
    }

    /// Drops all packets between the two sides.
    pub fn part(&self, one: &[usize], other: &[usize]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.drop_packets(a, b);
            self.drop_packets(b, a);
        }
    }

    /// Restores all links.
    pub fn mend(&self) {
        let [family, table, chain, _] = CHAIN;
        (1..=self.nodes).for_each(|node| self.nft(node, &format!("flush chain {family} {table} {chain}")));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The veth pairs go with their namespaces.
        (1..=self.nodes).for_each(|node| drop(run("ip", &format!("netns del {}", self.space(node)))));
        (1..=self.nodes).for_each(|node| drop(run("ip", &format!("link del {}", self.outside(node)))));
        run("ip", &format!("link del {}", self.bridge()));
    }
}

/// Removes the leftovers of runs that were killed.
fn remove_leftovers() {
    let spaces = String::from_utf8_lossy(&run("ip", "netns list").stdout).into_owned();
    for space in spaces.lines().filter_map(|line| line.split(' ').next()) {
        let process = space.strip_prefix(SPACE).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if let Some(process) = process.filter(|process| !Path::new(&format!("/proc/{process}")).exists()) {
            run("ip", &format!("netns del {space}"));
            run("ip", &format!("link del qb{process}"));
        }
    }
}
