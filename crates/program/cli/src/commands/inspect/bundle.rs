//! `twinsite support-bundle`: writes a support bundle as one file. It contains no keys, passwords
//! or room names.

mod secrets;
mod tasks;

use crate::error::{CliError, Exit};
use crate::output;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use secrets::Secrets;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::process::Command;
use tokio::time::timeout;
use twinsite_node_config::{config, schemas};

/// Timeout for each part. A timeout is recorded in the bundle, because it is evidence too.
const PART_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of each part, in bytes. A longer part loses its beginning.
const PART_BYTES_MAX: usize = 16 << 20;
/// Number of the newest failover and drill reports to include.
const REPORTS_MAX: usize = 20;
/// Number of log lines to include for each service.
const LOG_LINES: &str = "20000";

/// `support-bundle`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Write a file such as ./meet-gra-1-1766088000.tar.gz
  twinsite support-bundle
  # Write the file to another folder
  twinsite support-bundle --config node.toml --out /tmp

Run this command as root on each affected host. Review the bundle before you send it, because the
bundle names hosts and addresses.")]
pub struct BundleArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
    /// Folder to write the bundle to
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    pub out: PathBuf,
}

/// File names in the bundle, and the twinsite commands that fill them.
const ASKED: [(&str, &[&str]); 7] = [
    ("status.txt", &["status"]),
    ("status.json", &["status", "--json"]),
    ("explain.json", &["explain", "--json"]),
    ("events.json", &["events", "--json"]),
    ("rto.json", &["rto", "--json"]),
    ("members.json", &["members", "list", "--json"]),
    ("upstreams.json", &["upstream", "list", "--json"]),
];

/// File names in the bundle, and the system commands that fill them.
const OF_SYSTEM: [(&str, &[&str]); 10] = [
    ("system/kernel.txt", &["uname", "-a"]),
    ("system/clock.txt", &["timedatectl"]),
    ("system/addresses.txt", &["ip", "address"]),
    (
        "system/routes.txt",
        &["ip", "route", "show", "table", "all"],
    ),
    ("system/neighbours.txt", &["ip", "neighbour"]),
    (
        "system/sockets.txt",
        &["ss", "--tcp", "--listening", "--numeric", "--processes"],
    ),
    ("system/rules.txt", &["nft", "list", "ruleset"]),
    (
        "system/services.txt",
        &[
            "systemctl",
            "status",
            "--no-pager",
            "twinsite-node",
            "twinsite-guardian",
        ],
    ),
    (
        "log/node.txt",
        &[
            "journalctl",
            "--unit=twinsite-node",
            "--no-pager",
            "--output=short-iso-precise",
            "--lines",
            LOG_LINES,
        ],
    ),
    (
        "log/guardian.txt",
        &[
            "journalctl",
            "--unit=twinsite-guardian",
            "--no-pager",
            "--output=short-iso-precise",
            "--lines",
            LOG_LINES,
        ],
    ),
];

/// `twinsite support-bundle`.
pub async fn run(arguments: &BundleArguments) -> Result<Exit, CliError> {
    let loaded = config::load(&arguments.config);
    let (name, data, metrics) = match &loaded {
        Ok(loaded) => (
            format!("{}-{}", loaded.spec.cluster, loaded.me.name),
            Some(loaded.node.data.clone()),
            loaded.node.metrics.as_ref().map(|metrics| metrics.listen),
        ),
        // Continue, because an unreadable configuration may be the problem under investigation.
        Err(_) => ("twinsite".to_owned(), None, None),
    };
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let path = arguments.out.join(format!("{name}-{now}.tar.gz"));
    let failed = |source| CliError::Write {
        path: path.clone(),
        source,
    };
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .map_err(failed)?;
    let mut bundle = Bundle {
        folder: format!("{name}-{now}"),
        archive: tar::Builder::new(GzEncoder::new(file, Compression::default())),
        secrets: Secrets::default(),
    };

    let this = std::env::current_exe().map_err(|source| CliError::System {
        what: "find this program",
        source,
    })?;
    let this = this.display().to_string();
    // These parts come first, because they tell the secrets that the others must not show.
    for (name, text) in configurations(&this, &arguments.config, &mut bundle.secrets).await {
        bundle.add(name, &text).map_err(failed)?;
    }
    let config = arguments.config.display().to_string();
    let check: [&str; 4] = [&this, "check", "--config", &config];
    bundle
        .add("check.txt", &command_output(&check).await)
        .map_err(failed)?;
    for (name, words) in ASKED {
        let words: Vec<_> = [this.as_str()].iter().chain(words).copied().collect();
        bundle
            .add(name, &command_output(&words).await)
            .map_err(failed)?;
    }
    if let Some(data) = &data {
        bundle
            .add("tasks.txt", &tasks::text(data, PART_TIMEOUT).await)
            .map_err(failed)?;
    }
    for (name, words) in OF_SYSTEM {
        bundle
            .add(name, &command_output(words).await)
            .map_err(failed)?;
    }
    if let Some(metrics) = metrics {
        let page = tokio::task::spawn_blocking(move || fetch_metrics(metrics)).await;
        let page = page
            .map_err(io::Error::other)
            .flatten()
            .unwrap_or_else(|error| format!("{error}\n"));
        bundle.add("metrics.txt", &page).map_err(failed)?;
    }
    for (name, path) in data.iter().flat_map(|data| newest(&data.join("reports"))) {
        let text = fs::read_to_string(&path).unwrap_or_default();
        bundle
            .add(&format!("reports/{name}"), &text)
            .map_err(failed)?;
    }
    bundle.finish().map_err(failed)?;
    output::line(&format!(
        "{}: review it before you share it, because it contains host names and addresses",
        path.display()
    ))?;
    Ok(Exit::Done)
}

