//! Unusable data directories and full disks: a one-line error with the remedy, and no damage.

use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_lab::layout::METRICS_PORT;
use twinsite_model::ClusterName;
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{LoneNode, TestCluster, http_get, is_reporting, retry, skip, wait_until};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(30);

#[test]
fn a_data_directory_of_another_cluster() {
    let node = LoneNode::standard();
    assert_eq!(node.start_and_stop(), 0);
    let files = ["cluster.toml", "ca.pem", "node.pem", "node.key"];
    let before: Vec<_> = files.iter().map(|file| node.read(file)).collect();
    let other = ClusterName::new("other").unwrap();
    let old = format!("cluster = \"{}\"", node.layout.cluster);
    node.replace("cluster.toml", &old, "cluster = \"other\"");

    let authority = CertificateAuthority::new(&other).unwrap();
    let place = &node.layout.nodes[0];
    let identity = authority
        .node(place.id, &node.layout.addresses_of(place))
        .unwrap();
    node.write("ca.pem", authority.pem());
    node.write("node.pem", &identity.certificate);
    node.write("node.key", &identity.key);

    let output = node.run();
    let was = format!(
        "belongs to cluster `{}`, not to `other`",
        node.layout.cluster
    );
    output.assert_one_line(&["data", &was, "name another directory"]);
    assert_eq!(output.code, 78, "{output:?}");

    for (file, text) in files.iter().zip(&before) {
        node.write(file, text);
    }
    assert_eq!(
        node.start_and_stop(),
        0,
        "the data still serves the cluster that it belongs to"
    );
}

#[test]
fn a_data_directory_of_a_newer_version() {
    let node = LoneNode::standard();
    assert_eq!(node.start_and_stop(), 0);
    let path = node.path("data/consensus.redb");
    set_format(&path, 99);

    let written = contents(&path);
    let output = node.run();
    output.assert_one_line(&[
        "data",
        "has format 99; this program reads up to 1",
        "install the newer version",
    ]);
    assert_eq!(output.code, 78, "{output:?}");
    assert_eq!(
        contents(&path),
        written,
        "the data of a newer version is left alone"
    );

    set_format(&path, 1);
    assert_eq!(
        node.start_and_stop(),
        0,
        "the newer version could go on with it"
    );
}

/// Returns all rows of a data directory, table by table.
fn contents(path: &Path) -> Vec<(String, u64, Vec<u8>)> {
    let database = redb::Database::open(path).unwrap();
    let reading = database.begin_read().unwrap();
    let mut contents = Vec::new();
    for name in ["log", "meta", "snapshot"] {
        let table = reading
            .open_table(TableDefinition::<u64, &[u8]>::new(name))
            .unwrap();
        for row in table.iter().unwrap() {
            let (key, value) = row.unwrap();
            contents.push((name.to_owned(), key.value(), value.value().to_vec()));
        }
    }
    contents
}

/// Writes a format version with a valid checksum into a data directory, as a newer program would.
fn set_format(path: &Path, format: u64) {
    const META: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("meta");
    const FORMAT: u64 = 1;

    let value = format.to_le_bytes();
    let sum = crc32c::crc32c_append(crc32c::crc32c(&FORMAT.to_le_bytes()), &value);
    let database = redb::Database::open(path).unwrap();
    let writing = database.begin_write().unwrap();
    let sealed = [&sum.to_le_bytes()[..], &value].concat();
    writing
        .open_table(META)
        .unwrap()
        .insert(FORMAT, &*sealed)
        .unwrap();
    writing.commit().unwrap();
}

#[test]
fn damaged_data() {
    let node = LoneNode::standard();
    assert_eq!(node.start_and_stop(), 0);
    let path = node.path("data/consensus.redb");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    for byte in &mut bytes[middle..middle + 4096] {
        *byte ^= 0x55;
    }
    bytes[100] ^= 1;
    fs::write(&path, &bytes).unwrap();

    let output = node.run();
    output.assert_one_line(&["data", "new node id"]);
    assert_eq!(output.code, 78, "{output:?}");
    assert_eq!(
        fs::read(&path).unwrap(),
        bytes,
        "no file was repaired by guessing"
    );
}

#[test]
fn a_full_disk() {
    let node = LoneNode::standard();
    let small = node.path("small");
    fs::create_dir(&small).unwrap();
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=16k", "tmpfs"])
        .arg(&small)
        .status();
    if !mounted.is_ok_and(|status| status.success()) {
        skip("mounting a small file system needs root");
        return;
    }

    node.write_node("small");
    let output = node.run();
    drop(
        std::process::Command::new("umount")
            .arg("-l")
            .arg(&small)
            .status(),
    );
    output.assert_one_line(&["small", "full"]);
}

#[test]
fn a_damaged_or_missing_incarnation_counter() {
    let node = LoneNode::standard();
    assert_eq!(node.start_and_stop(), 0);
    let path = node.path("data/lives");
    let whole = fs::read_to_string(&path).unwrap();
    let (count, rest) = whole.split_once('\n').unwrap();
    assert_eq!(count, "1");

    fs::write(&path, format!("0\n{rest}")).unwrap();
    let output = node.run();
    output.assert_one_line(&["data", "lives", "new node id"]);
    assert_eq!(output.code, 78, "{output:?}");

    fs::remove_file(&path).unwrap();
    let output = node.run();
    output.assert_one_line(&["data", "lives is missing", "new node id"]);
    assert_eq!(output.code, 78, "{output:?}");
    fs::write(&path, whole).unwrap();
    assert_eq!(node.start_and_stop(), 0, "restored data is used again");
}

