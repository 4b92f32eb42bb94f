//! Problems around a running cluster: a port in use, a node with a foreign certificate, a full
//! disk.

use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use twinsite_api::{Client, ClientOptions};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::layout::NodeLayout;
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{
    TestCluster, all_are_reporting, is_reporting, owner, retry, skip, time_limit,
};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(20);

fn incarnation(status: &Value, name: &str) -> String {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    let node = nodes.find(|node| node["name"] == name).unwrap();
    node["incarnation"].as_str().unwrap().to_owned()
}

fn log(lab: &TestCluster, node: &NodeLayout) -> PathBuf {
    lab.cluster
        .directory()
        .join(node.name.as_str())
        .join("node.log")
}

/// Waits for a log line after offset `beyond` that contains all these parts.
#[track_caller]
fn wait_for_line(path: &Path, beyond: usize, parts: &[&str]) -> String {
    retry(&format!("{parts:?} in {}", path.display()), SOON, || {
        find_line(path, beyond, parts)
    })
}

/// Finds such a line, or returns the new text.
fn find_line(path: &Path, beyond: usize, parts: &[&str]) -> Result<String, String> {
    let text = fs::read_to_string(path).unwrap();
    let new = text.get(beyond..).unwrap_or_default();
    new.lines()
        .find(|line| parts.iter().all(|part| line.contains(part)))
        .map(str::to_owned)
        .ok_or(new.to_owned())
}

