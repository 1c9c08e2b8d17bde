//! Constructors of metrics.

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

/// Makes metrics and registers them.
#[derive(Default)]
pub(crate) struct Maker(Registry);

impl Maker {
    pub(crate) fn register(&mut self, collector: impl Collector + 'static) {
        self.0.register(Box::new(collector)).expect("each name is registered once");
    }

    pub(crate) fn counter(&mut self, name: &str, help: &str) -> IntCounter {
        let counter = IntCounter::new(name, help).expect("the name is well-formed");
        self.register(counter.clone());
        counter
    }

    pub(crate) fn counters(&mut self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        let counters = IntCounterVec::new(Opts::new(name, help), labels).expect("the name is well-formed");
        self.register(counters.clone());
        counters
    }

    pub(crate) fn gauges(&mut self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        let gauges = IntGaugeVec::new(Opts::new(name, help), labels).expect("the name is well-formed");
        self.register(gauges.clone());
        gauges
    }

    /// `buckets` is the upper bound of the first bucket, and the number of buckets. Each further bound is twice the
    /// previous one.
    pub(crate) fn histograms(
        &mut self,
        name: &str,
        help: &str,
        labels: &[&str],
        buckets: (f64, usize),
    ) -> HistogramVec {
        let buckets = exponential_buckets(buckets.0, 2.0, buckets.1).expect("the buckets are well-formed");
        let histograms = HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets), labels);
        let histograms = histograms.expect("the name is well-formed");
        self.register(histograms.clone());
        histograms
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str) -> IntGauge {
        let gauge = IntGauge::new(name, help).expect("the name is well-formed");
        self.register(gauge.clone());
        gauge
    }

    pub(crate) fn histogram(&mut self, name: &str, help: &str, buckets: (f64, usize)) -> Histogram {
        let buckets = exponential_buckets(buckets.0, 2.0, buckets.1).expect("the buckets are well-formed");
        let histogram = Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets));
        let histogram = histogram.expect("the name is well-formed");
        self.register(histogram.clone());
        histogram
    }

    pub(crate) fn finish(self) -> Registry {
        self.0
    }
}
