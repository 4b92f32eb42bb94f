//! Standard output, which carries only results, as text or JSON.

use crate::error::CliError;
use comfy_table::{Table, presets};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_PRINTED: AtomicBool = AtomicBool::new(false);

/// Whether this process has printed a result.
pub(crate) fn has_printed() -> bool {
    HAS_PRINTED.load(Ordering::Relaxed)
}

/// Prints one line. A closed pipe (`| head`) is not an error.
pub fn line(text: &str) -> Result<(), CliError> {
    HAS_PRINTED.store(true, Ordering::Relaxed);
    ignore_broken_pipe(writeln!(anstream::stdout(), "{text}"))
}

/// Prints text that came from the cluster. Characters that change the direction of writing are
/// escaped.
pub(crate) fn escaped(text: &str) -> Result<(), CliError> {
    line(&twinsite_diagnostics::printable_document(text))
}

/// Prints one JSON document on a line of its own.
pub fn json(value: &serde_json::Value) -> Result<(), CliError> {
    escaped(&value.to_string())
}

fn ignore_broken_pipe(result: io::Result<()>) -> Result<(), CliError> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other.map_err(CliError::Output),
    }
}

/// Creates a borderless table that is easy to read and to split with `awk`.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(header.iter().copied());
    table
}
