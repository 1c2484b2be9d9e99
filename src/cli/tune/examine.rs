//! Finds the current value of each knob (host setting), and what to write to get the wanted one. It changes
//! nothing.
//!
//! The *housekeeping* CPUs are those that the node's data plane leaves to interrupts and other programs.

use super::catalog::{Compare, Kind, Knob};
use super::host::{Cpus, Mount, Root, idle_states, irqs, list_of, mask_of, short_mask};
use super::placement::Placement;
use super::probes;
use std::path::PathBuf;

/// One file, device or measurement of a knob.
#[derive(Debug, serde::Serialize)]
pub(super) struct Target {
    /// For a file, its path below the root.
    pub name: String,
    pub current: String,
    /// The wanted value, or `None` if the profile has none and the value is only reported.
    pub wanted: Option<String>,
    pub differs: bool,
    /// What `apply` writes into the file.
    #[serde(skip)]
    pub cure: Option<String>,
}

impl Target {
    fn reported(name: impl Into<String>, current: impl Into<String>) -> Target {
        Target { name: name.into(), current: current.into(), wanted: None, differs: false, cure: None }
    }
    /// Sets the wanted value. `holds` says whether the current value satisfies it.
    fn wanting(self, wanted: impl Into<String>, holds: bool) -> Target {
        Target { wanted: Some(wanted.into()), differs: !holds, ..self }
    }
    /// Sets the value that `apply` writes, if the current one differs.
    fn cured_by(self, value: impl Into<String>) -> Target {
        Target { cure: self.differs.then(|| value.into()), ..self }
    }
    fn one_of(self, values: &[String]) -> Target {
        let holds = values.contains(&self.current);
        match values.first() {
            Some(best) => self.wanting(values.join(" or "), holds).cured_by(best),
            None => self,
        }
    }
    fn at_least(self, least: Option<u64>) -> Target {
        let Some(least) = least else { return self };
        let holds =
            self.current == "unlimited" || self.current.parse().is_ok_and(|number: u64| least <= number);
        self.wanting(format!("at least {least}"), holds).cured_by(least.to_string())
    }
}

/// The part of a file's content that is its value, in the form in which it is written.
pub(super) fn value_of(path: &str, content: &str) -> String {
    match content.split_once('[').and_then(|(_, rest)| rest.split_once(']')) {
        Some((selected, _)) => selected.to_owned(),
        None if path.ends_with("ps_cpus") => short_mask(content),
        None => content.split_whitespace().collect::<Vec<_>>().join(" "),
    }
}

/// A host, and the devices and CPUs that a node would use on it.
pub(super) struct Host {
    pub root: Root,
    pub nics: Vec<String>,
    pub mount: Option<Mount>,
    /// Where to measure the disk; `None` if nothing may be measured.
    pub measured: Option<PathBuf>,
    pub placement: Placement,
}

impl Host {
    /// Returns a knob's targets on this host, which are none if the host lacks the knob. `wanted` is empty if
    /// the profile leaves the knob out.
    pub fn examine(&self, knob: &Knob, wanted: &[String]) -> Vec<Target> {
        let number = wanted.first().and_then(|text| text.parse::<u64>().ok());
        let word = wanted.first().map(String::as_str);
        let fact =
            |name: &str, current: Option<String>| current.map(|it| Target::reported(name, it).one_of(wanted));
        let mut targets = match knob.kind {
            Kind::File => self.files(knob, wanted, number),
            Kind::TcpBuffers => Vec::from_iter(self.tcp_buffers(&knob.path, number)),
            Kind::Limit => Vec::from_iter(self.limit(&knob.path).map(|target| target.at_least(number))),
            Kind::IoUring => Vec::from_iter(fact("io_uring_setup", probes::io_uring(&self.root))),
            Kind::Irqbalance => Vec::from_iter(fact("irqbalance", self.irqbalance())),
            Kind::NicQueues => self.nics.iter().filter_map(|nic| self.nic_queues(nic, number)).collect(),
            Kind::IrqAffinity => self.irq_affinity(word.is_some()),
            Kind::Rps => self.nics.iter().flat_map(|nic| self.rps(nic, word)).collect(),
            Kind::Xps => self.nics.iter().flat_map(|nic| self.xps(nic, word.is_some())).collect(),
            Kind::FileSystem | Kind::MountOptions | Kind::WriteBarriers => {
                self.mount.iter().map(|mount| of_mount(knob.kind, mount, wanted)).collect()
            }
            Kind::SyncLatency => Vec::from_iter(self.sync_latency(number)),
            Kind::CStates => self.cpus().iter().flat_map(|cpu| self.c_states(*cpu, number)).collect(),
            Kind::IsolatedCores => vec![self.isolated_cores(word.is_some())],
        };
        if knob.manual.is_some() {
            targets.iter_mut().for_each(|target| target.cure = None);
        }
        targets
    }

