//! Paces a migration so that it does not saturate the link that heartbeats, leases and mirrors also use. No I/O.
//!
//! The link's speed is unknown and other traffic varies, so it is measured: when the stream has been blocked for nearly
//! a whole interval, what it sent in that time is the capacity. It then limits itself to three quarters of that, so
//! that queues drain, and measures again after a few seconds. A stream is also blocked by a slow receiver, which
//! leaves the link free; a receiver that reports its waits is not taken for a slow link. Nor is a stream
//! that is still speeding up, which over a long round trip takes TCP several intervals.

use std::time::Duration;

use tokio::time::Instant;

/// The time over which the link is measured.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// A write that lasts this long may have waited for the peer, which does not read while it flushes its disk.
const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// How long a limit holds.
const LIMIT_DURATION: Duration = Duration::from_secs(5);
/// The fraction of an interval spent blocked at which the link counts as saturated.
const SATURATED: f64 = 0.9;
/// The fraction of an interval for which a receiver must have waited for its consumer to count as the bottleneck.
const RECEIVER_BOUND: f64 = 0.75;
/// The factor by which a starting stream's rate must have grown in an interval to count as growing, as in TCP BBR.
const GROWTH: f64 = 1.25;
/// The part of the link's capacity that a migration takes.
const SHARE: f64 = 0.75;
/// The lowest limit, in bytes a second.
const MIN_RATE: f64 = 1_048_576.0;

/// The rate limiter of one stream.
#[derive(Debug)]
pub struct Pacer {
    /// When the current measurement began, and the bytes and the time spent in writes since.
    measured: (Instant, usize, Duration),
    /// The latest limit in bytes a second, and until when it holds.
    limit: (f64, Instant),
    /// When the bytes that were written so far are due at that limit.
    due: Instant,
    /// Whether the current measurement replaces one that a stall has spoilt.
    is_repeated: bool,
    /// The receiver's total wait for its consumer: when the current measurement began, and now.
    receiver_waited: (Duration, Duration),
    /// Until the first limit, the rate of the previous interval in bytes a second.
    starting: Option<f64>,
}

impl Pacer {
    pub fn new(now: Instant) -> Self {
        Self {
            measured: (now, 0, Duration::ZERO),
            limit: (MIN_RATE, now),
            due: now,
            is_repeated: false,
            receiver_waited: Default::default(),
            starting: Some(0.0),
        }
    }

    /// Records for how long the receiver has waited for its consumer since the start of the stream.
    pub fn receiver_waited(&mut self, total: Duration) {
        self.receiver_waited.1 = total;
    }

    fn begin_measurement(&mut self, now: Instant) {
        self.measured = (now, 0, Duration::ZERO);
        self.receiver_waited.0 = self.receiver_waited.1;
    }

