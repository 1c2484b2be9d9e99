//! Simulates the operator's commands, and carries admin requests to the real server code.
//!
//! A request may be delayed, even beyond its client's timeout. It may be lost, and so may its reply or the
//! rest of a stream. Network splits cut the requests between nodes, but not the operator's.

use super::disk::Disk;
use super::event::Event;
use super::node::{Node, admin_address};
use super::process::{Dial, Process};
use super::world::{MS, World};
use quorate_core::base::{Instant, SortedMap, Stamp};
use quorate_replica::sync::env::{self, Receiver, Sender};
use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

/// In a run that resets connections, one in this many requests is lost, and the same share of replies.
const LOST_ONE_IN: u64 = 40;
/// The writes of a response that are in flight.
const WINDOW: usize = 16;
/// How long a connection that has lost something stays open, unless it is reset at once.
const SILENCE: Duration = Duration::from_secs(30);
/// The operator's wall clock at time 0. It is near those of the nodes.
const WALL_MS: u64 = 1_005_000;

/// The operator's machine.
#[derive(Default)]
pub(super) struct Workstation {
    commands: SortedMap<u64, Command>,
    last_id: u64,
    disk: Disk,
}

struct Command {
    process: Process,
    /// Set when the command's main task has returned.
    has_ended: Rc<Cell<bool>>,
    /// The time of the turn that is scheduled for it.
    wake_at: Option<u64>,
}

/// The faults that the network injects into one connection.
struct ConnectionFault {
    /// The delays of the request and of the response.
    delays: [Duration; 2],
    is_request_lost: bool,
    /// How many writes of the response arrive.
    delivered: u64,
    /// How long the connection stays open after a loss.
    silence: Duration,
}

impl World {
    /// Starts a command on the operator's machine. Its tasks end with `main`.
    pub(super) fn spawn_process(&mut self, main: impl Future<Output = ()> + 'static) -> u64 {
        let (process, has_ended) = (
            Process::new(self.prng.next_u64(), Duration::ZERO, 0).with_sizes(self.common.sizes),
            Rc::new(Cell::new(false)),
        );
        let ended = has_ended.clone();
        process.spawn(async move {
            main.await;
            ended.set(true);
        });
        self.workstation.last_id += 1;
        self.workstation
            .commands
            .insert(self.workstation.last_id, Command { process, has_ended, wake_at: None });
        self.workstation.last_id
    }

    /// Kills a command. The requests that it has sent still arrive.
    pub(super) fn kill_process(&mut self, id: u64) {
        self.workstation.commands.remove(&id);
    }

    pub(super) fn is_running(&self, id: u64) -> bool {
        self.workstation.commands.contains_key(&id)
    }

    /// Gives a command its turn, if that is still scheduled for now.
    pub(super) fn run_process(&mut self, id: u64) {
        let Workstation { commands, disk, .. } = &mut self.workstation;
        let Some(command) = commands.get_mut(&id).filter(|it| it.wake_at == Some(self.now)) else { return };
        command.wake_at = None;
        let entered = command.process.enter(Instant(self.now), Stamp(WALL_MS + self.now / MS), disk);
        command.process.run(|| ());
        drop(entered);
        let dials = command.process.take_dials();
        if command.has_ended.get() {
            self.kill_process(id);
        }
        dials.into_iter().for_each(|dial| self.dial_admin(None, dial));
    }

    /// Sends the nodes' admin requests, and schedules a turn for each node or command that has a task to run.
    pub(super) fn schedule_processes(&mut self) {
        for node in 0..self.nodes.len() {
            let dials =
                self.nodes[node].instance.as_ref().map(|instance| instance.admin_thread.process.take_dials());
            dials.into_iter().flatten().for_each(|dial| self.dial_admin(Some(node), dial));
        }
        let soon = self.now + 1000;
        for node in 0..self.nodes.len() {
            let is_woken = self.nodes[node]
                .instance
                .as_ref()
                .is_some_and(|instance| instance.admin_thread.process.is_woken());
            if is_woken && self.outside[node].paused_until <= self.now {
                self.wake(node, soon);
            }
        }
        let earlier = |(id, command): (&u64, &mut Command)| {
            let at = command.process.deadline()?.0.max(soon);
            command.wake_at.is_none_or(|planned| at < planned).then(|| (*id, *command.wake_at.insert(at)))
        };
        let due: Vec<_> = self.workstation.commands.iter_mut().filter_map(earlier).collect();
        due.into_iter().for_each(|(id, at)| self.plan(at, Event::Process { id }));
    }

