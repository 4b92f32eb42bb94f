//! The access log: one line of JSON per request, for troubleshooting.
//!
//! Paths and queries may contain room names, so they are not logged. A hash of the path is logged
//! instead.

use crate::route::client_address::Origin;
use crate::route::match_input::scheme_name;
use crate::runtime::clock::wall_clock;
use http::{Method, Version};
use serde::Serialize;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use twinsite_model::spec::Scheme;
use twinsite_model::{ClusterName, RouteName, UpstreamName};

/// Mode of a new file. Its lines hold the addresses of clients.
const FILE_MODE: u32 = 0o640;
/// Capacity of the queue for a slow disk. Further lines are dropped and counted.
const LINES_MAX: usize = 8_192;
/// Idle time after which buffered lines are flushed.
const FLUSH_DELAY: Duration = Duration::from_millis(200);
/// Interval between checks whether the file was rotated.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The log entry of one request.
#[derive(Debug, Serialize)]
pub(crate) struct Record {
    /// Arrival time, in milliseconds since 1970.
    time_ms: u64,
    client: IpAddr,
    scheme: &'static str,
    version: &'static str,
    method: String,
    host: String,
    /// Hash of the path.
    path_key: String,
    /// `None` if the request was rejected before a route was found.
    #[serde(skip_serializing_if = "Option::is_none")]
    route: Option<RouteName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upstream: Option<UpstreamName>,
    pub(crate) status: u16,
    pub(crate) duration_us: u64,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// The reason for which the request failed or the response is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

impl Record {
    pub(crate) fn new(
        origin: Origin,
        version: Version,
        method: &Method,
        host: &str,
        path: &str,
        cluster: &ClusterName,
        route: Option<&RouteName>,
    ) -> Self {
        let key = twinsite_model::RoomKey::of(cluster, path).0;
        Self {
            method: method.to_string(),
            host: host.chars().take(255).collect(),
            path_key: format!(
                "{:012x}",
                key[..6]
                    .iter()
                    .fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte))
            ),
            route: route.cloned(),
            ..Self::unparsed(origin, version)
        }
    }

    /// Creates the entry of a connection to a TCP route.
    pub(crate) fn of_tcp(client: IpAddr, route: &RouteName) -> Self {
        let origin = Origin {
            client: client.to_canonical(),
            port: 0,
            is_trusted: false,
            scheme: Scheme::Http,
        };
        Self {
            scheme: "tcp",
            version: "",
            route: Some(route.clone()),
            ..Self::unparsed(origin, Version::HTTP_11)
        }
    }

    /// Creates the entry of a request whose method, host and path are unknown.
    pub(crate) fn unparsed(origin: Origin, version: Version) -> Self {
        Self {
            time_ms: wall_clock().0,
            client: origin.client,
            scheme: scheme_name(origin.scheme),
            version: match version {
                Version::HTTP_2 => "2",
                Version::HTTP_10 => "1.0",
                _ => "1.1",
            },
            method: String::new(),
            host: String::new(),
            path_key: String::new(),
            route: None,
            error: None,
            upstream: None,
            status: 0,
            duration_us: 0,
            bytes_in: 0,
            bytes_out: 0,
        }
    }
}

/// The log. Clones write to the same file.
#[derive(Debug, Clone)]
pub(crate) struct AccessLog {
    lines: SyncSender<Vec<u8>>,
    left_out: Arc<AtomicU64>,
}

impl AccessLog {
    /// Opens the file and starts the logging thread. The thread ends when the last clone is
    /// dropped.
    pub(crate) fn start(path: &Path) -> io::Result<Self> {
        let file = LogFile::open(path)?;
        let (lines, inbox) = sync_channel(LINES_MAX);
        std::thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || file.run(&inbox))?;
        Ok(Self {
            lines,
            left_out: Arc::default(),
        })
    }

    /// Queues a line, or drops it if the queue is full, so that a slow disk never delays requests.
    pub(crate) fn write(&self, record: &Record) {
        let Ok(mut line) = serde_json::to_vec(record) else {
            return;
        };
        line.push(b'\n');
        if self.lines.try_send(line).is_err() {
            self.left_out.fetch_add(1, Ordering::Relaxed);
            metrics::counter!("twinsite_access_log_left_out_total").increment(1);
        }
    }
}

