//! Tests of the lab registry, and of the control socket with malformed requests.

use super::*;
use crate::layout::Layout;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_model::Profile;

fn layout() -> Layout {
    Layout::on(
        NetworkMode::Lab,
        0,
        Profile::Wan,
        &ClusterShape::default(),
        StoreChoice::Embedded,
    )
}

fn name(name: &str) -> LabName {
    name.parse().unwrap()
}

/// Returns the identity of a process that has exited.
fn ended() -> ProcessIdentity {
    let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
    let identity = ProcessIdentity::of(child.id()).unwrap();
    identity.signal(Signal::KILL).unwrap();
    child.wait().unwrap();
    identity
}

#[test]
fn a_name_is_taken_once_and_given_back() {
    let folder = tempfile::tempdir().unwrap();
    let register = LabRegistry::at(folder.path().join("labs"));
    assert_eq!(register.labs().unwrap(), []);
    let claim = register.claim(&name("one"), &layout()).unwrap();
    let found = register.find(&name("one")).unwrap();
    assert!(found.is_supervised() && found == *claim.found());
    assert_eq!(
        found
            .record
            .as_ref()
            .unwrap()
            .host("gra-1")
            .unwrap()
            .address
            .to_string(),
        "10.88.1.1"
    );
    assert_eq!(
        fs::metadata(found.folder()).unwrap().permissions().mode() & 0o777,
        0o700
    );

    let taken = register
        .claim(&name("one"), &layout())
        .unwrap_err()
        .to_string();
    assert!(
        taken.contains("up already") && taken.contains(&std::process::id().to_string()),
        "{taken}"
    );
    assert_eq!(
        found.remove().unwrap(),
        LabCleanupResult::default(),
        "a lab with a running process is not removed"
    );
    let other = register.claim(&name("two"), &layout()).unwrap();
    let unknown = register.find(&name("three")).unwrap_err().to_string();
    assert!(unknown.ends_with("there are: one, two"), "{unknown}");

    fs::write(claim.found().control(), "").unwrap();
    drop(register.open_log(&name("one")).unwrap());
    drop(claim);
    assert!(!found.folder().exists() && !found.log().exists());
    assert_eq!(register.labs().unwrap(), [other.found().clone()]);
}

/// Creates the leftovers of a killed supervisor under this name.
fn leave(register: &LabRegistry, called: &LabName) -> RegisteredLab {
    let claim = register.claim(called, &layout()).unwrap();
    let mut record = serde_json::to_value(claim.record()).unwrap();
    let folder = claim.found().folder();
    drop(claim);
    record["keeper"] = serde_json::to_value(ended()).unwrap();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("lab.json"), record.to_string()).unwrap();
    register.find(called).unwrap()
}

#[test]
fn leftovers_of_a_killed_supervisor_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let register = LabRegistry::at(folder.path());
    let found = leave(&register, &name("one"));
    assert!(!found.is_supervised());
    assert_eq!(
        found.remove().unwrap(),
        LabCleanupResult::default(),
        "it had no namespaces"
    );
    assert!(!found.folder().exists());
    assert_eq!(
        found.remove().unwrap(),
        LabCleanupResult::default(),
        "and again, although no leftover remains"
    );

    let found = leave(&register, &name("one"));
    let claim = register.claim(&name("one"), &layout()).unwrap();
    assert!(claim.found().is_supervised());
    assert_eq!(found.remove().unwrap(), LabCleanupResult::default());
    assert!(
        claim.found().folder().exists(),
        "a name that another lab now uses is not removed"
    );
}

#[test]
fn a_damaged_record_is_never_removed() {
    let folder = tempfile::tempdir().unwrap();
    let register = LabRegistry::at(folder.path());
    let found = leave(&register, &name("one"));
    let path = found.folder().join("lab.json");
    let good: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    let mut newer = good.clone();
    newer["version"] = json!(2);

    let mut richer = good;
    richer["color"] = json!("blue");
    for text in [
        String::new(),
        "{".to_owned(),
        newer.to_string(),
        richer.to_string(),
    ] {
        fs::write(&path, text).unwrap();
        let error = register.find(&name("one")).unwrap_err().to_string();
        assert!(
            error.contains("lab.json") && error.contains("another version"),
            "{error}"
        );
        register.claim(&name("one"), &layout()).unwrap_err();
        found.remove().unwrap_err();
        assert!(path.exists());
    }

    // A supervisor that was killed before it wrote its record has no other leftovers.
    fs::remove_file(&path).unwrap();
    assert!(register.claim(&name("one"), &layout()).is_ok());
}

/// Sends these bytes, closes the write side and returns the response.
fn send_raw(control: &Path, bytes: &[u8]) -> Value {
    let mut stream = UnixStream::connect(control).unwrap();
    // An oversized request is answered before it is read completely, so the write may fail.
    drop(stream.write_all(bytes));
    drop(stream.shutdown(Shutdown::Write));
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    serde_json::from_str(&line).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_are_rejected_without_side_effects() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("control");
    let mut socket = ControlSocket::listen(&path).unwrap();
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let supervisor = tokio::spawn(async move {
        let mut lab_requests = Vec::new();
        while let Some(queued) = socket.next().await {
            queued
                .answer
                .send(LabResponse::Done("done".to_owned()))
                .unwrap();
            lab_requests.push(queued.request.clone());
            if queued.request == LabRequest::Down {
                break;
            }
        }
        lab_requests
    });

    let asking = tokio::task::spawn_blocking(move || {
        let long = vec![b'x'; 100_000];
        let nonsense: [&[u8]; 6] = [
            b"",
            b"\n",
            b"\xff\xfe\n",
            b"{\"version\":1,\"wish\":\"status\"}",
            b"[1,2]\n",
            &long,
        ];
        for bytes in nonsense {
            let reply = send_raw(&path, bytes);
            assert!(reply["answer"]["refused"].is_string(), "{reply}");
        }

        // Clients that connect and stay silent do not block the others.
        let silent: Vec<_> = (0..8)
            .map(|_| UnixStream::connect(&path).unwrap())
            .collect();
        let done = LabResponse::Done("done".to_owned());

        // One after the other, the silent clients would take 40 s.
        let timeout = twinsite_test_support::time_limit(Duration::from_secs(2));
        assert_eq!(ask(&path, LabRequest::HealAll, timeout).unwrap(), done);
        assert_eq!(ask(&path, LabRequest::Down, timeout).unwrap(), done);
        drop(silent);
        path
    });

    let path = asking.await.unwrap();
    assert_eq!(
        supervisor.await.unwrap(),
        [LabRequest::HealAll, LabRequest::Down],
        "and no invalid entry"
    );

    let gone =
        tokio::task::spawn_blocking(move || ask(&path, LabRequest::Status, Duration::from_secs(2)));
    let gone = gone.await.unwrap().unwrap_err().to_string();
    assert!(gone.contains("does not answer"), "{gone}");
}