/// A node's response to `/ready`.
fn ready(node: SocketAddr) -> String {
    http_get(node, "/ready").unwrap_or_default()
}

/// Kills nodes with their guardians, and deletes their data.
async fn lose_disks(lab: &mut TestCluster, names: &[&str]) {
    for name in names {
        lab.cluster.kill_all(&processes(lab, name)).await.unwrap();
        fs::remove_dir_all(lab.cluster.directory().join(name).join("data")).unwrap();
        // Only a founder has this record.
        fs::remove_dir_all(lab.cluster.directory().join(name).join("joined")).ok();
    }
}

fn processes(lab: &TestCluster, name: &str) -> Vec<ProcessName> {
    let is_own = |process: &ProcessName| matches!(process, ProcessName::Node(own) | ProcessName::Guardian(own) if own.as_str() == name);
    lab.cluster.processes().into_iter().filter(is_own).collect()
}

fn start_nodes(lab: &mut TestCluster, names: &[&str]) {
    for process in names
        .iter()
        .flat_map(|name| processes(lab, name))
        .collect::<Vec<_>>()
    {
        lab.cluster.start_process(&process).unwrap();
    }
}

/// Waits until a node has exited with this text in its log.
fn wait_for_exit(lab: &mut TestCluster, name: &str, text: &str) {
    let process = TestCluster::node(&name.parse().unwrap());
    lab.expect_exit(&process);
    let log = fs::read_to_string(lab.cluster.log(&process)).unwrap();
    assert!(
        log.contains(text) && log.contains("twinsite members replace"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_without_its_disk_hides_no_second_history() {
    let mut lab = TestCluster::start_small().await;
    // Two nodes found the cluster without the witness, and acknowledge a change.
    lose_disks(&mut lab, &["gra-1", "sbg-1", "wit-1"]).await;
    start_nodes(&mut lab, &["gra-1", "sbg-1"]);
    lab.wait("the founding", SOON, |status| is_reporting(status, "sbg-1"));
    lab.ask(&["pause", "--for", "10m"]).assert_success();

    // The founder starts with its unchanged files, and the witness starts for the first time.
    lose_disks(&mut lab, &["gra-1"]).await;
    start_nodes(&mut lab, &["gra-1", "wit-1"]);
    wait_for_exit(&mut lab, "gra-1", "knows this node with another disk");
    let status = lab.wait("a quorum with the witness", SOON, |status| {
        is_reporting(status, "wit-1")
    });
    assert!(
        status["paused_until_ms"].is_u64(),
        "the acknowledged change is gone: {status:#}"
    );

    // Empty nodes that reach no history cannot distinguish this from the first founding.
    lab.cluster
        .kill_all(&processes(&lab, "sbg-1"))
        .await
        .unwrap();
    lose_disks(&mut lab, &["gra-1", "wit-1"]).await;
    start_nodes(&mut lab, &["gra-1", "wit-1"]);
    lab.wait("the second founding", SOON, |status| {
        is_reporting(status, "wit-1")
    });
    start_nodes(&mut lab, &["sbg-1"]);
    wait_for_exit(
        &mut lab,
        "sbg-1",
        "founded twice: this data directory may have the only real history",
    );
    wait_until("the alarm", SOON, || {
        lab.ask(&["status"])
            .out
            .contains("sbg-1 has another history")
    });
    lab.wait("sbg-1 is not counted", SOON, |status| {
        !is_reporting(status, "sbg-1")
    });
    lab.stop().await;
}

#[test]
fn a_damaged_recovery_note() {
    let node = LoneNode::standard();
    assert_eq!(node.start_and_stop(), 0);
    fs::write(node.path("data/recovery.json"), "{}\n").unwrap();
    let output = node.run();
    output.assert_one_line(&["recovery.json", "remove the file"]);
    assert_eq!(output.code, 78, "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_from_an_old_backup_is_named_as_the_cause() {
    let mut lab = TestCluster::start_small().await;
    let node = lab.cluster.layout().nodes.last().unwrap().clone();
    let process = TestCluster::node(&node.name);
    let data = lab
        .cluster
        .directory()
        .join(node.name.as_str())
        .join("data");
    let incarnation = |status: &serde_json::Value| {
        status["nodes"].as_array().unwrap().last().unwrap()["incarnation"].clone()
    };
    lab.cluster.kill(&process).await.unwrap();

    let backup = ["lives", "consensus.redb", "consensus.commits"]
        .map(|file| (data.join(file), fs::read(data.join(file)).unwrap()));
    for _ in 0..2 {
        let before = incarnation(&lab.wait("a status", SOON, |_| true));
        lab.cluster.start_process(&process).unwrap();
        lab.wait("the restart", SOON, |status| incarnation(status) != before);
        lab.cluster.kill(&process).await.unwrap();
    }

    for (file, content) in backup {
        fs::write(file, content).unwrap();
    }
    lab.cluster.start_process(&process).unwrap();
    retry("the node names the cause", SOON, || {
        let answer = ready((node.ip, METRICS_PORT).into());
        answer.contains("an old copy").then_some(()).ok_or(answer)
    });
    lab.stop().await;
}