/// Returns the host's files and the cluster's specifications without their secrets, each with its
/// name in the bundle.
async fn configurations(
    this: &str,
    config: &Path,
    secrets: &mut Secrets,
) -> [(&'static str, String); 4] {
    let cluster = schemas::cluster();
    let mut file = |path: &Path, schema| match config::read_cluster_text(path) {
        Ok(text) => secrets.mask_toml(&text, schema),
        Err(error) => format!("{error}\n"),
    };

    let own_schema = schemas::node();
    let own = file(config, &own_schema);
    let first = file(&config.with_file_name("cluster.toml"), &cluster);
    let (agreed, agreed_errors) = output_and_errors(&[this, "spec", "show"]).await;
    let (history, history_errors) = output_and_errors(&[this, "spec", "history", "--json"]).await;
    [
        ("configuration/node.toml", own),
        ("configuration/cluster.toml", first),
        (
            "spec.toml",
            secrets.mask_toml(&agreed, &cluster) + &agreed_errors,
        ),
        (
            "spec-history.json",
            secrets.mask_history(&history, &cluster) + &history_errors,
        ),
    ]
}

struct Bundle {
    folder: String,
    archive: tar::Builder<GzEncoder<File>>,
    secrets: Secrets,
}

impl Bundle {
    fn add(&mut self, name: &str, text: &str) -> io::Result<()> {
        let text = self.secrets.mask_text(text);
        let text = text.as_bytes();
        let end = &text[text.len().saturating_sub(PART_BYTES_MAX)..];
        let mut header = tar::Header::new_gnu();
        header.set_size(end.len() as u64);
        header.set_mode(0o600);

        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        header.set_mtime(now.as_secs());
        self.archive
            .append_data(&mut header, format!("{}/{name}", self.folder), end)
    }

    fn finish(self) -> io::Result<()> {
        self.archive.into_inner()?.finish()?.sync_all()
    }
}

/// Runs a command and returns its output, including errors.
async fn command_output(words: &[&str]) -> String {
    let (output, errors) = output_and_errors(words).await;
    output + &errors
}

async fn output_and_errors(words: &[&str]) -> (String, String) {
    let Some((program, arguments)) = words.split_first() else {
        return Default::default();
    };

    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);

    match timeout(PART_TIMEOUT, command.output()).await {
        Err(_) => (
            String::new(),
            format!(
                "`{}` did not end within {PART_TIMEOUT:?}\n",
                words.join(" ")
            ),
        ),
        Ok(Err(error)) => (String::new(), format!("`{}`: {error}\n", words.join(" "))),
        Ok(Ok(output)) => {
            let mut errors = String::from_utf8_lossy(&output.stderr).into_owned();
            if !output.status.success() {
                errors += &format!("\n(failed with {})\n", output.status);
            }
            (String::from_utf8_lossy(&output.stdout).into_owned(), errors)
        }
    }
}

/// Fetches the local node's metrics page.
fn fetch_metrics(metrics: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&metrics, PART_TIMEOUT)?;
    stream.set_read_timeout(Some(PART_TIMEOUT))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut page = String::new();
    stream
        .take(PART_BYTES_MAX as u64)
        .read_to_string(&mut page)?;
    Ok(page)
}

/// Returns the newest JSON reports with their names in the bundle, or none if the folder is
/// missing. The name includes the report's folder, because every file is called `report.json`.
fn newest(folder: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut reports: Vec<_> = entries
        .map(|path| {
            if path.is_dir() {
                path.join("report.json")
            } else {
                path
            }
        })
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
                && path.is_file()
        })
        .collect();

    let age = |path: &PathBuf| {
        fs::metadata(path)
            .and_then(|metadata| metadata.modified())
            .ok()
    };
    reports.sort_by_key(|path| std::cmp::Reverse(age(path)));
    reports.truncate(REPORTS_MAX);

    let name = |path: &Path| {
        path.strip_prefix(folder)
            .unwrap_or(path)
            .display()
            .to_string()
    };
    reports
        .into_iter()
        .map(|path| (name(&path), path))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_report_has_a_name_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        for report in ["20261221-101500-failover", "20261222-080000-drill"] {
            fs::create_dir(folder.path().join(report)).unwrap();
            fs::write(folder.path().join(report).join("report.json"), report).unwrap();
        }

        let mut names: Vec<_> = newest(folder.path())
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        names.sort();
        assert_eq!(
            names,
            [
                "20261221-101500-failover/report.json",
                "20261222-080000-drill/report.json"
            ]
        );
    }

    #[tokio::test]
    async fn a_failed_command_is_recorded() {
        assert!(
            command_output(&["/no/such/program"])
                .await
                .contains("/no/such/program")
        );
        assert!(command_output(&["false"]).await.contains("failed with"));
    }
}
