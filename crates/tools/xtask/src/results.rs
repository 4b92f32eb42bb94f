//! Results of long runs: full reports in `target/reports`, and tables in the repository.

use crate::error::TaskError;
use crate::folders::{root, target};
use crate::run::{output, read, write};
use std::path::PathBuf;
use std::process::Command;

/// The heading of a page's last section, which a run rewrites. The text before it stays.
const RESULTS_HEADING: &str = "\n## Results\n";
/// Folder of the benchmarks' pages, from the project's root.
const BENCHMARK_PAGES: &str = "crates/tools/bench/results";
/// Git's pathspecs for all files except documents.
const SOURCES: [&str; 4] = [".", ":!docs", ":!crates/tools/bench/results", ":!*.md"];

/// Folder of the full reports.
pub fn reports() -> PathBuf {
    target().join("reports")
}

/// Returns the last commit that changed more than documents. Uncommitted changes add a suffix.
pub fn revision() -> String {
    let git = |arguments: &[&str]| {
        let mut command = Command::new("git");
        command.args(arguments).arg("--").args(SOURCES);
        output(command.current_dir(root()))
    };
    let Some(commit) = git(&["log", "-1", "--abbrev=8", "--format=%h"]) else {
        return "unknown".to_owned();
    };

    let is_clean = git(&["status", "--porcelain"]).is_some_and(|changes| changes.is_empty());
    if is_clean {
        commit
    } else {
        commit + "+changed"
    }
}

/// Describes this machine.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = output(Command::new("uname").arg("-sr")).unwrap_or_default();
    // A suffix of the version only names the kernel's build.
    let kernel = kernel.split('-').next().unwrap_or_default();

    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name\t: "))
        .unwrap_or(std::env::consts::ARCH);
    format!("{cores} cores ({model}), {kernel}")
}

/// Returns the command that started this task.
pub fn typed_command() -> String {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    format!("cargo xtask {}", arguments.join(" "))
}

/// Copies the table of a benchmark to its page.
pub fn publish_table(name: &str) -> Result<(), TaskError> {
    let table = read(&reports().join(format!("{name}.md")))?;
    publish_benchmark(name, &table)
}

/// Copies the table and the plots of a benchmark to its page.
pub fn publish_plots(name: &str) -> Result<(), TaskError> {
    let plots = format!("{name}.svg");
    let table = read(&reports().join(format!("{name}.md")))?;
    let results = format!(
        "Measured on {}: `{}`.\n\n{table}\n![The same figures as plots]({plots})\n",
        machine(),
        typed_command()
    );
    publish_benchmark(name, &results)?;

    let published = root().join(BENCHMARK_PAGES).join(&plots);
    write(&published, &read(&reports().join(&plots))?)
}

/// Replaces the results on a benchmark's page, and names the program that gave them.
fn publish_benchmark(name: &str, results: &str) -> Result<(), TaskError> {
    let version = env!("CARGO_PKG_VERSION");
    let commit = revision();

    let results = format!("Program: twinsite {version}, built from commit {commit}.\n\n{results}");
    let path = root().join(BENCHMARK_PAGES).join(format!("{name}.md"));
    write(&path, &with_results(&read(&path)?, &results))
}

fn with_results(page: &str, results: &str) -> String {
    let (introduction, _) = page.split_once(RESULTS_HEADING).unwrap_or((page, ""));
    format!("{introduction}{RESULTS_HEADING}\n{results}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn new_results_keep_the_introduction() {
        assert_eq!(
            super::with_results("# A\n\n## Results\n\nold\n", "new\n"),
            "# A\n\n## Results\n\nnew\n"
        );
    }
}
