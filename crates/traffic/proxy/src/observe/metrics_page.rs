//! The Prometheus text format, for values that are read at the time of a scrape. Events are counted
//! by the crate `metrics`.

use std::fmt::Display;

/// Label pairs. They need no escaping, because names contain no quotes, backslashes or line breaks.
type Labels<'a> = [(&'a str, &'a dyn Display)];

#[derive(Debug, Default)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// Begins the lines of a metric. `kind` is `gauge`, `counter` or `histogram`.
    pub fn begin(&mut self, name: &str, kind: &str) {
        self.0 += &format!("# TYPE {name} {kind}\n");
    }

    pub fn line(&mut self, name: &str, labels: &Labels<'_>, value: impl Display) {
        let labels: Vec<_> = labels
            .iter()
            .map(|(label, value)| format!("{label}=\"{value}\""))
            .collect();
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        self.0 += &format!("{name}{labels} {value}\n");
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, value: u64) {
        self.begin(name, "counter");
        self.line(name, &[], value);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, value: impl Display) {
        self.begin(name, "gauge");
        self.line(name, &[], value);
    }

    pub fn text(&self) -> &str {
        &self.0
    }
}
