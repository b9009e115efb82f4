//! Metrics in the Prometheus text format, version 0.0.4.
//!
//! Build a new [`Page`] for each scrape:
//!
//! ```
//! use proffer_http::metrics::{Page, process};
//!
//! let mut page = Page::default();
//! page.gauge("proffer_agent_tasks", "Number of tasks, by state").by([("state", "running")], 3);
//! page.counter("proffer_agent_pings_total", "Number of pings that were answered").is(17);
//! process::write(&mut page);
//! assert!(page.as_str().contains("proffer_agent_tasks{state=\"running\"} 3\n"));
//! ```
//!
//! Names end with their unit (`_seconds`, `_bytes`), and counter names with `_total`. Keep label cardinality low:
//! Prometheus stores a time series for each combination.
//!
//! A scrape reads values that the program already has, so it needs no registry like that of `prometheus-client`. That
//! crate also writes OpenMetrics, which is another format.

mod histogram;
pub mod process;

use std::fmt::{Display, Write as _};

pub use histogram::Histogram;

/// The media type of a page.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A type that can be a sample value.
pub trait Number: Display {}

macro_rules! numbers {
    ($($kind:ty),*) => { $(impl Number for $kind {})* };
}

numbers!(u8, u32, u64, usize, i32, i64, f64);

/// The response to one scrape.
#[derive(Debug, Default)]
pub struct Page(String);

impl Page {
    /// Starts a gauge.
    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &str) -> Metric<'a> {
        self.begin(name, "gauge", help)
    }

    /// Starts a counter. Its name must end with `_total`.
    pub fn counter<'a>(&'a mut self, name: &'a str, help: &str) -> Metric<'a> {
        debug_assert!(
            name.ends_with("_total"),
            "the name of counter {name} must end with `_total`"
        );
        self.begin(name, "counter", help)
    }

    /// Writes a histogram of durations.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        histogram.write(&mut self.begin(name, "histogram", help), &[]);
    }

    /// Writes one histogram of durations for each value of a label.
    pub fn histograms(&mut self, name: &str, help: &str, label: &str, histograms: &[(&str, &Histogram)]) {
        let mut metric = self.begin(name, "histogram", help);
        for (value, histogram) in histograms {
            histogram.write(&mut metric, &[(label, value)]);
        }
    }

    /// Returns the page's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn begin<'a>(&'a mut self, name: &'a str, kind: &str, help: &str) -> Metric<'a> {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Metric { page: self, name }
    }
}

impl From<Page> for String {
    fn from(page: Page) -> Self {
        page.0
    }
}

/// A writer for the samples of one metric.
#[derive(Debug)]
pub struct Metric<'a> {
    page: &'a mut Page,
    name: &'a str,
}

impl Metric<'_> {
    /// Writes a sample without labels.
    pub fn is(&mut self, value: impl Number) {
        self.by([], value);
    }

    /// Writes a sample with labels.
    pub fn by<const N: usize>(&mut self, labels: [(&str, &str); N], value: impl Number) -> &mut Self {
        self.write_sample("", &labels, value);
        self
    }

    fn write_sample(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Number) {
        let text = &mut self.page.0;
        text.push_str(self.name);
        text.push_str(suffix);
        for (index, (name, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let before = if index == 0 { '{' } else { ',' };
            let _ = write!(text, "{before}{name}=\"{value}\"");
        }
        let after = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(text, "{after} {value}");
    }
}

/// Renders the metrics of a page as Markdown table rows: name with labels, type, and help. Tests compare the
/// documentation with it.
pub fn table(page: &str) -> String {
    let mut rows = String::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) else {
            continue;
        };
        let kind = lines
            .next()
            .and_then(|line| line.rsplit(' ').next())
            .unwrap_or_default();
        let labels = lines.peek().and_then(|sample| sample.split_once('{'));
        let labels = labels.map(|(_, rest)| {
            rest.split('"')
                .step_by(2)
                .map(|name| name.trim_matches([',', '=', '}']))
        });
        let mut labels: Vec<&str> = labels.into_iter().flatten().collect();
        labels.retain(|name| name.chars().all(|c| c.is_alphabetic() || c == '_') && !name.is_empty() && *name != "le");
        let labels = match labels.as_slice() {
            [] => String::new(),
            labels => format!("{{{}}}", labels.join(",")),
        };
        let _ = writeln!(rows, "| `{name}{labels}` | {kind} | {} |", help.replace('|', "\\|"));
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_page_is_what_prometheus_reads() {
        let mut page = Page::default();
        page.gauge("up", "Whether it\nworks").is(1u8);
        page.counter("seen_total", "What was seen")
            .by([("kind", "a \"b\"\\"), ("of", "c")], 2u64)
            .by([("kind", "d"), ("of", "")], 0.5);
        let histogram = Histogram::new(&[0.001, 0.1]);
        for millis in [1, 2, 3, 200] {
            histogram.observe(Duration::from_millis(millis));
        }
        page.histogram("write_duration_seconds", "Time of a write", &histogram);
        let expected = r#"# HELP up Whether it\nworks
# TYPE up gauge
up 1
# HELP seen_total What was seen
# TYPE seen_total counter
seen_total{kind="a \"b\"\\",of="c"} 2
seen_total{kind="d",of=""} 0.5
# HELP write_duration_seconds Time of a write
# TYPE write_duration_seconds histogram
write_duration_seconds_bucket{le="0.001"} 1
write_duration_seconds_bucket{le="0.1"} 3
write_duration_seconds_bucket{le="+Inf"} 4
write_duration_seconds_sum 0.206
write_duration_seconds_count 4
"#;
        assert_eq!(page.as_str(), expected);
    }

    #[test]
    fn a_table_names_metrics_and_labels() {
        let mut page = Page::default();
        page.gauge("tasks", "Number of tasks")
            .by([("state", "running"), ("role", "a b")], 1u8);
        page.histogram("write_duration_seconds", "Time of a write", &Histogram::new(&[0.1]));
        let expected = "| `tasks{state,role}` | gauge | Number of tasks |\n\
                        | `write_duration_seconds` | histogram | Time of a write |\n";
        assert_eq!(table(page.as_str()), expected);
    }
}
