//! A histogram of durations with fixed buckets and summary statistics.

/// Upper bounds of the histogram's buckets, seconds.
pub const BUCKETS_SECONDS: [f64; 16] =
    [0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];

/// A distribution.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    /// Observations up to each bound, not cumulative; the last is above all bounds.
    pub buckets: [u64; BUCKETS_SECONDS.len() + 1],
    /// Number of observations.
    pub count: u64,
    /// Sum of all observations, in seconds.
    pub sum: f64,
    /// Sum of the squares of all observations.
    pub sum_of_squares: f64,
    /// Smallest observation, in seconds.
    pub min: f64,
    /// Largest observation, in seconds.
    pub max: f64,
}

impl Histogram {
    /// Records one observation.
    pub(super) fn observe(&mut self, seconds: f64) {
        let at = BUCKETS_SECONDS.iter().position(|bound| seconds <= *bound).unwrap_or(BUCKETS_SECONDS.len());
        self.buckets[at] += 1;
        self.min = if self.count == 0 { seconds } else { self.min.min(seconds) };
        self.max = self.max.max(seconds);
        self.count += 1;
        self.sum += seconds;
        self.sum_of_squares += seconds * seconds;
    }
}