    /// The CPUs on which the data plane may run.
    fn cpus(&self) -> Cpus {
        if self.is_pinned() { self.placement.data_plane.clone() } else { self.root.online() }
    }
    fn is_pinned(&self) -> bool {
        !self.placement.data_plane.is_empty()
    }
    fn file(&self, path: &str) -> Option<Target> {
        self.root.read(path).map(|content| Target::reported(path, value_of(path, &content)))
    }

    fn files(&self, knob: &Knob, wanted: &[String], number: Option<u64>) -> Vec<Target> {
        let (placeholder, names) = if knob.path.contains("{disk}") {
            ("{disk}", self.mount.iter().flat_map(|mount| mount.disks.clone()).collect())
        } else if knob.path.contains("{cpu}") {
            ("{cpu}", self.cpus().iter().map(usize::to_string).collect())
        } else {
            ("{}", vec![String::new()])
        };
        let examine = |name: &String| {
            let path = knob.path.replace(placeholder, name);
            let target = self.file(&path)?;
            if knob.compare == Compare::AtLeast {
                return Some(target.at_least(number));
            }
            let choices = match &knob.choices {
                Some(choices) => self.root.read(&choices.replace(placeholder, name)),
                None => self.root.read(&path).filter(|content| content.contains('[')),
            };
            let is_offered = |value: &&String| {
                choices.as_ref().is_none_or(|all| all.split([' ', '[', ']']).any(|choice| choice == *value))
            };
            Some(target.one_of(&wanted.iter().filter(is_offered).cloned().collect::<Vec<_>>()))
        };
        names.iter().filter_map(examine).collect()
    }

    /// Examines the largest TCP buffer size. The file holds the smallest, the initial and the largest size.
    fn tcp_buffers(&self, path: &str, least: Option<u64>) -> Option<Target> {
        let sizes = self.file(path)?.current;
        let (others, largest) = sizes.rsplit_once(' ')?;
        let target = Target::reported(path, largest).at_least(least);
        Some(Target { cure: target.cure.as_ref().map(|largest| format!("{others} {largest}")), ..target })
    }

    fn limit(&self, name: &str) -> Option<Target> {
        let limits = self.root.read("proc/self/limits")?;
        let hard = limits.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().nth(1)?;
        Some(Target::reported(name, hard))
    }

    fn irqbalance(&self) -> Option<String> {
        let mut processes = self.root.list("proc").into_iter().filter(|name| name.parse::<u32>().is_ok());
        let runs =
            processes.any(|id| self.root.read(&format!("proc/{id}/comm")).as_deref() == Some("irqbalance"));
        self.is_pinned().then(|| if runs { "running" } else { "stopped" }.to_owned())
    }

    fn queues(&self, nic: &str, direction: &str) -> Vec<String> {
        self.root.paths(&format!("sys/class/net/{nic}/queues"), direction)
    }
    fn nic_queues(&self, nic: &str, least: Option<u64>) -> Option<Target> {
        let (count, useful) = (self.queues(nic, "rx-").len(), self.placement.housekeeping.len() as u64);
        (0 < count).then(|| Target::reported(nic, count.to_string()).at_least(least.map(|it| it.min(useful))))
    }

    /// The housekeeping CPUs on the card's NUMA node, or else all of them.
    fn housekeeping_near(&self, nic: &str) -> Cpus {
        let near = &self.placement.housekeeping & &self.root.cpus_near(nic);
        if near.is_empty() { self.placement.housekeeping.clone() } else { near }
    }

