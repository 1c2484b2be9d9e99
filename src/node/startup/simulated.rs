//! Assembles a node for the simulator. The snapshot managers, the admin endpoint, the queue of writes and the safeguards become tasks of the entered
//! [`env`](mod@env), and the simulator runs the agents.

use super::probe::NodeProbe;
use super::recovery::BootedShard;
use super::wiring::Wired;
use super::{STALL_AFTER, assembly, safeguards, snapshots};
use crate::admin::server::Endpoint;
use crate::admin::service;
use crate::event_loop::REPORT_EVERY;
use crate::event_loop::reporting::{Reporters, Watch};
use crossbeam::channel::Receiver;
use quorate_control::{healing, network_split};
use quorate_core::base::Instant;
use quorate_replica::error::RunError;
use quorate_replica::events::EventSink;
use quorate_replica::groups::Directory;
use quorate_replica::identity::keys::Maker;
use quorate_replica::probe::{GroupAccess, Probe};
use quorate_replica::status::Status;
use quorate_replica::status::snapshot_requests::ManagerBell;
use quorate_replica::sync::env;
use quorate_runtime::config::HealingMode;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::Driver;
use quorate_runtime::meter::MetricsBoard;
use std::sync::Arc;

pub use snapshots::check_of;

/// All parts of a simulated node except its agents.
pub struct Services {
    pub status: Arc<Status>,
    /// Reaches all shards and groups.
    pub probe: Arc<dyn Probe>,
    /// Serves admin connections.
    pub endpoint: Endpoint,
    removed: Receiver<()>,
    /// Publishes the status and metrics. There is one for each shard.
    watches: Vec<Watch>,
    report_at: Instant,
}

impl Services {
    /// Starts the tasks. `wire` connects the agents of each shard, and must move the agents out of the
    /// `Wired` that it returns.
    pub fn start(
        directory: &Directory,
        booted: Vec<BootedShard>,
        token: Token,
        events: &EventSink,
        mut wire: impl FnMut(u8, BootedShard, ManagerBell) -> Wired,
    ) -> Result<Services, RunError> {
        let (config, superblock) = (directory.config(), booted[0].rest.superblock);
        let status = Arc::new(Status::new(booted.len(), STALL_AFTER, assembly::facts(config, &booted[0])));
        let (board, limits) = (Arc::new(MetricsBoard::new(booted.len())), snapshots::limits(directory));
        let (mut watches, mut managers, mut probes, mut makers) = (vec![], vec![], vec![], vec![]);
        let mut first = None;
        super::log_recovery(&booted, events);
        for (booted, shard) in booted.into_iter().zip(0..) {
            assembly::restore_evidence(&status, &booted);
            let (bell, found, is_direct) =
                (ManagerBell::default(), booted.snapshots.clone(), !booted.log.is_buffered());
            let wired = wire(shard, booted, bell.clone());
            let reporters = assembly::reporters(&wired, shard, is_direct);
            let Wired { manager_ports, probe, keys, reporter, links, levels, caller, .. } = wired;
            let reporters =
                Reporters { links: Some(links), replica: (shard == 0).then_some(reporter), ..reporters };
            watches.push(Watch::new(
                shard.into(),
                status.clone(),
                board.clone(),
                events.clone(),
                &[],
                &[],
                reporters,
            ));
            managers.push(snapshots::for_shard(
                directory,
                shard,
                manager_ports,
                bell,
                found,
                &limits,
                (&status, events),
            ));
            probes.push(probe);
            makers.push(keys);
            first.get_or_insert((levels, caller));
        }
        let (levels, caller) = first.expect("a node has a shard");
        let (task, removed) = safeguards::simulated(directory, superblock, levels)?;
        env::detach(task);
        let probe = NodeProbe::new(probes, GroupAccess { directory: directory.clone(), caller });
        let keys = makers.into_iter().reduce(Maker::merge).expect("a node has a shard");
        let access = Access::plain().with_token(token);
        let mut context = assembly::context(directory, status.clone(), board, probe, keys, access.clone());
        env::detach(network_split::connect_queue(&mut context, events)?());
        let (context, counts) = service::start_tasks(context, managers, events.clone(), true);
        let (probe, endpoint) = (context.probe.clone(), Endpoint::new(context, counts));
        if config.healing.mode != HealingMode::Off {
            env::detach(healing::run(status.clone(), probe.clone(), access));
        }
        Ok(Services { status, probe, endpoint, removed, watches, report_at: Instant::ZERO })
    }

    /// Publishes the status after a pass over the agents, as an event loop does. Their metrics are left out, for speed.
    pub fn publish(&mut self, driver: &dyn Driver) {
        for watch in &mut self.watches {
            watch.beat();
            watch.look();
        }
        if self.report_at <= driver.now() {
            self.report_at = driver.now().after(REPORT_EVERY);
            self.watches.iter_mut().for_each(|watch| watch.report(&[], driver));
        }
    }

    /// Whether the node has noticed its removal from the cluster, and is to stop.
    pub fn is_removed(&self) -> bool {
        !self.removed.is_empty()
    }
}
