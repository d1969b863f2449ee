//! A histogram of durations or sizes with fixed buckets and summary statistics.

/// Upper bounds of the histogram's buckets, seconds.
pub(crate) const BUCKETS_SECONDS: [f64; 16] =
    [0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];

/// Upper bounds of the buckets of a histogram of sizes, bytes: the powers of two from 64 bytes to 2 MiB.
pub(super) const BUCKETS_BYTES: [f64; BUCKETS_SECONDS.len()] = {
    let (mut bounds, mut at) = ([0.0; BUCKETS_SECONDS.len()], 0);
    while at < bounds.len() {
        bounds[at] = (64u32 << at) as f64;
        at += 1;
    }
    bounds
};

/// A distribution.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    /// Observations up to each bound, not cumulative; the last is above all bounds.
    pub(crate) buckets: [u64; BUCKETS_SECONDS.len() + 1],
    /// Number of observations.
    pub count: u64,
    /// Sum of all observations, in seconds or bytes.
    pub sum: f64,
    /// Sum of the squares of all observations.
    pub(crate) sum_of_squares: f64,
    /// Smallest observation.
    pub min: f64,
    /// Largest observation.
    pub max: f64,
}

impl Histogram {
    /// Adds the observations of a histogram with the same bounds.
    pub(super) fn merge(&mut self, other: &Histogram) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(own, other)| *own += other);
        self.min = if self.count == 0 { other.min } else { self.min.min(other.min) };
        self.max = self.max.max(other.max);
        self.count += other.count;
        self.sum += other.sum;
        self.sum_of_squares += other.sum_of_squares;
    }

    /// Records one observation. `bounds` must be the same on every call.
    pub(super) fn observe(&mut self, bounds: &[f64; BUCKETS_SECONDS.len()], value: f64) {
        let at = bounds.iter().position(|bound| value <= *bound).unwrap_or(bounds.len());
        self.buckets[at] += 1;
        self.min = if self.count == 0 { value } else { self.min.min(value) };
        self.max = self.max.max(value);
        self.count += 1;
        self.sum += value;
        self.sum_of_squares += value * value;
    }
}
