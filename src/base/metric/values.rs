//! The values of the metrics, and their JSON and Prometheus forms.
//!
//! Values are plain numbers owned by the event loop's thread; nothing here is shared between threads.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ALL, Id, Kind, Metric};
use crate::base::histogram::{BUCKETS_BYTES, BUCKETS_SECONDS, Histogram};

/// The gauges that count what a server and the agent in its process each have of their own.
const OF_EACH_HALF: [Id; 15] = [
    Id::BudgetBytes,
    Id::BudgetWaiting,
    Id::Calls,
    Id::Connections,
    Id::ConnectionsMax,
    Id::ForwardedInFlight,
    Id::HandlerQueue,
    Id::Held,
    Id::Parked,
    Id::ParkedGroups,
    Id::PoolIdle,
    Id::PoolOpen,
    Id::PoolWaiting,
    Id::Streams,
    Id::Subscribers,
];

/// The values of all metrics.
#[derive(Clone, Debug)]
pub struct Metrics {
    plain: Vec<f64>,
    counters: Vec<u64>,
    labelled: Vec<BTreeMap<String, f64>>,
    histograms: BTreeMap<(Id, &'static str), Histogram>,
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics {
            plain: vec![0.0; ALL.len()],
            counters: vec![0; ALL.len()],
            labelled: vec![BTreeMap::new(); ALL.len()],
            histograms: BTreeMap::new(),
        }
    }
}

/// One value for display.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// A counter.
    Count(u64),
    /// A gauge.
    Number(f64),
    /// A histogram.
    Distribution(&'a Histogram),
}

impl Metrics {
    /// Increments a counter.
    pub fn count(&mut self, id: Id) {
        self.counters[id as usize] += 1;
    }

    /// Adds `by` to a counter.
    pub fn add(&mut self, id: Id, by: u64) {
        self.counters[id as usize] += by;
    }

    /// A counter's value.
    #[cfg(test)]
    pub(crate) fn counter(&self, id: Id) -> u64 {
        self.counters[id as usize]
    }

    /// Increments a labelled counter.
    pub(crate) fn count_labelled(&mut self, id: Id, label: &str) {
        let values = &mut self.labelled[id as usize];
        match values.get_mut(label) {
            Some(value) => *value += 1.0,
            None => _ = values.insert(label.to_owned(), 1.0),
        }
    }

    /// Makes a label known, so that it is shown before anything was counted under it.
    pub(crate) fn declare(&mut self, id: Id, label: &str) {
        self.labelled[id as usize].entry(label.to_owned()).or_default();
    }

    /// Sets a gauge.
    pub fn set(&mut self, id: Id, value: f64) {
        self.plain[id as usize] = value;
    }

    /// Returns the value of a gauge without labels.
    pub(crate) fn gauge(&self, id: Id) -> f64 {
        self.plain[id as usize]
    }

    /// Sets a gauge under a label.
    pub(crate) fn set_labelled(&mut self, id: Id, label: &str, value: f64) {
        self.labelled[id as usize].insert(label.to_owned(), value);
    }

    /// Replaces the values of a metric with their sum, under the label `*`.
    pub(crate) fn sum_up(&mut self, id: Id) {
        let values = std::mem::take(&mut self.labelled[id as usize]);
        self.labelled[id as usize].extend((!values.is_empty()).then(|| ("*".to_owned(), values.values().sum())));
    }

    /// Takes all labels of a metric away.
    pub(crate) fn clear_labelled(&mut self, id: Id) {
        self.labelled[id as usize].clear();
    }

    /// Adds to a distribution.
    pub(crate) fn observe(&mut self, id: Id, label: &'static str, duration: Duration) {
        self.histograms.entry((id, label)).or_default().observe(&BUCKETS_SECONDS, duration.as_secs_f64());
    }

    /// Adds to a distribution of sizes.
    #[cfg(feature = "server")]
    pub(crate) fn observe_bytes(&mut self, id: Id, label: &'static str, bytes: usize) {
        debug_assert!(id.metric().is_in_bytes());
        self.histograms.entry((id, label)).or_default().observe(&BUCKETS_BYTES, bytes as f64);
    }

