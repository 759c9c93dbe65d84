//! Encodes metrics in the Prometheus text format 0.0.4.
//!
//! Each family has a `# HELP` line, a `# TYPE` line and its samples. A metrics library would add a
//! registry of shared handles, which is unnecessary for reading plain counters at scrape time.

use std::fmt::Write as _;

/// The type of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Only increases during the life of the process. Its name ends in `_total`.
    Counter,
    /// A current value.
    Gauge,
    /// Counts by upper bound.
    Histogram,
    /// A sum and a count.
    Summary,
}

impl Kind {
    fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        }
    }
}

/// The labels of a sample, as name and value.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// The output buffer and the current family.
#[derive(Debug, Default)]
pub(super) struct Text {
    out: String,
    family: &'static str,
}

impl Text {
    /// Starts a family; subsequent samples belong to it. Names end in their base unit: `_seconds`,
    /// `_bytes`, `_ratio`.
    pub(super) fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        debug_assert_eq!(kind == Kind::Counter, name.ends_with("_total"), "{name}");
        self.family = name;
        let kind = kind.as_str();
        // Writing to a String cannot fail, here and below.
        let _ = writeln!(self.out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Writes a sample of the current family.
    pub(super) fn sample(&mut self, labels: Labels<'_>, value: f64) {
        self.suffixed("", labels, value);
    }

    /// Starts a family of gauges.
    pub(super) fn gauge_family(&mut self, name: &'static str, help: &str) {
        self.family(name, Kind::Gauge, help);
    }

    /// Starts a family of counters.
    pub(super) fn counter_family(&mut self, name: &'static str, help: &str) {
        self.family(name, Kind::Counter, help);
    }

    /// Writes a gauge without labels.
    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: f64) {
        self.gauge_family(name, help);
        self.sample(&[], value);
    }

    /// Writes a counter without labels.
    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: f64) {
        self.counter_family(name, help);
        self.sample(&[], value);
    }

    /// Writes a sample whose name has a suffix: `_sum`, `_count` or `_bucket`.
    pub(super) fn suffixed(&mut self, suffix: &str, labels: Labels<'_>, value: f64) {
        let _ = write!(self.out, "{}{suffix}", self.family);
        for (at, (name, text)) in labels.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            let _ = write!(self.out, "{before}{name}=\"{}\"", escaped(text));
        }
        let after = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.out, "{after} {value}");
    }

    /// Writes the samples of a histogram of durations. `buckets` is not cumulative, and has one
    /// more element than `bounds_us`.
    pub(super) fn histogram(
        &mut self,
        labels: Labels<'_>,
        bounds_us: &[u64],
        buckets: &[u64],
        sum_us: u64,
    ) {
        let mut count = 0;
        for (at, more) in buckets.iter().enumerate() {
            count += more;
            let bound = bounds_us.get(at);
            let le = bound.map_or("+Inf".to_owned(), |us| seconds(*us).to_string());
            let labels = [labels, &[("le", &le)]].concat();
            self.suffixed("_bucket", &labels, count as f64);
        }
        self.suffixed("_sum", labels, seconds(sum_us));
        self.suffixed("_count", labels, count as f64);
    }

    /// Returns the encoded text.
    pub(super) fn finish(self) -> String {
        self.out
    }
}

/// Converts microseconds to seconds.
pub(super) fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    text.replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_formatted_and_labels_escaped() {
        let mut text = Text::default();
        text.gauge("rkv_a", "A.", 1.5);
        text.counter_family("rkv_b_total", "B.");
        text.sample(&[("node", "a\"\\\nb"), ("kind", "x")], 3.0);
        let expected = "# HELP rkv_a A.\n# TYPE rkv_a gauge\nrkv_a 1.5\n# HELP rkv_b_total B.\n\
                        # TYPE rkv_b_total counter\nrkv_b_total{node=\"a\\\"\\\\\\nb\",kind=\"x\"} 3\n";
        assert_eq!(text.finish(), expected);
    }
}