    /// Opens a connection to an admin endpoint, and has the request served with random faults. `from` is the
    /// calling node, or `None` for the operator. Across a network split or to a dead host, the caller gets no
    /// answer.
    fn dial_admin(&mut self, from: Option<usize>, Dial { address, request, connected }: Dial) {
        let listens = |node: &Node| {
            node.instance.as_ref().is_some_and(|instance| instance.directory.config().admin.listen == address)
        };
        let listener = self.nodes.iter().position(listens);
        let host = listener.or_else(|| (0..self.nodes.len()).find(|node| admin_address(*node) == address));
        let is_cut =
            |(from, to)| from != to && !(self.network.is_up(from, to) && self.network.is_up(to, from));
        if from.zip(host).is_some_and(is_cut) || host.is_some_and(|host| self.outside[host].dark) {
            from.and(host).into_iter().for_each(|host| self.outside[host].was_silent = true);
            return;
        }
        let Some(node) = listener else { return connected.give(Err(ErrorKind::ConnectionRefused.into())) };
        if self.trace.is_some() {
            let line =
                String::from_utf8_lossy(request.split(|byte| *byte == b'\r').next().unwrap_or_default());
            self.say_of(node, format_args!("< {line}"));
        }
        let (fate, (to_client, response), (to_network, written)) =
            (self.draw_fate(), env::channel(WINDOW), env::channel(1));
        connected.give(Ok(response));
        let instance = self.nodes[node].instance.as_ref().expect("it listens");
        let endpoint = instance.services.endpoint.clone();
        instance.admin_thread.process.spawn(async move {
            env::sleep(fate.delays[0]).await;
            if fate.is_request_lost {
                return env::sleep(fate.silence).await;
            }
            env::detach(endpoint.serve(request, to_network));
            relay(&written, &to_client, &fate).await;
        });
    }

    fn draw_fate(&mut self) -> ConnectionFault {
        let (prng, swarm) = (&mut self.prng, &self.swarm);
        let delays = [(); 2].map(|()| {
            let most = if prng.chance(swarm.late_per_mille, 1000) { 6_000_000 } else { swarm.delay_us };
            Duration::from_micros(1 + prng.below(most.max(1)))
        });
        let [is_request_lost, is_cut] = [(); 2].map(|()| 0 < swarm.reset && prng.chance(1, LOST_ONE_IN));
        let delivered = if is_cut { prng.below(2) * prng.below(16) } else { u64::MAX };
        ConnectionFault { delays, is_request_lost, delivered, silence: SILENCE * prng.below(2) as u32 }
    }
}

/// Passes the server's response to the client, with the connection's delay and loss.
async fn relay(written: &Receiver<Vec<u8>>, to_client: &Sender<Vec<u8>>, fate: &ConnectionFault) {
    let mut count = 0;
    while let Some(bytes) = written.recv().await {
        if count == 0 {
            env::sleep(fate.delays[1]).await;
        }
        if count == fate.delivered {
            return env::sleep(fate.silence).await;
        }
        if !to_client.send(bytes).await {
            return;
        }
        count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::super::Swarm;
    use super::super::node::admin_access;
    use super::*;
    use quorate_runtime::http::client::{ClientError, HTTP_TIMEOUT};

    fn client(node: usize) -> env::Client {
        env::Client::new(&admin_address(node), HTTP_TIMEOUT, &admin_access())
    }

    fn command<T: 'static>(world: &mut World, main: impl Future<Output = T> + 'static) -> T {
        let (sender, result) = env::channel(1);
        let id = world.spawn_process(async move { _ = sender.send(main.await).await });
        while world.is_running(id) {
            world.tick();
        }
        result.try_recv().unwrap()
    }

    fn cluster() -> World {
        let mut swarm = Swarm::calm(3);
        (swarm.clients, swarm.think_us) = (1, 500_000);
        let mut world = World::new(1, swarm);
        command(&mut world, env::sleep(Duration::from_secs(2)));
        world
    }

    #[test]
    fn a_command_reaches_the_real_routes_and_their_files_survive_a_loss_of_power() {
        let mut world = cluster();
        let key = command(&mut world, async {
            assert_eq!(client(1).status().await.unwrap().peers.iter().filter(|peer| peer.up).count(), 2);
            client(1).get("/readyz").await.unwrap();
            let refused = env::Client::new(&admin_address(0), HTTP_TIMEOUT, &admin_access().without_token())
                .post("/keys/next")
                .await;
            assert!(matches!(refused, Err(ClientError::Refused { status: 401, .. })), "{refused:?}");
            client(0).post("/keys/next").await.unwrap()
        });
        world.crash(0, true);
        command(&mut world, async move {
            assert!(matches!(client(0).post("/keys/next").await, Err(ClientError::Connect { .. })));
            assert_eq!(client(0).post("/keys/next").await.unwrap(), key);
        });
    }

    #[test]
    fn losses_and_replies_are_a_function_of_the_seed() {
        let run = || {
            let mut world = cluster();
            world.swarm.reset = 1;
            let ask = |turn: usize| async move {
                let reply = if turn < 30 {
                    client(turn % 3).get("/statusz").await
                } else {
                    client(0).post("/keys/next").await
                };
                (reply.map_err(|error| matches!(error, ClientError::Unknown { .. })), env::unix_time())
            };
            command(&mut world, env::join_all((0..200).map(ask)))
        };
        let replies = run();
        assert!(
            replies.iter().any(|(reply, _)| reply.is_ok())
                && replies.iter().any(|(reply, _)| *reply == Err(true))
        );
        assert_eq!(replies, run());
    }
}
