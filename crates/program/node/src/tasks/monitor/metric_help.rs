//! `HELP` lines of the metrics. The manual's table is their only source.

use std::collections::BTreeMap;
use std::sync::LazyLock;

const MANUAL: &str = include_str!("../../../../../../docs/reference/metrics.md");

static DESCRIPTIONS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let row = |line: &'static str| {
        let (name, rest) = line.strip_prefix("| `")?.split_once('`')?;
        Some((name, rest.strip_suffix(" |")?.rsplit_once("| ")?.1))
    };
    MANUAL.lines().filter_map(row).collect()
});

/// Adds a `HELP` line before each `TYPE` line of a page in the text format of Prometheus.
pub(super) fn with_help(page: &str) -> String {
    let mut text = String::with_capacity(2 * page.len());
    for line in page.split_inclusive('\n') {
        let name = line
            .strip_prefix("# TYPE ")
            .and_then(|rest| rest.split(' ').next());
        if let Some((name, description)) = name.and_then(|name| DESCRIPTIONS.get_key_value(name)) {
            text += &format!("# HELP {name} {description}\n");
        }
        text += line;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_precedes_the_type_and_samples_stay() {
        let page = "# TYPE twinsite_leads gauge\ntwinsite_leads 1\n";
        let help = "# HELP twinsite_leads 1 if this node is the Raft leader.\n";
        assert_eq!(with_help(page), format!("{help}{page}"));
    }
}
