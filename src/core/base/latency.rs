//! Estimates a group's latency and derives the retransmission timeout from it. See Paxson and others,
//! "Computing TCP's Retransmission Timer", RFC 6298, and Karn and Partridge, "Improving Round-Trip Time
//! Estimates in Reliable Transport Protocols", SIGCOMM 1987.
//!
//! A fixed timeout fails under load. A group of twenty replicas that is short of CPU takes a second to
//! answer. A sender that retries after 200 ms makes every replica process each signed request twice.
//! Likewise, a replica that asks for missed messages whenever a slot takes longer than on an idle machine
//! keeps all the others busy answering.

use std::time::Duration;

/// A latency estimate for one kind of request, and the retransmission timeout (`silence`) that follows from
/// it.
#[derive(Clone, Debug)]
pub struct Latency {
    /// The minimum retransmission timeout.
    least: Duration,
    /// The maximum retransmission timeout. After this time no caller still waits for the answer.
    most: Duration,
    /// The smoothed latency and the smoothed deviation. `None` before the first sample.
    known: Option<(Duration, Duration)>,
    /// How often the timeout has doubled since the last sample.
    doublings: u32,
}

impl Latency {
    /// Creates an estimate without samples, whose timeout stays between `least` and `most`.
    pub fn new(least: Duration, most: Duration) -> Latency {
        Latency { least: least.min(most), most, known: None, doublings: 0 }
    }
    /// Records the latency of a request that was sent only once. A retransmitted request gives no sample,
    /// because its answer may belong to any of the copies (Karn's algorithm).
    pub fn sample(&mut self, took: Duration) {
        // Cap the sample: a process that was suspended for an hour says nothing about future latency.
        let took = took.min(self.most);
        let known = match self.known {
            None => (took, took / 2),
            Some((smoothed, deviation)) => {
                let deviation = (3 * deviation + smoothed.abs_diff(took)) / 4;
                ((7 * smoothed + took) / 8, deviation)
            }
        };
        (self.known, self.doublings) = (Some(known), 0);
    }
    /// Doubles the timeout, because a request was not answered in time. The longer timeout applies until the
    /// next sample. Otherwise a group that has become permanently slow would get every request twice, and
    /// would never yield a sample.
    pub fn back_off(&mut self) {
        if self.silence() < self.most {
            self.doublings += 1;
        }
    }
    /// Returns the minimum retransmission timeout.
    pub fn least(&self) -> Duration {
        self.least
    }
    /// Returns the smoothed latency, or zero before the first sample.
    pub fn smoothed(&self) -> Duration {
        self.known.map_or(Duration::ZERO, |(smoothed, _)| smoothed)
    }
    /// Returns the smoothed latency, clamped to the minimum and maximum timeout.
    pub fn usual(&self) -> Duration {
        self.smoothed().max(self.least).min(self.most)
    }
    /// Returns the retransmission timeout: how long to wait for an answer before sending a request again.
    pub fn silence(&self) -> Duration {
        let estimate = self.known.map_or(Duration::ZERO, |(smoothed, deviation)| smoothed + 4 * deviation);
        estimate.max(self.least).saturating_mul(1 << self.doublings.min(31)).min(self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Duration = Duration::from_millis(200);
    const MOST: Duration = Duration::from_secs(5);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_figures_of_rfc_6298() {
        let mut latency = Latency::new(Duration::ZERO, MOST);
        latency.sample(ms(100));
        assert_eq!(latency.silence(), ms(100 + 4 * 50), "2.2: SRTT is R, RTTVAR is R/2");
        latency.sample(ms(180));
        // Section 2.3: RTTVAR is 3/4 of 50 plus 1/4 of 80, using the previous SRTT. SRTT is 7/8 of 100 plus
        // 1/8 of 180.
        assert_eq!(latency.silence(), Duration::from_micros(110_000 + 4 * 57_500));
        (0..100).for_each(|_| latency.sample(ms(100)));
        assert!((ms(100)..ms(101)).contains(&latency.silence()), "what never varies: {latency:?}");
    }

    #[test]
    fn the_timeout_stays_between_its_minimum_and_maximum() {
        let mut latency = Latency::new(LEAST, MOST);
        assert_eq!(latency.silence(), LEAST, "before the first answer");
        (0..10).for_each(|_| latency.sample(ms(3)));
        assert_eq!(latency.silence(), LEAST);
        (0..10).for_each(|_| latency.sample(ms(900)));
        assert!(ms(900) < latency.silence() && latency.silence() < MOST);
        (0..10).for_each(|_| latency.sample(4 * MOST));
        assert_eq!(latency.silence(), MOST);
        assert_eq!(Latency::new(MOST, LEAST).silence(), LEAST, "a client that does not wait that long");
    }

    #[test]
    fn backing_off_adapts_to_a_group_that_becomes_slow() {
        let mut latency = Latency::new(LEAST, MOST);
        latency.sample(ms(5));
        // From now on the group answers after one second. Retransmitted requests give no sample, so only
        // backing off can raise the timeout.
        let mut timeouts = 0;
        while latency.silence() < ms(1000) {
            latency.back_off();
            timeouts += 1;
        }
        assert_eq!(timeouts, 3);
        latency.sample(ms(1000));
        assert!(ms(1000) < latency.silence() && latency.silence() < ms(2000), "{:?}", latency.silence());
        (0..100).for_each(|_| latency.back_off());
        assert_eq!(latency.silence(), MOST);
        latency.sample(ms(5));
        assert!(latency.silence() < ms(2000), "a sample ends the doubling");
    }
}
