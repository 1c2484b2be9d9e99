//! Divides a shard's work among its *roles*, the stages of its pipeline ([`RoleWork`]), and the roles among
//! the threads of a node's real layout ([`Layout`]).

use super::Work;
use quorate_node::startup::placement::Placement;
use quorate_runtime::config::cores::{Cores, Role};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::{Index, IndexMut, RangeInclusive};

pub(super) const ROLES: usize = Role::ALL.len();

/// The work of each role.
#[derive(Clone, Default)]
pub(super) struct RoleWork(Box<[Work; ROLES]>);

/// How much more each role costs than the work that the model counts for it. A role that is not named has the factor 1.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RoleFactors(pub(super) BTreeMap<String, f64>);

/// The threads of one shard. A role that several threads have is split evenly among them.
pub(super) struct Layout {
    pub threads: Vec<Vec<Role>>,
    /// The thread that runs the protocol cores.
    pub replica: usize,
    /// For each role, the threads that run it.
    owners: [Vec<usize>; ROLES],
    factors: [f64; ROLES],
}

impl Index<Role> for RoleWork {
    type Output = Work;
    fn index(&self, role: Role) -> &Work {
        &self.0[role as usize]
    }
}

impl IndexMut<Role> for RoleWork {
    fn index_mut(&mut self, role: Role) -> &mut Work {
        &mut self.0[role as usize]
    }
}

impl RoleWork {
    pub fn total(&self) -> Work {
        self.0.iter().copied().fold(Work::default(), Work::plus)
    }

    /// The microseconds of each role.
    pub fn at(&self, costs: Work) -> [f64; ROLES] {
        self.0.map(|work| work.at(costs))
    }

    /// Counts a frame between peers. Each of its bytes is copied by `socket`, and authenticated by `codec`, which also has half of the work
    /// for each message.
    pub fn add_frame(&mut self, [socket, codec]: [Role; 2], messages: usize, bytes: usize) {
        self[socket].frame += 1.0;
        for role in [socket, codec] {
            self[role].kilobyte += bytes as f64 / 2000.0;
        }
        for role in [codec, Role::Replica] {
            self[role].message += messages as f64 / 2.0;
        }
    }
}

impl RoleFactors {
    pub(super) const RANGE: RangeInclusive<f64> = 0.25..=4.0;

    /// Reads the field `roles` of the JSON that `plan calibrate` writes. Without that field, every factor is
    /// 1.
    pub fn parse(calibration: &str) -> Result<RoleFactors, String> {
        #[derive(Deserialize)]
        struct File {
            #[serde(default)]
            roles: RoleFactors,
        }
        let File { roles } = serde_json::from_str(calibration).map_err(|why| why.to_string())?;
        for (name, factor) in &roles.0 {
            if Role::ALL.iter().all(|role| role.agent() != name) {
                return Err(format!("`roles` names `{name}`, which is not a role"));
            }
            if !RoleFactors::RANGE.contains(factor) {
                let (least, most) = RoleFactors::RANGE.into_inner();
                return Err(format!("the factor of `{name}` is {factor}, outside {least} to {most}"));
            }
        }
        Ok(roles)
    }

    /// The factors of the built-in calibration.
    pub fn built_in() -> RoleFactors {
        RoleFactors::parse(super::costs::DEFAULT).expect("a test reads it")
    }

    pub(super) fn of(&self, role: Role) -> f64 {
        self.0.get(role.agent()).copied().unwrap_or(1.0)
    }
}

impl Layout {
    pub fn new(count: usize, factors: &RoleFactors) -> Layout {
        let threads = Placement::of(&Cores::Number(count)).cores;
        let owners = Role::ALL
            .map(|role| (0..threads.len()).filter(|at| threads[*at].contains(&role)).collect::<Vec<_>>());
        // The costs were fitted on one thread, so its total needs no correction.
        let factors = Role::ALL.map(|role| if threads.len() == 1 { 1.0 } else { factors.of(role) });
        Layout { replica: owners[Role::Replica as usize][0], threads, owners, factors }
    }

    pub fn owners(&self, role: Role) -> &[usize] {
        &self.owners[role as usize]
    }

    /// The time that each owner of a role spends on `us` of its work.
    pub fn part_us(&self, role: Role, us: f64) -> f64 {
        us * self.factors[role as usize] / self.owners(role).len() as f64
    }

    /// The time that the replica's thread spends on the work of all roles.
    pub fn replica_us(&self, us: &[f64; ROLES]) -> f64 {
        self.threads[self.replica].iter().map(|role| self.part_us(*role, us[*role as usize])).sum()
    }

    /// The cost of one pass over a thread's agents, as a share of a pass over all roles.
    pub fn turn_share(&self, thread: usize) -> f64 {
        self.threads[thread].len() as f64 / ROLES as f64
    }
}