    fn irq_affinity(&self, is_wanted: bool) -> Vec<Target> {
        let mut targets = Vec::new();
        for nic in &self.nics {
            let cpus = self.housekeeping_near(nic);
            for (irq, cpu) in irqs(&self.root, nic).iter().zip(cpus.iter().cycle()) {
                let Some(target) = self.file(&format!("proc/irq/{irq}/smp_affinity_list")) else { continue };
                let holds = self.root.cpus(&target.name).is_subset(&self.placement.housekeeping);
                targets.push(match is_wanted && self.is_pinned() {
                    true => target
                        .wanting(format!("within {}", list_of(&self.placement.housekeeping)), holds)
                        .cured_by(cpu.to_string()),
                    false => target,
                });
            }
        }
        targets
    }

    /// Examines receive packet steering. With `housekeeping`, packets are steered to those CPUs only if the
    /// card has fewer queues than there are such CPUs.
    fn rps(&self, nic: &str, wanted: Option<&str>) -> Vec<Target> {
        let (queues, cpus) = (self.queues(nic, "rx-"), self.housekeeping_near(nic));
        let steers = wanted == Some("housekeeping") && queues.len() < cpus.len();
        let mask = Vec::from_iter(wanted.map(|_| if steers { mask_of(&cpus) } else { "0".into() }));
        queues
            .iter()
            .filter_map(|queue| Some(self.file(&format!("{queue}/rps_cpus"))?.one_of(&mask)))
            .collect()
    }

    /// Examines transmit packet steering, which should spread the online CPUs evenly over the card's queues.
    fn xps(&self, nic: &str, is_wanted: bool) -> Vec<Target> {
        let (queues, online) = (self.queues(nic, "tx-"), self.root.online());
        let examine = |(index, queue): (usize, &String)| {
            let mask = mask_of(&online.iter().copied().skip(index).step_by(queues.len()).collect());
            let wanted = Vec::from_iter((is_wanted && 1 < queues.len()).then_some(mask));
            Some(self.file(&format!("{queue}/xps_cpus"))?.one_of(&wanted))
        };
        queues.iter().enumerate().filter_map(examine).collect()
    }

    fn sync_latency(&self, most: Option<u64>) -> Option<Target> {
        let directory = self.measured.as_ref()?;
        let name = directory.display().to_string();
        Some(match (probes::sync_micros(directory), most) {
            (Err(error), _) => Target::reported(name, format!("not measured: {error}")),
            (Ok((median, tail)), most) => {
                let target = Target::reported(name, format!("{tail} (median {median})"));
                match most {
                    Some(most) => target.wanting(format!("at most {most}"), tail <= most),
                    None => target,
                }
            }
        })
    }

    /// Examines the `disable` file of each idle state of a CPU. A state whose exit latency exceeds `most`
    /// microseconds should be disabled.
    fn c_states(&self, cpu: usize, most: Option<u64>) -> Vec<Target> {
        let examine = |state: &String| {
            let latency: u64 = self.root.read(&format!("{state}/latency"))?.parse().ok()?;
            let target = self.file(&format!("{state}/disable"))?;
            let is_disabled = target.current == "1";
            let current = if is_disabled { "disabled".into() } else { format!("{latency} us") };
            let target = Target { current, ..target };
            Some(match most {
                Some(most) => {
                    target.wanting(format!("at most {most} us"), is_disabled || latency <= most).cured_by("1")
                }
                None => target,
            })
        };
        idle_states(&self.root, cpu).iter().filter_map(examine).collect()
    }

    fn isolated_cores(&self, is_wanted: bool) -> Target {
        let (isolated, used) = (self.root.isolated(), &self.placement.data_plane);
        let target = Target::reported(
            "isolcpus",
            if isolated.is_empty() { "none".into() } else { list_of(&isolated) },
        );
        if is_wanted && self.is_pinned() {
            target.wanting(list_of(used), used.is_subset(&isolated))
        } else {
            target
        }
    }
}

fn of_mount(kind: Kind, mount: &Mount, wanted: &[String]) -> Target {
    let has = |option: &str| mount.options.iter().any(|it| it == option);
    let current = match kind {
        Kind::FileSystem => &mount.file_system,
        Kind::WriteBarriers if has("nobarrier") || has("barrier=0") => "off",
        Kind::WriteBarriers => "on",
        _ => {
            let found =
                wanted.iter().map(String::as_str).chain(["noatime", "relatime"]).find(|option| has(option));
            found.unwrap_or("strictatime")
        }
    };
    Target::reported(&mount.point, current).one_of(wanted)
}
