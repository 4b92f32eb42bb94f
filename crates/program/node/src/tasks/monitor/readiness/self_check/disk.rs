//! Checks that the data directory has free space, and completes a small write. Unlike a commit of
//! the log, that write may fail without stopping the node.

use super::descriptors::is_exhaustion;
use super::space::{self, FreeSpace};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Pause between writes.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a write counts as blocked.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Name of the file. It is deleted as soon as it is open.
const FILE: &str = "disk-check";

/// Handle to the thread that writes. A blocked write cannot be cancelled, so it gets a thread of
/// its own.
pub(super) struct DiskCheck {
    directory: PathBuf,
    timeout: Duration,
    progress: Arc<Mutex<Progress>>,
    /// Ends the thread when dropped.
    _stop: mpsc::Sender<()>,
}

#[derive(Debug, Default)]
struct Progress {
    /// Start of the current write.
    writing_since: Option<Instant>,
    /// Duration of the last write.
    took: Duration,
    /// Error of the last write.
    error: Option<io::Error>,
    space: FreeSpace,
}

impl DiskCheck {
    pub(super) fn start(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let mut file = None;
        Self::start_with(directory, INTERVAL, TIMEOUT, move || {
            write_block(&path, &mut file)
        })
    }

    /// Starts the thread that repeats `write`, and records the duration and the error of each call.
    ///
    /// `timeout` cancels no write: `problem` reports a write that takes so long, and names
    /// `directory`. If the thread cannot start, the check never reports a problem.
    fn start_with(
        directory: &Path,
        interval: Duration,
        timeout: Duration,
        mut write: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Self {
        let (stop, stopped) = mpsc::channel();
        let progress = Arc::<Mutex<Progress>>::default();
        let shared = Arc::clone(&progress);
        let measured = directory.to_owned();
        let repeat = move || {
            let progress = || shared.lock();
            loop {
                let start = Instant::now();
                progress().writing_since = Some(start);

                // A lack of descriptors is no fault of the disk, and has its own check.
                let error = write().err().filter(|error| !is_exhaustion(error));
                let space = space::maintain(&measured);
                *progress() = Progress {
                    writing_since: None,
                    took: start.elapsed(),
                    error,
                    space,
                };
                // Nothing is ever sent. The pause ends early only when the handle is dropped.
                if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };

        if let Err(error) = std::thread::Builder::new()
            .name("disk-check".to_owned())
            .spawn(repeat)
        {
            tracing::warn!(%error, "disk check could not be started");
        }

        Self {
            directory: directory.to_owned(),
            timeout,
            progress,
            _stop: stop,
        }
    }

    /// Returns the warning that the disk will soon be full.
    pub(super) fn low_space(&self) -> Option<String> {
        let is_low = self.progress.lock().space == FreeSpace::Low;
        let directory = self.directory.display();
        is_low.then(|| format!("the disk of {directory} is nearly full: make room (`df`, `du`)"))
    }

    /// Returns the problem of the current write, or of the last one.
    pub(super) fn problem(&self) -> Option<String> {
        let progress = self.progress.lock();
        let waited = progress
            .writing_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        let directory = self.directory.display();
        if waited.max(progress.took) >= self.timeout {
            return Some(format!(
                "writes to {directory} block: check the disk and its load (`dmesg`, `iostat`)"
            ));
        }

        // The small write may still succeed, because it frees its former block.
        if progress.space == FreeSpace::Exhausted {
            return Some(format!(
                "the disk of {directory} is full: make room (`df`, `du`)"
            ));
        }

        let error = progress.error.as_ref()?;
        Some(format!(
            "writes to {directory} fail ({error}): check the disk and its free space (`dmesg`, \
             `df`)"
        ))
    }
}

/// Writes a new block through to the disk. The file stays open, because descriptors may be used up
/// later.
fn write_block(path: &Path, open: &mut Option<File>) -> io::Result<()> {
    let file = match open {
        Some(file) => file,
        None => {
            let file = File::create(path)?;
            fs::remove_file(path)?;
            open.insert(file)
        }
    };

    // A full disk would still accept a write to the old block.
    file.set_len(0)?;
    file.write_all_at(&[1; 4_096], 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    #[track_caller]
    fn wait_for(check: &DiskCheck, expected: Option<&str>) {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            match (check.problem(), expected) {
                (None, None) => return,
                (Some(problem), Some(expected)) if problem.contains(expected) => return,
                (problem, _) => assert!(Instant::now() < deadline, "{problem:?}"),
            }
            std::thread::sleep(SHORT / 4);
        }
    }

    #[test]
    fn a_blocked_write_is_a_problem_until_writes_are_quick() {
        let (unblock, blocked) = mpsc::channel::<()>();
        let check = DiskCheck::start_with(Path::new("/data"), SHORT, SHORT, move || {
            blocked.recv().or(Ok(()))
        });
        wait_for(&check, Some("writes to /data block"));
        drop(unblock);
        wait_for(&check, None);
    }

    #[test]
    fn a_write_that_takes_a_second_is_no_problem() {
        let check = DiskCheck::start_with(Path::new("/no/data"), INTERVAL, TIMEOUT, || {
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        });
        while check.progress.lock().took.is_zero() {
            std::thread::sleep(SHORT);
            assert_eq!(check.problem(), None);
        }
    }

    #[test]
    fn a_failed_write_is_a_problem_and_no_file_remains() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("data");
        let path = directory.join(FILE);
        let mut file = None;
        let check = DiskCheck::start_with(&directory, SHORT, Duration::MAX, move || {
            write_block(&path, &mut file)
        });
        wait_for(&check, Some("fail (No such file"));
        fs::create_dir(&directory).unwrap();
        wait_for(&check, None);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    }
}
