//! Queues the bytes in transit in one direction of a connection, each chunk with its arrival time.

use super::shape::Shape;
use bytes::{Bytes, BytesMut};
use quorate_core::base::{Instant, Prng};
use std::collections::VecDeque;
use std::time::Duration;

/// The maximum bytes in transit, beyond which the sender is not read. It equals 32 ms at one gigabit per
/// second.
pub const TRANSIT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of chunks forwarded together.
const ITEMS_MAX: usize = 64;

/// An item that a link delivers to the receiver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    /// Bytes of the stream.
    Bytes(Bytes),
    /// The sender has closed its side.
    End,
}

/// The items in transit, in order.
#[derive(Default)]
pub struct Transit {
    queue: VecDeque<(Instant, Item)>,
    /// The number of bytes in `queue`.
    queued_bytes: usize,
    /// When the last chunk arrives.
    last: Instant,
    /// When the link is free again, if its bandwidth is limited.
    free: Instant,
}

impl Transit {
    /// Queues an item that is sent now.
    pub fn put(&mut self, now: Instant, item: Item, shape: &Shape, random: &mut Prng) {
        let mut leaves = now;
        let item = match item {
            Item::Bytes(bytes) => {
                if let Some(rate) = shape.bandwidth {
                    let takes = bytes.len() as u128 * 1_000_000_000 / u128::from(rate);
                    self.free = self.free.max(now).after(Duration::from_nanos(takes as u64));
                    leaves = self.free;
                }
                self.queued_bytes += bytes.len();
                Item::Bytes(flip(bytes, shape.flips, random))
            }
            Item::End => Item::End,
        };
        self.last = self.last.max(leaves.after(draw(shape, random)));
        self.queue.push_back((self.last, item));
    }

    /// Removes the items that have arrived, up to a sensible size for one send.
    pub fn take(&mut self, now: Instant) -> Vec<Item> {
        let due = self.queue.iter().take(ITEMS_MAX).take_while(|(at, _)| *at <= now).count();
        let items: Vec<Item> = self.queue.drain(..due).map(|(_, item)| item).collect();
        for item in &items {
            if let Item::Bytes(bytes) = item {
                self.queued_bytes -= bytes.len();
            }
        }
        items
    }

    /// Returns when the next item arrives.
    pub fn next(&self) -> Option<Instant> {
        self.queue.front().map(|(at, _)| *at)
    }

    /// Whether reading from the sender must stop.
    pub fn is_full(&self) -> bool {
        TRANSIT_BYTES_MAX <= self.queued_bytes
    }

    /// Whether reading from the sender may resume.
    pub fn has_space(&self) -> bool {
        self.queued_bytes <= TRANSIT_BYTES_MAX / 2
    }
}

/// A latency within the jitter.
fn draw(shape: &Shape, random: &mut Prng) -> Duration {
    if shape.jitter.is_zero() {
        return shape.latency;
    }
    let swing = shape.jitter.as_nanos() as u64 * 2 + 1;
    (shape.latency + Duration::from_nanos(random.below(swing))).saturating_sub(shape.jitter)
}

/// Flips single bits, as often as the shape says.
fn flip(bytes: Bytes, flips: u32, random: &mut Prng) -> Bytes {
    if flips == 0 {
        return bytes;
    }
    let mut changed = BytesMut::from(&bytes[..]);
    for byte in changed.iter_mut() {
        if random.chance(u64::from(flips), 1_000_000) {
            *byte ^= 1 << random.below(8);
        }
    }
    changed.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn shape(text: &str) -> Shape {
        Shape::parse(text).unwrap()
    }
    fn item(len: usize) -> Item {
        Item::Bytes(Bytes::from(vec![0; len]))
    }

    #[test]
    fn chunks_arrive_within_their_jitter_and_in_order() {
        let (mut transit, mut random) = (Transit::default(), Prng::from_seed(1));
        let wild = shape("latency=50ms,jitter=50ms");
        let mut latest = 0;
        for sent in 0..1_000u64 {
            transit.put(Instant(sent * MS), item(1), &wild, &mut random);
            let arrives = transit.queue.back().unwrap().0.0;
            assert!(latest <= arrives && sent * MS <= arrives && arrives <= (sent + 100) * MS);
            latest = arrives;
        }
        assert!(transit.take(Instant(0)).len() <= 1 && transit.take(Instant(latest)).len() == ITEMS_MAX);
        let (mut alone, mut sum) = (Vec::new(), 0);
        for _ in 0..1_000 {
            let drawn = draw(&wild, &mut random).as_millis() as u64;
            alone.push(drawn);
            sum += drawn;
        }
        assert!(
            (45..55).contains(&(sum / 1_000))
                && alone.iter().any(|ms| *ms < 10)
                && alone.iter().any(|ms| 90 < *ms)
        );
    }

    #[test]
    fn bandwidth_spaces_chunks_out() {
        let (mut transit, mut random) = (Transit::default(), Prng::from_seed(1));
        let slow = shape("bandwidth=1000B,latency=1ms");
        (0..3).for_each(|_| transit.put(Instant(5 * MS), item(100), &slow, &mut random));
        let arrivals: Vec<u64> = transit.queue.iter().map(|(at, _)| at.0 / MS).collect();
        assert_eq!(arrivals, [106, 206, 306]);
    }

    #[test]
    fn an_end_arrives_after_what_was_sent_before() {
        let (mut transit, mut random) = (Transit::default(), Prng::from_seed(1));
        transit.put(Instant(0), item(7), &shape("latency=9ms"), &mut random);
        transit.put(Instant(0), Item::End, &shape("clear"), &mut random);
        assert_eq!(transit.next(), Some(Instant(9 * MS)));
        assert_eq!(transit.take(Instant(9 * MS)), [item(7), Item::End]);
        assert!(transit.next().is_none());
    }

    #[test]
    fn a_full_transit_says_so_until_half_has_left() {
        let (mut transit, mut random) = (Transit::default(), Prng::from_seed(1));
        let mut count = 0;
        while !transit.is_full() {
            transit.put(Instant(count), item(64 << 10), &Shape::default(), &mut random);
            count += 1;
        }
        assert!(!transit.has_space());
        assert_eq!(transit.take(Instant(count / 2)).len() as u64, count / 2 + 1);
        assert!(transit.has_space() && !transit.is_full());
    }

    #[test]
    fn bits_are_flipped_as_often_as_asked() {
        let mut random = Prng::from_seed(3);
        let clean = Bytes::from(vec![0u8; 1_000_000]);
        assert_eq!(flip(clean.clone(), 0, &mut random), clean);
        let flipped = flip(clean, 100, &mut random);
        let bits: u32 = flipped.iter().map(|byte| byte.count_ones()).sum();
        assert!((60..150).contains(&bits), "{bits}");
    }
}