/// The log file. It is reopened after it has been moved, for example by `logrotate`.
struct LogFile {
    path: PathBuf,
    file: BufWriter<File>,
    inode: u64,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(FILE_MODE)
            .open(path)?;
        let inode = file.metadata()?.ino();
        Ok(Self {
            path: path.to_owned(),
            file: BufWriter::new(file),
            inode,
        })
    }

    /// Writes lines until the log is dropped. It warns once for each series of failed writes.
    fn run(mut self, inbox: &Receiver<Vec<u8>>) {
        let mut checked_at = std::time::Instant::now();
        let mut has_warned = false;

        loop {
            let written = match inbox.recv_timeout(FLUSH_DELAY) {
                Ok(line) => self.file.write_all(&line),
                Err(RecvTimeoutError::Timeout) => self.file.flush(),
                Err(RecvTimeoutError::Disconnected) => {
                    drop(self.file.flush()); // no caller is left to report an error to
                    return;
                }
            };

            if let Err(error) = &written
                && !has_warned
            {
                tracing::warn!(
                    path = %self.path.display(),
                    %error,
                    "access log write failed; requests are not affected"
                );
            }
            has_warned = written.is_err();

            if checked_at.elapsed() >= ROTATION_CHECK_INTERVAL {
                checked_at = std::time::Instant::now();
                self.reopen_if_moved();
            }
        }
    }

    fn reopen_if_moved(&mut self) {
        if std::fs::metadata(&self.path).is_ok_and(|there| there.ino() == self.inode) {
            return;
        }
        drop(self.file.flush()); // best effort, to the old file
        if let Ok(new) = Self::open(&self.path) {
            *self = new;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn record(path: &str) -> Record {
        let cluster = ClusterName::new("test").unwrap();
        let client = "192.0.2.7".parse().unwrap();
        let origin = Origin {
            client,
            port: 443,
            is_trusted: false,
            scheme: Scheme::Https,
        };

        Record::new(
            origin,
            Version::HTTP_2,
            &Method::GET,
            "meet.example.org",
            path,
            &cluster,
            Some(&"rooms".parse().unwrap()),
        )
    }

    fn lines(path: &Path, count: usize) -> Vec<String> {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            if text.lines().count() >= count {
                return text.lines().map(str::to_owned).collect();
            }
            assert!(Instant::now() < deadline, "{text}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn a_line_describes_the_request_without_the_room_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("access.log");
        let log = AccessLog::start(&path).unwrap();
        assert_eq!(
            path.metadata().unwrap().mode() & 0o007,
            0,
            "other users cannot read it"
        );

        let mut one = record("/secret-room");
        one.status = 200;
        one.upstream = Some("one".parse().unwrap());
        log.write(&one);
        log.write(&record("/secret-room"));
        log.write(&record("/other"));

        let lines = lines(&path, 3);
        let parsed: Vec<serde_json::Value> = lines
            .iter()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert!(!lines.concat().contains("secret-room"), "{lines:?}");
        assert_eq!(parsed[0]["path_key"], parsed[1]["path_key"]);
        assert_ne!(parsed[0]["path_key"], parsed[2]["path_key"]);
        assert_eq!(
            (parsed[0]["status"].as_u64(), parsed[0]["upstream"].as_str()),
            (Some(200), Some("one"))
        );
        assert_eq!(parsed[0]["client"], "192.0.2.7");
    }

    #[test]
    fn a_rotated_file_is_reopened() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("access.log");
        let log = AccessLog::start(&path).unwrap();
        log.write(&record("/a"));
        lines(&path, 1);
        std::fs::rename(&path, folder.path().join("access.log.1")).unwrap();

        let deadline = Instant::now() + Duration::from_secs(10);
        while !path.exists() {
            assert!(Instant::now() < deadline, "no new file");
            std::thread::sleep(Duration::from_millis(10));
        }
        log.write(&record("/b"));
        assert_eq!(lines(&path, 1).len(), 1);
    }
}