    /// Adds the values of the other half of this process.
    pub(crate) fn merge(&mut self, other: &Metrics) {
        for (at, (id, metric)) in ALL.iter().enumerate() {
            // Of the other gauges, only one half has a value, or both measure the same thing.
            let merged = |own: f64, other: f64| match metric.kind == Kind::Counter || OF_EACH_HALF.contains(id) {
                false if own != 0.0 && other != 0.0 => own.max(other),
                _ => own + other,
            };
            self.plain[at] = merged(self.plain[at], other.plain[at]);
            self.counters[at] += other.counters[at];
            for (label, value) in &other.labelled[at] {
                let own = self.labelled[at].entry(label.clone()).or_default();
                *own = merged(*own, *value);
            }
        }
        other.histograms.iter().for_each(|(key, other)| self.histograms.entry(*key).or_default().merge(other));
    }

    /// Every metric with its label and value, in the order of the table. Unlabelled ones are there from the start.
    pub fn values(&self) -> Vec<(&'static Metric, Option<&str>, Value<'_>)> {
        let mut values = Vec::new();
        for (id, metric) in ALL {
            match (metric.kind, metric.label) {
                (Kind::Counter, None) => values.push((metric, None, Value::Count(self.counters[*id as usize]))),
                (Kind::Gauge, None) => values.push((metric, None, Value::Number(self.plain[*id as usize]))),
                (Kind::Histogram, _) => {
                    for ((_, label), histogram) in self.histograms.range((*id, "")..).take_while(|(k, _)| k.0 == *id) {
                        values.push((metric, Some(*label), Value::Distribution(histogram)));
                    }
                }
                (kind, Some(_)) => {
                    for (label, value) in &self.labelled[*id as usize] {
                        let value =
                            if kind == Kind::Counter { Value::Count(*value as u64) } else { Value::Number(*value) };
                        values.push((metric, Some(label.as_str()), value));
                    }
                }
            }
        }
        values
    }

    /// Text exposition format 0.0.4, as Prometheus scrapes it.
    pub fn prometheus(&self) -> String {
        use std::fmt::Write;
        let mut out = String::new();
        let mut last = "";
        for (metric, label, value) in self.values() {
            if last != metric.prometheus {
                last = metric.prometheus;
                let kind = match metric.kind {
                    Kind::Counter => "counter",
                    Kind::Gauge => "gauge",
                    Kind::Histogram => "histogram",
                };
                let _ = writeln!(out, "# HELP {last} {}\n# TYPE {last} {kind}", metric.help);
            }
            let pairs = label_pairs(metric, label).map(|(name, text)| {
                let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                format!("{name}=\"{text}\"")
            });
            let pair = pairs.collect::<Vec<_>>().join(",");
            let braces = if pair.is_empty() { String::new() } else { format!("{{{pair}}}") };
            match value {
                Value::Count(n) => {
                    let _ = writeln!(out, "{last}{braces} {n}");
                }
                Value::Number(n) => {
                    let _ = writeln!(out, "{last}{braces} {n}");
                }
                Value::Distribution(h) => {
                    let mut total = 0;
                    let bounds = if metric.is_in_bytes() { BUCKETS_BYTES } else { BUCKETS_SECONDS };
                    for (bound, n) in bounds.iter().zip(h.buckets) {
                        total += n;
                        let _ = writeln!(out, "{last}_bucket{{{pair},le=\"{bound}\"}} {total}");
                    }
                    let _ = writeln!(out, "{last}_bucket{{{pair},le=\"+Inf\"}} {}", h.count);
                    let _ = writeln!(out, "{last}_sum{braces} {}\n{last}_count{braces} {}", h.sum, h.count);
                }
            }
        }
        out
    }

