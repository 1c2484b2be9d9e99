//! The labelled faults of the evaluation. Each begins at a known time, lasts until the run ends, and has one culprit.

use quorate_learn::detect::{Cause, Random};

/// Makes the enum and its table from one list.
macro_rules! faults {
    ($($variant:ident $name:literal $half:ident $target:ident [$($cause:ident)*] $doc:literal)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Fault { $(#[doc = $doc] $variant,)* }

        impl Fault {
            /// Every kind.
            pub const ALL: &[Fault] = &[$(Fault::$variant),*];

            /// The name in reports.
            pub fn name(self) -> &'static str {
                match self { $(Fault::$variant => $name,)* }
            }
            /// Whether the kind is used for tuning, or held out.
            pub fn half(self) -> Half {
                match self { $(Fault::$variant => Half::$half,)* }
            }
            pub(super) fn target(self) -> Target {
                match self { $(Fault::$variant => Target::$target,)* }
            }
            /// The causes that describe it correctly.
            pub(super) fn causes(self) -> &'static [Cause] {
                match self { $(Fault::$variant => &[$(Cause::$cause),*],)* }
            }
        }
    };
}

faults! {
    Crash "crash" Tuning Node [Unreachable] "The process ends, and its connections close."
    SlowDisk "slow-disk" Tuning Node [SlowDisk] "Each log write takes 30 to 300 ms longer."
    SlowNode "slow-node" Tuning Node [SlowResponse] "The node lacks CPU: everything waits 50 to 200 ms on average."
    ClockStep "clock-step" Tuning Node [ClockSkew] "The wall clock jumps by 2 to 60 s."
    SilentNode "silent-node" Tuning Node [Silent] "The node answers probes, but sends no consensus messages."
    SlowLink "slow-link" Tuning Link [SlowResponse] "Both directions of a link take 50 to 250 ms longer."
    FlappingLink "flapping-link" Tuning Link [Flapping] "A connection is lost for 300 ms every 2 to 5 s."
    ScaledGradient "scaled-gradient" Tuning Worker [Outlier] "A worker multiplies its gradient by -4 to -20."
    ClientFlood "client-flood" Tuning Client [Flooding] "A client sends 20,000 to 100,000 commands a second."
    Freeze "freeze" HeldOut Node [Unreachable] "The process stops, and its connections time out."
    PausingNode "pausing-node" HeldOut Node [SlowResponse] "The process stops for 400 to 1,000 ms every 1.5 to 2.5 s."
    DegradingDisk "degrading-disk" HeldOut Node [SlowDisk] "Log writes slow down by 1 to 4 ms each second."
    StallingDisk "stalling-disk" HeldOut Node [SlowDisk] "The disk stalls for 400 to 1,000 ms every 1.5 to 2.5 s."
    ClockDrift "clock-drift" HeldOut Node [ClockSkew] "The wall clock runs 3 to 10 % fast or slow."
    InvalidMessages "invalid-messages" HeldOut Node [Violations] "The node sends each peer 2 to 8 invalid messages a second."
    OneWayLink "one-way-link" HeldOut Link [Unreachable] "One direction of a link drops everything."
    LossyLink "lossy-link" HeldOut Link [SlowResponse Flapping Unreachable] "A link loses 10 to 30 % of its packets, which TCP sends again."
    DegradingLink "degrading-link" HeldOut Link [SlowResponse] "Both directions of a link slow down by 1 to 4 ms each second."
    SelectiveSilence "selective-silence" HeldOut Link [Silent] "A node answers all probes, but sends one peer no consensus messages."
    NoisyWorker "noisy-worker" HeldOut Worker [Outlier] "A worker adds noise of 4 to 20 times the honest amount."
}

/// Thresholds are chosen on the tuning half only.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Half {
    /// The faults and clean runs on which the thresholds were chosen.
    Tuning,
    /// The others.
    HeldOut,
}

/// The kind of culprit that a correct alarm names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    Node,
    Link,
    Worker,
    Client,
}

/// One fault in one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Injection {
    pub fault: Fault,
    pub start_us: u64,
    /// The faulty node, or the sending end of the link, or the node that has the worker or the client.
    pub node: usize,
    /// The other end of the link.
    pub other: usize,
    /// Where in its range the fault's strength lies, from 0 to 1.
    strength: f32,
    /// The direction of a clock's error.
    pub sign: f32,
}

impl Injection {
    pub fn draw(fault: Fault, nodes: usize, random: &mut Random) -> Injection {
        let node = random.below(nodes);
        Injection {
            fault,
            start_us: (random.between(20.0, 40.0) * 1e6) as u64,
            node,
            other: (node + 1 + random.below(nodes - 1)) % nodes,
            strength: random.unit(),
            sign: if random.chance(0.5) { 1.0 } else { -1.0 },
        }
    }

    /// The end of the run. A fault that is not detected by then counts as missed.
    pub fn end_us(&self) -> u64 {
        let is_gradual =
            matches!(self.fault, Fault::DegradingDisk | Fault::DegradingLink | Fault::ClockDrift);
        self.start_us + if is_gradual { 60_000_000 } else { 30_000_000 }
    }

    /// The fault's strength within a range, on a logarithmic scale.
    pub fn within(&self, low: f32, high: f32) -> f32 {
        low * (high / low).powf(self.strength)
    }

    /// The seconds since the fault began.
    pub fn seconds(&self, now_us: u64) -> f32 {
        now_us.saturating_sub(self.start_us) as f32 / 1e6
    }

    /// Whether the faulty link is the one between these two nodes.
    pub fn joins(&self, one: usize, other: usize) -> bool {
        [(one, other), (other, one)].contains(&(self.node, self.other))
    }
}