    /// Records a write that lasted from `begun` until `now`. Returns when the next may begin.
    pub fn wrote(&mut self, bytes: usize, begun: Instant, now: Instant) -> Instant {
        let (since, sent, blocked) = &mut self.measured;
        *sent += bytes;
        *blocked += now - begun;
        let lasted = now - *since;
        if now - begun >= STALL_THRESHOLD && !self.is_repeated {
            // Measure again. If the link itself is that slow, the next writes show it.
            self.begin_measurement(now);
            self.is_repeated = true;
        } else if lasted >= MEASURE_INTERVAL {
            self.is_repeated = false;
            let receiver_waited = self.receiver_waited.1.saturating_sub(self.receiver_waited.0);
            let capacity = *sent as f64 / lasted.as_secs_f64();
            let is_growing = self.starting.is_some_and(|previous| capacity > previous * GROWTH);
            self.starting = self.starting.and(Some(capacity));
            let is_saturated =
                *blocked >= lasted.mul_f64(SATURATED) && receiver_waited < lasted.mul_f64(RECEIVER_BOUND);
            if is_saturated && !is_growing {
                self.starting = None;
                // Several stalls in a row look like a slow link, so the limit falls only gradually.
                self.limit = ((capacity * SHARE).max(self.limit.0 / 2.0).max(MIN_RATE), now + LIMIT_DURATION);
            }
            self.begin_measurement(now);
        }
        let (rate, until) = self.limit;
        if now >= until {
            return now;
        }
        // Compensate for timers firing a millisecond or so late, but allow no burst after a longer pause.
        let earliest = begun.checked_sub(MEASURE_INTERVAL / 50).unwrap_or(begun);
        self.due = self.due.max(earliest) + Duration::from_secs_f64(bytes as f64 / rate);
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = 256 << 10;

    /// Sends for a minute over a link of that many bytes a second, behind a socket buffer of 4 MiB, from a source that takes
    /// `source` for each chunk. Returns the parts of the time in which the link was busy, and in which its queue was long.
    fn send(link: f64, source: Duration) -> (f64, f64) {
        let start = Instant::now();
        let (buffer, chunk) =
            (Duration::from_secs_f64(4_194_304.0 / link), Duration::from_secs_f64(CHUNK as f64 / link));
        let (mut pacer, mut now, mut drained) = (Pacer::new(start), start, start);
        let (mut busy, mut queued) = (Duration::ZERO, Duration::ZERO);
        while now - start < Duration::from_secs(60) {
            let begun = now + source;
            drained = drained.max(begun) + chunk;
            let written = begun.max(drained - buffer);
            let next = pacer.wrote(CHUNK, begun, written).max(written);
            busy += chunk;
            if drained - written > buffer / 2 {
                queued += next - now;
            }
            now = next;
        }
        (busy.as_secs_f64() / 60.0, queued.as_secs_f64() / 60.0)
    }

    #[test]
    fn a_link_is_used_well_and_its_queue_is_mostly_empty() {
        for link in [117e6, 1170e6] {
            let (busy, queued) = send(link, Duration::ZERO);
            assert!((0.7..0.85).contains(&busy) && queued < 0.15, "{link}: busy {busy}, queued {queued}");
        }
    }

    /// Sends for a minute to a peer that stops reading for `flush` every two seconds. Returns the part of the other time
    /// in which the link was busy.
    fn send_with_flushes(chunk: Duration, flush: Duration) -> f64 {
        let start = Instant::now();
        let (mut pacer, mut now, mut next_flush) = (Pacer::new(start), start, start);
        let (mut busy, mut flushing) = (Duration::ZERO, Duration::ZERO);
        while now - start < Duration::from_secs(60) {
            let mut written = now + chunk;
            if now >= next_flush {
                written += flush;
                flushing += flush;
                next_flush = written + Duration::from_secs(2);
            }
            busy += chunk;
            now = pacer.wrote(CHUNK, now, written).max(written);
        }
        busy.div_duration_f64(now - start - flushing)
    }

    #[test]
    fn a_peer_that_flushes_is_not_taken_for_a_slow_link_and_a_slow_link_is_still_paced() {
        for (chunk_ms, flush_ms) in [(2, 200), (2, 1000), (2, 3000), (100, 0)] {
            let busy = send_with_flushes(Duration::from_millis(chunk_ms), Duration::from_millis(flush_ms));
            assert!((0.7..0.85).contains(&busy), "{chunk_ms} ms a chunk, {flush_ms} ms a flush: busy {busy}");
        }
    }

    #[test]
    fn a_link_that_saturates_after_a_slow_receiver_is_paced() {
        let (start, write) = (Instant::now(), MEASURE_INTERVAL / 10);
        let mut pacer = Pacer::new(start);
        let first_delayed = (1..100_u32).find(|&count| {
            let now = start + write * count;
            pacer.receiver_waited(write * count.min(50));
            pacer.wrote(CHUNK, now - write, now) > now
        });
        assert_eq!(first_delayed, Some(60));
    }

    #[test]
    fn the_slow_start_of_a_long_link_is_not_taken_for_its_capacity() {
        const LINK: f64 = 117e6;
        for round_trip in [0.02, 0.05, 0.1, 0.2] {
            let start = Instant::now();
            // TCP begins with ten segments in a round trip, and doubles that in each.
            let (mut pacer, mut now, mut rate) = (Pacer::new(start), start, 14_600.0 / round_trip);
            let (mut full_since, mut sent) = (None, 0);
            while full_since.is_none_or(|since| now - since < LIMIT_DURATION) {
                let next_rate = LINK.min(rate + CHUNK as f64 / round_trip);
                let written = now + Duration::from_secs_f64(CHUNK as f64 * 2.0 / (rate + next_rate));
                (now, rate) = (pacer.wrote(CHUNK, now, written).max(written), next_rate);
                if rate == LINK {
                    full_since.get_or_insert(now);
                    sent += CHUNK;
                }
            }
            let share = sent as f64 / LIMIT_DURATION.as_secs_f64() / LINK;
            assert!((0.6..0.85).contains(&share), "round trip of {round_trip} s: {share}");
        }
    }

    #[test]
    fn a_source_that_is_slower_than_the_link_is_not_held_back() {
        let (busy, _) = send(CHUNK as f64 * 1000.0, Duration::from_millis(2));
        assert!(busy > 0.499, "{busy}");
    }
}
