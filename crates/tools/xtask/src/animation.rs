//! `cargo xtask animation`: records the README's animation from a real failover.

use crate::error::TaskError;
use crate::folders::{root, search_path, target};
use crate::prerequisites::npm_packages;
use crate::run::{cargo, run, run_within};
use crate::tools::ensure_all;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const OUTPUT: &str = "docs/failover.gif";
const SCRIPT: &str = "record.mjs";
/// The console's text needs a font, which a minimal system lacks.
const FONT: &str = "/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf";
const RECORDING_TIME_MAX: Duration = Duration::from_mins(5);

/// Builds the demo, runs it beside a browser, and replaces the animation.
pub fn record() -> Result<(), TaskError> {
    ensure_all(&[("chromium", "chromium"), (FONT, "fonts-dejavu-core")]);
    let chromium = find_chromium()?;
    npm_packages("animation").map_err(TaskError::Failed)?;

    let mut build = cargo(&["build", "--bin=twinsite", "--features=testing"]);
    run(&mut build)?;

    // Node.js looks for packages beside the script.
    let script = target().join("animation").join(SCRIPT);
    let source = root().join("tests/animation").join(SCRIPT);
    std::fs::copy(&source, &script).map_err(|error| TaskError::File {
        path: source,
        source: error,
    })?;

    let mut node = Command::new("node");
    node.arg(script)
        .arg(target().join("debug/twinsite"))
        .arg(chromium)
        .arg(root().join(OUTPUT));
    run_within(&mut node, RECORDING_TIME_MAX).map(drop)
}

fn find_chromium() -> Result<PathBuf, TaskError> {
    let missing = "the recording needs `chromium` in PATH; install the package of that name";

    search_path()
        .into_iter()
        .map(|folder| folder.join("chromium"))
        .find(|path| path.is_file())
        .ok_or_else(|| TaskError::Failed(missing.to_owned()))
}
