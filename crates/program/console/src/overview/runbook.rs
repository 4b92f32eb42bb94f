//! The runbooks of the manual, so that the page can show them beside their problems.

use serde::Serialize;

const ALARMS: &str = include_str!("../../../../../docs/alarms.md");

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Runbook {
    /// The page and the heading in the manual.
    pub path: String,
    /// The text, as Markdown. Empty if this program lacks that runbook.
    pub lines: Vec<&'static str>,
}

impl Runbook {
    pub(super) fn at(path: &str) -> Self {
        let anchor = path.strip_prefix("docs/alarms.md#").unwrap_or_default();
        let heading = format!("### {anchor}");
        let section = ALARMS
            .lines()
            .skip_while(|line| !line.eq_ignore_ascii_case(&heading))
            .skip(1)
            .take_while(|line| !line.starts_with('#'));
        Self {
            path: path.to_owned(),
            lines: section.filter(|line| !line.is_empty()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runbook_has_only_its_own_section() {
        let text = Runbook::at("docs/alarms.md#twinsitenoquorum")
            .lines
            .concat();
        assert_eq!(text.matches("*Means:*").count(), 1, "{text}");
        assert!(Runbook::at("docs/alarms.md").lines.is_empty());
    }
}
