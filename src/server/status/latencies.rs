//! Latencies of the last ten minutes: a point each ten seconds, in a ring of fixed size.
//!
//! Nothing is measured for this. The histograms of `/metrics` have counted every fsync and every applied request
//! since the start. The difference between two times tells about the time in between, with the same interpolation as
//! `histogram_quantile` in Prometheus.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;

use crate::telemetry::metrics::Metrics;

pub(super) const INTERVAL: Duration = Duration::from_secs(10);
/// The time that the ring covers.
pub(super) const COVERED: Duration = Duration::from_secs(600);
pub(super) const POINTS: usize = (COVERED.as_secs() / INTERVAL.as_secs()) as usize;

pub(super) struct Latencies(Mutex<Ring>);

struct Ring {
    /// The histograms at the end of the last interval.
    before: Counts,
    points: VecDeque<Point>,
}

/// The latencies of one interval. `None`: there was nothing to measure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub ended: Instant,
    pub fsync: Option<Quantiles>,
    pub apply: Option<Quantiles>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Quantiles {
    pub p50_s: f64,
    pub p99_s: f64,
}

#[derive(Clone, Default)]
struct Counts {
    fsync: Histogram,
    apply: Histogram,
}

/// The upper bound of each bucket in seconds, and the number of values up to that bound.
#[derive(Clone, Default)]
struct Histogram {
    buckets: Vec<(f64, u64)>,
    count: u64,
}

impl Latencies {
    pub(super) fn new(metrics: &Metrics) -> Latencies {
        Latencies(Mutex::new(Ring { before: Counts::now(metrics), points: VecDeque::with_capacity(POINTS) }))
    }

    /// Ends an interval.
    pub(super) fn tick(&self, metrics: &Metrics) {
        let now = Counts::now(metrics);
        let mut ring = self.0.lock();
        let point = now.since(&ring.before);
        if ring.points.len() == POINTS {
            ring.points.pop_front();
        }
        ring.points.push_back(point);
        ring.before = now;
    }

    /// All points, oldest first. The last one is that of the interval in progress.
    pub(super) fn points(&self, metrics: &Metrics) -> Vec<Point> {
        let now = Counts::now(metrics);
        let ring = self.0.lock();
        ring.points.iter().copied().chain([now.since(&ring.before)]).collect()
    }
}

impl Counts {
    fn now(metrics: &Metrics) -> Counts {
        Counts {
            fsync: Histogram::of(&metrics.wal_fsync_seconds.collect()),
            apply: Histogram::of(&metrics.requests.apply_histograms()),
        }
    }

    fn since(&self, before: &Counts) -> Point {
        let (fsync, apply) = (self.fsync.since(&before.fsync), self.apply.since(&before.apply));
        Point { ended: Instant::now(), fsync: fsync.quantiles(), apply: apply.quantiles() }
    }
}

impl Histogram {
    /// Adds up the histograms of all labels.
    fn of(families: &[MetricFamily]) -> Histogram {
        let mut sum = Histogram::default();
        for metric in families.iter().flat_map(|family| family.get_metric()) {
            let one = metric.get_histogram();
            sum.count += one.get_sample_count();
            let buckets = one.get_bucket();
            sum.buckets.resize(buckets.len(), (0.0, 0));
            for (sum, bucket) in sum.buckets.iter_mut().zip(buckets) {
                *sum = (bucket.upper_bound(), sum.1 + bucket.cumulative_count());
            }
        }
        sum
    }

    fn since(&self, before: &Histogram) -> Histogram {
        // Before the first request, there is no histogram, and so no bucket.
        let earlier = before.buckets.iter().map(|(_, count)| *count).chain(std::iter::repeat(0));
        let buckets =
            self.buckets.iter().zip(earlier).map(|((bound, now), earlier)| (*bound, now.saturating_sub(earlier)));
        Histogram { buckets: buckets.collect(), count: self.count.saturating_sub(before.count) }
    }

    fn quantiles(&self) -> Option<Quantiles> {
        (self.count > 0).then(|| Quantiles { p50_s: self.quantile(0.5), p99_s: self.quantile(0.99) })
    }

    fn quantile(&self, part: f64) -> f64 {
        let rank = part * self.count as f64;
        let (mut lower, mut below) = (0.0, 0);
        for (bound, count) in &self.buckets {
            if *count as f64 >= rank && *count > below {
                return lower + (bound - lower) * (rank - below as f64) / (count - below) as f64;
            }
            (lower, below) = (*bound, *count);
        }
        // As in Prometheus, a value beyond the last bucket counts as its bound.
        lower
    }
}
