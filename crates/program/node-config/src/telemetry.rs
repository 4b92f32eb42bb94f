//! Structured logs. `RUST_LOG` sets the filter; the default is `info` for twinsite's own crates.
//!
//! A dedicated thread writes the lines, because standard error may be a blocked pipe, such as a
//! journal on a full disk. A blocked write would cost a node its lease, and would keep a guardian
//! from killing a hung node.

use clap::ValueEnum;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Capacity of the line queue. Further lines are dropped and counted.
const LINES_MAX: usize = 4_096;
/// Timeout for writing the last lines at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry delay for a full queue at exit.
const FLUSH_RETRY: Duration = Duration::from_millis(10);

/// Queue of the lines of this process.
static QUEUE: OnceLock<LineQueue> = OnceLock::new();

/// Starts logging to standard error.
pub fn start(format: LogFormat) {
    let filter = filter(std::env::var("RUST_LOG").ok().as_deref());
    let queue = QUEUE.get_or_init(|| LineQueue::start(io::stderr()));
    let registry = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer().with_writer(move || queue);
    match format {
        LogFormat::Text => {
            registry
                .with(
                    lines
                        .with_ansi(io::stderr().is_terminal())
                        .with_target(false),
                )
                .init();
        }
        LogFormat::Json => registry.with(lines.json().flatten_event(true)).init(),
    }
}

/// Parses the value of `RUST_LOG`. Without a valid one, openraft is limited to errors, because it
/// warns about every vote.
fn filter(directives: Option<&str>) -> Targets {
    directives
        .and_then(|directives| directives.parse().ok())
        .unwrap_or_else(|| {
            Targets::new()
                .with_default(Level::WARN)
                .with_target("twinsite", Level::INFO)
                .with_target("openraft", Level::ERROR)
        })
}

/// Waits up to one second until all logged lines are written. Call it before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

/// A message for the logging thread.
enum Entry {
    Line(Vec<u8>),
    /// Acknowledged when all earlier lines are written.
    Flush(SyncSender<()>),
}

/// Queue of lines for the logging thread.
struct LineQueue {
    entries: SyncSender<Entry>,
    /// Number of lines that were dropped and not reported yet.
    dropped: AtomicU64,
}

impl LineQueue {
    fn start(output: impl Write + Send + 'static) -> Self {
        let (entries, waiting) = sync_channel(LINES_MAX);
        let builder = thread::Builder::new().name("log".to_owned());
        // If the thread fails to start, the channel closes and log lines are lost. That is no
        // reason to end the process.
        drop(builder.spawn(move || write_lines(&waiting, output)));
        Self {
            entries,
            dropped: AtomicU64::new(0),
        }
    }

    fn push(&self, line: &[u8]) {
        if self.entries.try_send(Entry::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (written, is_written) = sync_channel(1);
        let mut entry = Entry::Flush(written);
        while let Err(TrySendError::Full(again)) = self.entries.try_send(entry) {
            if Instant::now() >= deadline {
                return;
            }
            entry = again;
            thread::sleep(FLUSH_RETRY);
        }
        let _in_time = is_written.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
}

fn write_lines(waiting: &Receiver<Entry>, mut output: impl Write) {
    for entry in waiting {
        match entry {
            Entry::Line(line) => {
                // A path or a reason must not change the direction of writing in the reader's
                // terminal.
                let line =
                    twinsite_diagnostics::printable_document(&String::from_utf8_lossy(&line));
                drop(output.write_all(line.as_bytes())); // a failed log write cannot be logged
            }
            Entry::Flush(written) => drop(written.send(())),
        }

        let dropped = QUEUE
            .get()
            .map_or(0, |queue| queue.dropped.swap(0, Ordering::Relaxed));
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "log lines were dropped: standard error was not read in time"
            );
        }
    }
}

/// Expects one whole line per call, as `tracing-subscriber` writes them.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `work` with panic messages suppressed. Use it where a library may panic on damaged data and
/// `work` turns the panic into a one-line error. The hook is global, so call it before other
/// relevant threads start.
pub fn without_panic_messages<T>(work: impl FnOnce() -> T) -> T {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let done = work();
    std::panic::set_hook(usual);
    done
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_cannot_change_the_direction_of_writing() {
        let (entries, waiting) = sync_channel(1);
        entries
            .send(Entry::Line("/srv/é\u{202e}\n".into()))
            .unwrap();
        drop(entries);
        let mut written = Vec::new();
        write_lines(&waiting, &mut written);
        assert_eq!(written, "/srv/é\\u202e\n".as_bytes());
    }

    #[test]
    fn a_valid_rust_log_replaces_the_default_filter() {
        let logs = |directives, target, level| filter(directives).would_enable(target, &level);
        assert!(logs(
            Some("warn,twinsite_proxy=debug"),
            "twinsite_proxy::pool",
            Level::DEBUG
        ));
        assert!(!logs(Some("error"), "twinsite_node", Level::WARN));

        for default in [None, Some("twinsite=loud")] {
            assert!(
                logs(default, "twinsite_node", Level::INFO)
                    && !logs(default, "openraft", Level::WARN)
            );
        }
    }
}
