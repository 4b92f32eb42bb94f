//! Structured logs. `RUST_LOG` chooses what is said; the default is everything of ours from `info` up.
//!
//! Lines are written by a thread of their own. Standard error may be a pipe whose reader has stopped, such as a journal on a full
//! disk: a node would lose its lease over that, and a guardian would not end a node that hangs.

use clap::ValueEnum;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use tracing_subscriber::EnvFilter;

/// What is logged unless `RUST_LOG` says otherwise. openraft narrates every vote; its warnings are enough.
const DEFAULT_FILTER: &str = "warn,twinsite=info,openraft=error";
/// Number of lines that may wait to be written; more are dropped, and counted.
const LINES_MAX: usize = 4_096;
/// Time that the end of the process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a full queue is tried again at the end of the process.
const FLUSH_RETRY: Duration = Duration::from_millis(10);

/// Queue of the lines of this process.
static QUEUE: OnceLock<LineQueue> = OnceLock::new();

/// Starts logging to standard error.
pub fn start(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let queue = QUEUE.get_or_init(|| LineQueue::start(io::stderr()));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || queue);
    match format {
        LogFormat::Text => builder.with_ansi(io::stderr().is_terminal()).with_target(false).init(),
        LogFormat::Json => builder.json().flatten_event(true).init(),
    }
}

/// Waits until everything that was logged is written, a second at most. To be called at the end of the process.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

/// A message for the writer thread.
enum Entry {
    Line(Vec<u8>),
    /// Answered when all lines before it are written.
    Flush(SyncSender<()>),
}

/// Lines on their way to the thread that writes them.
struct LineQueue {
    entries: SyncSender<Entry>,
    /// Number of lines that were dropped and not reported yet.
    dropped: AtomicU64,
}

impl LineQueue {
    fn start(output: impl Write + Send + 'static) -> Self {
        let (entries, waiting) = sync_channel(LINES_MAX);
        let writer = thread::Builder::new().name("log".to_owned());
        // If the thread fails to start, the channel closes and log lines are lost. That is no reason to end the
        // process.
        drop(writer.spawn(move || write_lines(&waiting, output)));
        Self { entries, dropped: AtomicU64::new(0) }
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
            Entry::Line(line) => drop(output.write_all(&line)), // there is no other place to complain
            Entry::Flush(written) => drop(written.send(())),
        }
        let dropped = QUEUE.get().map_or(0, |queue| queue.dropped.swap(0, Ordering::Relaxed));
        if dropped > 0 {
            tracing::warn!(dropped, "log lines were dropped: standard error was not read in time");
        }
    }
}

/// Takes a whole line with each call, as `tracing-subscriber` writes them.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Does something in which a library may panic over damaged data. The panic is caught there and becomes an error of one
/// line; its own message would only be noise. To be called before there are other threads that matter.
pub fn without_panic_messages<T>(work: impl FnOnce() -> T) -> T {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let done = work();
    std::panic::set_hook(usual);
    done
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// For machines
    Json,
}
