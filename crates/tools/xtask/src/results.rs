//! Results of long runs: full reports in `target/reports`, and short tables in `docs`.

use crate::error::TaskError;
use crate::folders::{root, target};
use crate::run::{read, write};
use std::path::PathBuf;
use std::time::SystemTime;

/// Folder of the full reports.
pub fn reports() -> PathBuf {
    target().join("reports")
}

/// Copies the table of a benchmark into the manual.
pub fn publish_table(name: &str, title: &str) -> Result<(), TaskError> {
    let file = format!("{name}.md");
    let table = read(&reports().join(&file))?.replace("xtask bench", "xtask bench --profile dist");
    write(
        &root().join("docs/benchmarks").join(&file),
        &format!("# {title}\n\n{table}"),
    )
}

/// Copies the table and the plots of a benchmark into the manual.
pub fn publish_plots(name: &str, title: &str, machine: &str) -> Result<(), TaskError> {
    let manual = root().join("docs/benchmarks");
    let plots = format!("{name}.svg");
    let table = read(&reports().join(format!("{name}.md")))?;
    let page = format!(
        "# {title}\n\n\
         Measured on {machine}: `cargo xtask bench --profile dist {name}`. [The benchmark's \
         overview](../../crates/tools/bench/OVERVIEW.md#the-method-of-the-long-measurements) has \
         the method.\n\n\
         {table}\n\
         ![The same figures as plots]({plots})\n"
    );
    write(&manual.join(format!("{name}.md")), &page)?;
    write(&manual.join(&plots), &read(&reports().join(&plots))?)
}

/// Updates the row of one part in `docs/acceptance.md`.
pub fn record(part: &str, passed: usize, total: usize, seconds: f64) -> Result<(), TaskError> {
    let path = root().join("docs/acceptance.md");
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let cells = format!(
        "{passed} of {total} | {:.0} | {}",
        seconds / 60.0,
        &now[..10]
    );
    write(&path, &with_row(&read(&path)?, part, &cells))
}

/// Replaces a row of the table at the end of a page. The newest row comes last.
fn with_row(page: &str, part: &str, cells: &str) -> String {
    let key = format!("| `{part}` |");
    let kept: Vec<_> = page
        .lines()
        .filter(|line| !line.starts_with(&key))
        .collect();
    format!("{}\n{key} {cells} |\n", kept.join("\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_new_result_replaces_only_its_row() {
        assert_eq!(
            super::with_row("text\n| `a` | 1 |\n| `ab` | 2 |\n", "a", "3"),
            "text\n| `ab` | 2 |\n| `a` | 3 |\n"
        );
    }
}
