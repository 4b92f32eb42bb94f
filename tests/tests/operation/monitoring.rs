//! Checks that the alerts and the dashboard query only exported metrics, and that each alert has a
//! runbook.

use regex_lite::Regex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::METRICS_PORT;
use twinsite_tests::{TestCluster, http_get, profile, require, retry, run_command};

const ALERTS: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../deploy/grafana/twinsite.json");
const GUIDE: &str = include_str!("../../../docs/alarms.md");
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus");
const SOON: Duration = Duration::from_secs(30);

/// Labels that Prometheus adds.
const OF_PROMETHEUS: [&str; 2] = ["job", "instance"];

/// The exported metric names, and the observed values of each label.
#[derive(Default)]
struct Exported {
    names: BTreeSet<String>,
    labels: BTreeMap<String, BTreeSet<String>>,
}

impl Exported {
    fn take(&mut self, text: &str) {
        let label = Regex::new(r#"([a-z_]+)="([^"]*)""#).unwrap();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let name = line.split(['{', ' ']).next().unwrap_or_default();
            self.names.insert(name.to_owned());
            for found in label.captures_iter(line) {
                self.labels
                    .entry(found[1].to_owned())
                    .or_default()
                    .insert(found[2].to_owned());
            }
        }
    }

    /// Returns the metrics and labels of a query that no node exports.
    fn missing(&self, query: &str) -> Vec<String> {
        let name = Regex::new(r"\b(twinsite|process)_[a-z_]+\b").unwrap();
        let unknown = name.find_iter(query).map(|found| found.as_str());
        let mut missing: Vec<_> = unknown
            .filter(|name| !self.names.contains(*name))
            .map(str::to_owned)
            .collect();
        let matcher = Regex::new(r#"([a-z_]+)="([^"$]*)""#).unwrap();
        for found in matcher.captures_iter(query) {
            let seen = self.labels.get(&found[1]);
            if !seen.is_some_and(|values| values.contains(&found[2])) {
                missing.push(found[0].to_owned());
            }
        }

        let grouping = Regex::new(r"(?:by|on) \(([a-z_, ]+)\)").unwrap();
        for found in grouping.captures_iter(query) {
            let labels = found[1]
                .split(", ")
                .filter(|label| !OF_PROMETHEUS.contains(label));
            missing.extend(
                labels
                    .filter(|label| !self.labels.contains_key(*label))
                    .map(str::to_owned),
            );
        }

        missing
    }
}

fn scrape(address: SocketAddr) -> String {
    let response = http_get(address, "/metrics").unwrap();
    let (head, page) = response.split_once("\r\n\r\n").unwrap();

    // Prometheus 3 rejects a response without this header.
    assert!(
        head.lines()
            .any(|line| line == "content-type: text/plain; version=0.0.4; charset=utf-8"),
        "{head}"
    );

    for name in page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
    {
        assert!(
            page.contains(&format!("# HELP {name} ")),
            "{name} is missing in docs/reference/metrics.md"
        );
    }

    page.to_owned()
}

/// Returns the queries of the alerts, which may span several lines.
fn alert_queries() -> Vec<String> {
    let query = Regex::new(r"(?m)^        expr: (\|\n(?: {10}.*\n)+|.*\n)").unwrap();
    query
        .captures_iter(ALERTS)
        .map(|found| found[1].to_owned())
        .collect()
}

fn dashboard_queries(value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| match value {
                Value::String(query) if name == "expr" => vec![query.clone()],
                other => dashboard_queries(other),
            })
            .collect(),
        Value::Array(items) => items.iter().flat_map(dashboard_queries).collect(),
        _ => Vec::new(),
    }
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn alerts_and_dashboard_ask_for_what_a_node_exports() {
        let alerts = alert_queries();
        let dashboard = dashboard_queries(&serde_json::from_str(DASHBOARD).unwrap());
        assert_eq!(alerts.len(), ALERTS.matches("- alert: ").count());
        assert!(dashboard.len() > 20, "{dashboard:?}");

        let shape = ClusterShape {
            https: true,
            managed_redis: true,
            ..ClusterShape::default()
        };
        let lab = TestCluster::start_shaped(StoreChoice::Embedded, profile(), shape).await;
        let nodes: Vec<_> = lab
            .cluster
            .layout()
            .nodes
            .iter()
            .map(|node| SocketAddr::new(node.ip, METRICS_PORT))
            .collect();

        // Nodes read certificates and probe upstreams shortly after their start, so some metrics
        // appear late.
        let exported = retry("every queried metric", SOON, || {
            let mut exported = Exported::default();
            for node in &nodes {
                exported.take(&scrape(*node));
            }

            let missing: Vec<_> = alerts
                .iter()
                .chain(&dashboard)
                .flat_map(|query| exported.missing(query))
                .collect();
            if missing.is_empty() {
                Ok(exported)
            } else {
                Err(format!("{missing:?} not in {:?}", exported.names))
            }
        });

        // The check must detect an unknown metric, label and label value.
        assert_eq!(
            exported
                .missing(r#"sum by (jib) (twinsite_leeds{alarm="drift", class="6xx"})"#)
                .len(),
            3
        );
    }

    #[test]
    fn each_alert_names_its_section_of_the_guide() {
        let alert = Regex::new(r"- alert: (\w+)").unwrap();
        for found in alert.captures_iter(ALERTS) {
            let name = &found[1];
            let runbook = format!("runbook: \"docs/alarms.md#{}\"", name.to_lowercase());
            assert!(ALERTS.contains(&runbook), "{runbook}");
            let section = GUIDE
                .split(&format!("\n### {name}\n"))
                .nth(1)
                .unwrap_or_else(|| panic!("no section {name}"));
            let section = section.split("\n#").next().unwrap();
            for part in ["*Means:*", "*Look:*", "*Do:*"] {
                assert!(section.contains(part), "{name}: {part}");
            }
        }
    }

    /// Many metrics appear only during faults, so this test reads the sources.
    #[test]
    fn every_metric_in_the_sources_has_a_description() {
        let mut grep = Command::new("grep");
        let definition = r#"(counter!|gauge!|histogram!|page\.\w+)\("\Ktwinsite_\w+"#;
        grep.args([
            "-rhoP",
            "--include=*.rs",
            definition,
            concat!(env!("CARGO_MANIFEST_DIR"), "/../crates"),
        ]);

        let names = String::from_utf8(grep.output().unwrap().stdout).unwrap();
        assert!(names.lines().count() > 50, "{names}");
        for name in names.lines() {
            assert!(
                include_str!("../../../docs/reference/metrics.md")
                    .contains(&format!("| `{name}` |")),
                "{name}"
            );
        }
    }
}

mod rules {
    use super::*;

    #[test]
    fn each_alert_fires_for_what_it_is_about() {
        if require("promtool").is_none() {
            return;
        }

        for arguments in [
            ["check", "rules", "alerts.yml"],
            ["test", "rules", "alerts_test.yml"],
            ["test", "rules", "alerts_day_test.yml"],
        ] {
            let mut command = Command::new("promtool");
            command.args(arguments).current_dir(DEPLOY);
            run_command(command).assert_success();
        }

        let tested = concat!(
            include_str!("../../../deploy/prometheus/alerts_test.yml"),
            include_str!("../../../deploy/prometheus/alerts_day_test.yml")
        );
        let alert = Regex::new(r"- alert: (\w+)").unwrap();
        for found in alert.captures_iter(ALERTS) {
            assert!(
                tested.contains(&format!("alertname=\"{}\"", &found[1])),
                "{} is never seen to fire",
                &found[1]
            );
        }
    }
}
