//! Detects clients of this node that flood it or cause many errors, once a second. No other node sees these
//! clients, so this node's score alone decides.
//!
//! A host is suspected above three failed authentications or protocol errors a second.

use super::activity::ClientSample;
use super::baseline::median;
use super::cusum::Alarm;
use super::detector::NORMAL_MAX;
use super::report::{Cause, SuspectClient, Suspicion, host_of};
use super::sensor::Now;
use quorate_core::base::SortedMap;

const STEP_US: u64 = 1_000_000;
/// The maximum number of connections, and of hosts, that are tracked.
const TRACKED_MAX: usize = 4096;
/// A connection is forgotten after this many idle seconds.
const IDLE_MAX: u32 = 60;
/// A connection floods if its rate is this many times both its usual rate and the median rate of the others,
/// and at least `FLOOD_RATE_MIN`.
const FLOOD_FACTOR: f32 = 10.0;
const FLOOD_RATE_MIN: f32 = 2000.0;
/// The usual rate is known after this many active seconds.
const ACTIVE_MIN: u32 = 8;
/// A flood is detected only if at least this many other connections are active, for comparison.
const OTHERS_MIN: usize = 2;

#[derive(Default)]
struct Connection {
    address: String,
    /// The commands since the last step.
    commands: u64,
    /// Commands per second in the last step. `usual` is the moving average.
    rate: f32,
    usual: f32,
    /// The number of seconds with normal traffic, up to `IDLE_MAX`.
    active: u32,
    /// The number of seconds in a row without a command.
    idle: u32,
    alarm: Alarm,
}

/// Errors are counted per host, because most of them end their connection.
#[derive(Default)]
struct Host {
    /// The last connection with an error.
    client: u64,
    address: String,
    /// The errors since the last step.
    errors: u64,
    /// Errors per second in the last step.
    rate: f32,
    alarm: Alarm,
}

#[derive(Default)]
pub(super) struct Clients {
    connections: SortedMap<u64, Connection>,
    hosts: SortedMap<String, Host>,
    stepped_at: u64,
}

impl Clients {
    pub fn observe(&mut self, sample: &ClientSample) {
        if self.connections.len() < TRACKED_MAX || self.connections.contains_key(&sample.client) {
            let new = || Connection { address: sample.address.clone(), ..Connection::default() };
            self.connections.entry(sample.client).or_insert_with(new).commands += sample.commands;
        }
        let name = host_of(&sample.address);
        if 0 < sample.errors && (self.hosts.len() < TRACKED_MAX || self.hosts.contains_key(name)) {
            let host = self.hosts.entry(name.to_string()).or_default();
            (host.client, host.address) = (sample.client, sample.address.clone());
            host.errors += sample.errors;
        }
    }

    /// Once a second, computes the rates and updates the alarms.
    pub fn tick(&mut self, now: Now) {
        if now.us < self.stepped_at + STEP_US {
            return;
        }
        let seconds = (now.us - std::mem::replace(&mut self.stepped_at, now.us)) as f32 / 1e6;
        self.connections
            .values_mut()
            .for_each(|one| one.rate = std::mem::take(&mut one.commands) as f32 / seconds);
        let mut rates: Vec<f32> =
            self.connections.values().map(|one| one.rate).filter(|rate| 0.0 < *rate).collect();
        let typical = median(&mut rates).filter(|_| OTHERS_MIN < rates.len());
        self.connections.retain(|_, connection| connection.step(now, typical));
        self.hosts.retain(|_, host| {
            host.rate = std::mem::take(&mut host.errors) as f32 / seconds;
            host.alarm.add(now, host.rate);
            !host.alarm.is_zero()
        });
    }

    pub fn suspects(&self) -> impl Iterator<Item = SuspectClient> {
        let floods = self.connections.iter().filter_map(|(client, Connection { address, rate, usual, alarm, .. })| {
            let (score, since) = alarm.raised()?;
            let explanation =
                format!("it sends {rate:.0} commands a second instead of its usual {usual:.0}, and far more than other clients");
            let suspicion = Suspicion { score, cause: Cause::Flooding, since, explanation };
            Some(SuspectClient { client: *client, address: address.clone(), suspicion })
        });
        floods.chain(self.hosts.values().filter_map(|Host { client, address, rate, alarm, .. }| {
            let (score, since) = alarm.raised()?;
            let explanation =
                format!("its host causes {rate:.0} failed authentications or protocol errors a second");
            let suspicion = Suspicion { score, cause: Cause::Errors, since, explanation };
            Some(SuspectClient { client: *client, address: address.clone(), suspicion })
        }))
    }
}

impl Connection {
    /// Updates the alarm and the usual rate. `typical` is the median rate of the active connections, if there
    /// are enough of them. Returns whether to keep tracking the connection.
    fn step(&mut self, now: Now, typical: Option<f32>) -> bool {
        let limit = typical.map(|typical| FLOOD_RATE_MIN.max(FLOOD_FACTOR * typical.max(self.usual)));
        let evidence =
            limit.filter(|_| ACTIVE_MIN <= self.active).map_or(0.0, |limit| NORMAL_MAX * self.rate / limit);
        self.alarm.add(now, evidence);
        self.idle = if self.rate == 0.0 { self.idle + 1 } else { 0 };
        if self.idle == 0 && evidence <= NORMAL_MAX {
            self.active = (self.active + 1).min(IDLE_MAX);
            // A flood that begins while all clients are busy must not become the usual rate.
            let rate = if self.active <= ACTIVE_MIN { self.rate } else { self.rate.min(2.0 * self.usual) };
            self.usual += (rate - self.usual) / self.active as f32;
        }
        // Forget short-lived connections sooner, so that they do not fill the table.
        self.idle < IDLE_MAX.min(1 + 8 * self.active.saturating_sub(1))
    }
}