    /// The JSON form of Nomad's `/v1/metrics`, values since the start.
    ///
    /// `timestamp` is the calendar as Go prints it (`2026-11-21 11:51:50 +0000 UTC`).
    pub fn json(&self, timestamp: &str) -> serde_json::Value {
        let labels = |metric: &Metric, label: Option<&str>| {
            serde_json::Value::Object(
                label_pairs(metric, label).map(|(name, text)| (name.into(), text.into())).collect(),
            )
        };
        let (mut counters, mut gauges, mut samples) = (Vec::new(), Vec::new(), Vec::new());
        for (metric, label, value) in self.values() {
            let (name, labels) = (metric.name, labels(metric, label));
            match value {
                Value::Count(n) => counters.push(serde_json::json!({
                    "Count": n, "Labels": labels, "Max": 1, "Mean": 1, "Min": 1, "Name": name, "Rate": 0,
                    "Stddev": 0, "Sum": n,
                })),
                Value::Number(n) => {
                    gauges.push(serde_json::json!({ "Labels": labels, "Name": name, "Value": n }));
                }
                Value::Distribution(h) => {
                    let count = h.count.max(1) as f64;
                    let mean = h.sum / count;
                    let variance = (h.sum_of_squares / count - mean * mean).max(0.0);
                    // Nomad's samples of time are milliseconds.
                    let scale = if metric.is_in_bytes() { 1.0 } else { 1e3 };
                    samples.push(serde_json::json!({
                        "Count": h.count, "Labels": labels, "Max": h.max * scale, "Mean": mean * scale,
                        "Min": h.min * scale, "Name": name, "Rate": 0, "Stddev": variance.sqrt() * scale,
                        "Sum": h.sum * scale,
                    }));
                }
            }
        }
        serde_json::json!({
            "Counters": counters, "Gauges": gauges, "Points": [], "PrecisionGauges": [], "Samples": samples,
            "Timestamp": timestamp,
        })
    }
}

/// Returns the name and the text of each label of a value.
fn label_pairs<'a>(metric: &Metric, label: Option<&'a str>) -> impl Iterator<Item = (&'static str, &'a str)> + use<'a> {
    let joined = metric.label.zip(label).into_iter();
    joined.flat_map(|(names, texts)| names.split(',').zip(texts.splitn(names.split(',').count(), ',')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order_and_its_names_are_clean() {
        // R8.27: what promtool's linter looks for.
        for (at, (id, metric)) in ALL.iter().enumerate() {
            assert_eq!(at, *id as usize);
            assert!(metric.name.starts_with("holdfast.") && metric.prometheus.starts_with("holdfast_"));
            assert_eq!(metric.kind == Kind::Counter, metric.prometheus.ends_with("_total"), "{}", metric.prometheus);
            assert!(metric.help.ends_with('.'), "{}", metric.help);
            for bad in ["milliseconds", "_ms", "microseconds", "_count", "_sum", "_bucket", "__"] {
                assert!(!metric.prometheus.contains(bad), "{}", metric.prometheus);
            }
            assert!(metric.prometheus.chars().all(|c| c.is_ascii_lowercase() || c == '_'));
        }
    }

    #[test]
    fn both_forms_show_every_plain_metric_at_zero() {
        // R1.100
        let metrics = Metrics::default();
        let (text, json) = (metrics.prometheus(), metrics.json("now").to_string());
        for (_, metric) in ALL.iter().filter(|(_, m)| m.label.is_none()) {
            assert!(text.contains(&format!("\n{} 0\n", metric.prometheus)), "{}", metric.prometheus);
            assert!(json.contains(&format!("\"{}\"", metric.name)));
        }
    }

    #[test]
    fn sizes_are_shown_in_bytes() {
        let mut metrics = Metrics::default();
        metrics.observe_bytes(Id::MigrationSize, "stream", 200);
        let text = metrics.prometheus();
        assert!(text.contains("_bytes_bucket{kind=\"stream\",le=\"128\"} 0\n"));
        assert!(text.contains("_bytes_bucket{kind=\"stream\",le=\"256\"} 1\n"));
        assert_eq!(metrics.json("now")["Samples"][0]["Sum"], 200.0);
    }

    #[test]
    fn distributions_are_cumulative_in_prometheus() {
        let mut metrics = Metrics::default();
        metrics.observe(Id::CallTime, "read", Duration::from_micros(60));
        metrics.observe(Id::CallTime, "read", Duration::from_secs(100));
        let text = metrics.prometheus();
        assert!(text.contains("_bucket{class=\"read\",le=\"0.00005\"} 0\n"));
        assert!(text.contains("_bucket{class=\"read\",le=\"0.0001\"} 1\n"));
        assert!(text.contains("_bucket{class=\"read\",le=\"+Inf\"} 2\n"));
    }
}
