//! [`Estimate`]: a prediction together with its *band*, the range in which a real measurement is likely to fall.

use super::calibrate::Model;
use quorate_bench::units::grouped;
use quorate_sim::capacity::{Calibration, Prediction, Setup};

/// The band's ends are simulated on hosts that are slower and faster by this factor. So the band is narrow
/// where the network or the configured disk latency is the limit.
const HOST_FACTOR: f64 = 1.3;
/// The band is then widened by this factor, to allow for effects that the model ignores.
const MODEL_FACTOR: f64 = 1.15;

pub(super) struct Estimate {
    pub partitions: usize,
    pub prediction: Prediction,
    /// The band of the throughput, as its low and high end.
    pub per_second: [f64; 2],
    /// The band of the median latency.
    pub p50_us: [f64; 2],
}

impl Estimate {
    pub fn around(
        prediction: Prediction,
        setup: &Setup,
        partitions: usize,
        Model { calibration, roles, .. }: &Model,
    ) -> Estimate {
        let run = |setup: &Setup, factor: f64| {
            let Calibration { slowdown, loopback_us, sync_us, .. } = *calibration;
            let (slowdown, loopback_us, sync_us) =
                (slowdown * factor, loopback_us * factor, sync_us.map(|us| us * factor));
            setup.predict_with_roles(
                partitions,
                &Calibration { slowdown, loopback_us, sync_us, ..calibration.clone() },
                roles,
            )
        };
        let ends = std::thread::scope(|scope| {
            let slow = scope.spawn(|| run(setup, HOST_FACTOR));
            [run(setup, 1.0 / HOST_FACTOR), slow.join().expect("the simulation ends")]
        });
        let band = |figure: fn(&Prediction) -> f64| {
            let [a, b, c] = [&ends[0], &prediction, &ends[1]].map(figure);
            [a.min(b).min(c), a.max(b).max(c)]
        };
        let widen = |[low, high]: [f64; 2]| [rounded(low / MODEL_FACTOR), rounded(high * MODEL_FACTOR)];
        let (rates, offered) = (band(|it| it.per_second), setup.rate.map_or(f64::MAX, |rate| rate as f64));
        let mut per_second = widen(rates).map(|rate| rate.min(offered));
        if rates[0] == offered {
            // The slow host keeps up, so only a higher rate shows its headroom.
            let higher = (offered * MODEL_FACTOR).ceil();
            let reached = run(&Setup { rate: Some(higher as u64), ..setup.clone() }, HOST_FACTOR).per_second;
            per_second[0] =
                if higher <= reached { offered } else { rounded(reached / MODEL_FACTOR).min(offered) };
        }
        Estimate { partitions, per_second, p50_us: widen(band(|it| it.latency_us[0])), prediction }
    }

    pub fn rates(&self) -> String {
        let [low, high] = self.per_second.map(grouped);
        if low == high { low } else { format!("{low} to {high}") }
    }
}

/// Two significant digits.
pub(super) fn rounded(value: f64) -> f64 {
    format!("{value:.1e}").parse().unwrap_or(value)
}

/// Formats the predicted throughput. It is rounded, unless the cluster keeps up with the offered rate.
pub(super) fn rate(prediction: &Prediction) -> String {
    grouped(if prediction.bottleneck == "none" {
        prediction.per_second
    } else {
        rounded(prediction.per_second)
    })
}

pub(super) fn duration(us: f64) -> String {
    match rounded(us) {
        us @ ..1e3 => format!("{us} us"),
        us @ ..1e6 => format!("{} ms", us / 1e3),
        us => format!("{} s", us / 1e6),
    }
}