fn length(path: &Path) -> usize {
    fs::read(path).map_or(0, |text| text.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_floating_port_in_use() {
    let mut lab = TestCluster::start_small().await;
    let layout = lab.cluster.layout().clone();
    let all = lab.cluster.processes();
    lab.cluster.kill_all(&all).await.unwrap();

    let taken = TcpListener::bind(layout.floating).unwrap();
    let holders: Vec<_> = layout
        .nodes
        .iter()
        .filter(|node| node.kind.serves())
        .collect();
    let before: Vec<_> = holders
        .iter()
        .map(|node| length(&log(&lab, node)))
        .collect();
    lab.start_missing();

    let address = layout.floating.to_string();
    let message = retry("a report of the port in use", SOON, || {
        let find = |(node, before): (&&NodeLayout, &usize)| {
            find_line(&log(&lab, node), *before, &["cannot hold", &address]).ok()
        };
        holders
            .iter()
            .zip(&before)
            .find_map(find)
            .ok_or("no log has one")
    });
    for part in ["in use", "end whatever else listens there"] {
        assert!(message.contains(part), "{part:?} is not in {message}");
    }
    drop(taken);

    // Freeing the port is the only repair needed.
    lab.wait("the address is held", SOON, |status| {
        owner(status).is_some() && all_are_reporting(status)
    });
    retry(&address, SOON, || {
        std::net::TcpStream::connect(layout.floating)
    });
    lab.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_valid_certificate() {
    let mut lab = TestCluster::start(StoreChoice::Embedded).await;
    let layout = lab.cluster.layout().clone();
    let place = layout
        .nodes
        .iter()
        .rfind(|node| node.kind.serves())
        .unwrap()
        .clone();
    let process = TestCluster::node(&place.name);
    let before = lab.wait("all is well", SOON, all_are_reporting);
    lab.cluster
        .kill_all(std::slice::from_ref(&process))
        .await
        .unwrap();

    // The right name and ID, signed by another CA.
    let home = lab.cluster.directory().join(place.name.as_str());
    let files = ["ca.pem", "node.pem", "node.key"];
    let good: Vec<_> = files
        .iter()
        .map(|file| fs::read(home.join(file)).unwrap())
        .collect();
    let outsider = CertificateAuthority::new(&layout.cluster).unwrap();
    let identity = outsider
        .node(place.id, &layout.addresses_of(&place))
        .unwrap();
    for (file, text) in files
        .iter()
        .zip([outsider.pem(), &identity.certificate, &identity.key])
    {
        fs::write(home.join(file), text).unwrap();
    }
    let beyond = length(&log(&lab, &place));
    lab.cluster.start_process(&process).unwrap();
    wait_for_line(&log(&lab, &place), beyond, &["starting"]);
    lab.wait("it does not report", SOON, |status| {
        !is_reporting(status, place.name.as_str())
    });
    // Wait for many election timeouts, so that the node has every chance to join.
    let timing = twinsite_model::Timing::of(layout.profile);
    let until = Instant::now()
        + timing.election_max
            * if twinsite_test_support::is_strict() {
                20
            } else {
                10
            };
    while Instant::now() < until {
        let status = lab.wait("the others go on", SOON, |_| true);
        assert!(
            !is_reporting(&status, place.name.as_str()),
            "an outsider is accepted: {status:#}"
        );
        assert_eq!(status["generation"], before["generation"]);
        std::thread::sleep(timing.election_min);
    }
    let output = lab.ask(&["upstream", "drain", layout.instances[0].name.as_str()]);
    assert_eq!(output.code, 0, "the others take commands: {output:?}");

    lab.cluster
        .kill_all(std::slice::from_ref(&process))
        .await
        .unwrap();
    for (file, text) in files.iter().zip(good) {
        fs::write(home.join(file), text).unwrap();
    }
    lab.cluster.start_process(&process).unwrap();
    lab.wait("it is one of them again", SOON, all_are_reporting);
    lab.stop().await;
}

/// A small tmpfs, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts it; `None` if this user may not mount.
    fn mount(at: &Path, kilobytes: u64) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount
            .args([
                "-t",
                "tmpfs",
                "-o",
                &format!("size={kilobytes}k,mode=700"),
                "tmpfs",
            ])
            .arg(at);
        mount.stderr(std::process::Stdio::null());
        mount
            .status()
            .is_ok_and(|status| status.success())
            .then(|| Self(at.to_owned()))
    }

    /// Fills the free space with one file.
    fn fill(&self) -> PathBuf {
        let path = self.0.join("filler");
        let mut file = fs::File::create(&path).unwrap();
        for piece in [64 * 1024, 1] {
            while file.write_all(&vec![0_u8; piece]).is_ok() {}
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fills_while_the_node_runs() {
    let mut lab = TestCluster::start_small().await;
    let layout = lab.cluster.layout().clone();
    let before = lab.wait("all is well", SOON, all_are_reporting);
    let holder = owner(&before).unwrap();
    let mut others = layout
        .nodes
        .iter()
        .filter(|node| node.kind.serves() && node.name.as_str() != holder);
    let place = others.next().unwrap().clone();
    let process = TestCluster::node(&place.name);
    // Kill the guardian too, because its socket is in the data directory.
    let guardian = ProcessName::Guardian(place.name.clone());
    lab.cluster
        .kill_all(&[guardian.clone(), process.clone()])
        .await
        .unwrap();
    lab.wait("it does not report", SOON, |status| {
        !is_reporting(status, place.name.as_str())
    });

    // Move the data to a disk with little spare room.
    let data = lab
        .cluster
        .directory()
        .join(place.name.as_str())
        .join("data");
    let kept = lab.cluster.directory().join("kept");
    copy(&data, &kept);
    let size: u64 = files(&kept)
        .iter()
        .map(|file| fs::metadata(file).unwrap().len())
        .sum();
    let Some(disk) = SmallDisk::mount(&data, size / 1024 + 1_024) else {
        skip("mounting a small file system needs root");
        lab.stop().await;
        return;
    };
    copy(&kept, &data);
    for process in [&guardian, &process] {
        lab.cluster.start_process(process).unwrap();
    }
    lab.wait("it is back", SOON, all_are_reporting);

    let beyond = length(&log(&lab, &place));
    let filler = disk.fill();
    let upstream = layout.instances[0].name.as_str();
    let client = lab.client(&layout.nodes);
    let mut drain = false;
    let deadline = Instant::now() + Duration::from_mins(2);
    while lab.cluster.runs(&process) {
        drain = !drain;
        client
            .set_drain(&layout.instances[0].name, drain, None)
            .await
            .expect("the others go on");

        // Large entries soon use up the free pages of the database.
        client
            .pause(None, &"x".repeat(4_000))
            .await
            .expect("the others go on");
        client.resume().await.expect("the others go on");
        assert!(Instant::now() < deadline, "it runs on with a full disk");
    }
    lab.expect_exit(&process);
    let log_text = fs::read_to_string(log(&lab, &place)).unwrap();
    let messages: Vec<_> = log_text[beyond..]
        .lines()
        .filter(|line| line.starts_with("twinsite: "))
        .collect();
    let [line] = messages.as_slice() else {
        panic!("one line, please: {}", &log_text[beyond..])
    };
    for part in [
        &data.display().to_string(),
        "is full",
        "make room, then start again",
    ] {
        assert!(line.contains(part), "{part:?} is not in {line}");
    }
    assert!(!log_text.contains("panicked"), "{log_text}");
    let status = lab.wait("the others see it", SOON, |status| {
        !is_reporting(status, place.name.as_str())
    });
    assert_eq!(
        owner(&status).as_deref(),
        Some(&*holder),
        "the owner was not involved"
    );

    fs::remove_file(filler).unwrap();
    lab.cluster.start_process(&process).unwrap();
    let status = lab.wait("it is back with all its data", SOON, all_are_reporting);
    let found = status["upstreams"]
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["name"] == upstream)
        .unwrap();
    assert_eq!(found["drain"], drain, "{status:#}");
    lab.stop().await;
    drop(disk);
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_file()).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in files(from) {
        fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
    }
}

/// The first linearizable read after a recovery already has the new generation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_needs_a_lost_quorum_and_raises_the_generation() {
    let mut lab = TestCluster::start(StoreChoice::Embedded).await;
    let layout = lab.cluster.layout().clone();
    let survivor = layout
        .nodes
        .iter()
        .find(|node| node.site != layout.nodes[0].site)
        .unwrap()
        .clone();
    let before = incarnation(&lab.status().unwrap(), survivor.name.as_str());
    lab.cluster
        .terminate(&TestCluster::node(&survivor.name))
        .await
        .unwrap();

    let others = layout
        .nodes
        .iter()
        .filter(|node| node.name != survivor.name);
    let lost: Vec<_> = others.map(|node| node.name.clone()).collect();
    let refused = lab
        .cluster
        .recover(&survivor.name, &lost, false)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("they are a quorum, and no data is lost"),
        "{refused}"
    );

    lab.start_missing();
    // The state may still hold the report of the previous incarnation.
    lab.wait("the cluster is whole again", SOON, |status| {
        all_are_reporting(status) && incarnation(status, survivor.name.as_str()) != before
    });
    lab.cluster
        .kill_all(
            &layout
                .nodes
                .iter()
                .map(|node| TestCluster::node(&node.name))
                .collect::<Vec<_>>(),
        )
        .await
        .unwrap();

    lab.cluster
        .recover(&survivor.name, &lost, false)
        .await
        .unwrap();

    // Readers retry at different times, so that some read just after the election.
    let mut readers = tokio::task::JoinSet::new();
    lab.cluster
        .start_process(&TestCluster::node(&survivor.name))
        .unwrap();

    // The timeout of a read includes the node's start and the election.
    let options = ClientOptions {
        timeout: time_limit(SOON),
        ..ClientOptions::new(vec![layout.api(&survivor)], lab.tls(), lab.domain())
    };
    for _ in 0..100 {
        let client = Client::new(options.clone()).unwrap();
        readers.spawn(async move { client.state().await.unwrap().state.unwrap().generation });
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    assert_eq!(readers.join_all().await, [2; 100]);
}

/// The allocator reserves a gigabyte of addresses, which a small host could not lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guardian_locks_its_code_and_no_unused_memory() {
    let lab = TestCluster::start_small().await;
    let guardian = ProcessName::Guardian(lab.cluster.layout().nodes[0].name.clone());
    let pid = lab.cluster.pids().of(&guardian).unwrap();

    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kibibytes = |field: &str| -> u64 {
        let value = status.lines().find_map(|line| line.strip_prefix(field));
        value
            .unwrap()
            .trim_end_matches("kB")
            .trim()
            .parse()
            .unwrap()
    };
    if kibibytes("VmLck:") == 0 {
        return skip("locking memory needs CAP_IPC_LOCK");
    }

    assert!(kibibytes("RssFile:") >= kibibytes("VmExe:"), "{status}");
    assert!(kibibytes("RssAnon:") < 32 * 1024, "{status}");
}
