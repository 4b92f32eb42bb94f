//! `twinsite lab` end to end: persistent labs are created, inspected, entered, broken and shut
//! down.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use twinsite_drill::process_identity::{ProcessIdentity, ProcessState};
use twinsite_model::spec::{self, ClusterSpec};
use twinsite_tests::{
    PersistentLab as Lab, is_reporting, lab_is_possible, lab_namespaces, program, run, run_command,
    wait_until,
};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(60);
/// Directory in which labs are registered.
const ROOT: &str = "/run/twinsite-lab";

fn supervisor_pid(lab: &Lab) -> u32 {
    u32::try_from(lab.up["pid"].as_u64().unwrap()).unwrap()
}

#[track_caller]
fn lab_status(lab: &Lab) -> Value {
    lab.control("status", &["--json"]).assert_success().json()
}

/// The processes that the status of the lab lists.
fn process_ids(lab: &Lab) -> Vec<ProcessIdentity> {
    processes(&lab_status(lab))
        .iter()
        .map(|process| incarnation(&process["pid"]))
        .collect()
}

#[track_caller]
fn assert_whole(lab: &Lab) {
    let status = lab_status(lab);
    assert!(
        processes(&status)
            .iter()
            .all(|process| process["state"] == "running"),
        "{status:#}"
    );
    lab.ask(&["status"]).assert_success();
}

fn incarnation(pid: &Value) -> ProcessIdentity {
    ProcessIdentity::of(u32::try_from(pid.as_u64().unwrap()).unwrap()).unwrap()
}

fn processes(status: &Value) -> Vec<&Value> {
    let hosts = status["hosts"].as_array().unwrap().iter();
    hosts
        .flat_map(|host| host["processes"].as_array().unwrap())
        .collect()
}

fn process<'a>(status: &'a Value, name: &str) -> &'a Value {
    processes(status)
        .into_iter()
        .find(|process| process["name"] == name)
        .unwrap()
}

/// Returns the hosts that have the floating IP, with their kernel state.
fn holders(status: &Value) -> Vec<(&str, &Value)> {
    let hosts = status["hosts"].as_array().unwrap().iter();
    let holders = hosts.filter(|host| host["floating"]["present"] == true);
    holders
        .map(|host| (host["name"].as_str().unwrap(), &host["floating"]))
        .collect()
}

fn link<'a>(status: &'a Value, from: &str, to: &str) -> &'a Value {
    let mut links = status["links"].as_array().unwrap().iter();
    links
        .find(|link| link["from"] == from && link["to"] == to)
        .unwrap()
}

/// Asserts that no process, namespace or file of a lab remains.
#[track_caller]
fn assert_gone(name: &str, pid: u32, lived: &[ProcessIdentity]) {
    assert_eq!(lab_namespaces(pid), Vec::<String>::new());
    let alive: Vec<_> = lived
        .iter()
        .filter(|incarnation| incarnation.is_alive())
        .collect();
    assert!(alive.is_empty(), "{alive:?}");
    assert_eq!(ProcessState::of(pid), ProcessState::Gone);

    for path in [
        Path::new(ROOT).join(name),
        Path::new(ROOT).join(format!("{name}.log")),
    ] {
        assert!(!path.exists(), "{}", path.display());
    }
}

#[test]
fn a_lab_is_created_inspected_entered_broken_and_removed() {
    if !lab_is_possible() {
        return;
    }
    let lab = Lab::up("whole", &[], &[]);
    let name = lab.name.clone();
    let pid = supervisor_pid(&lab);
    let status = lab_status(&lab);
    assert_eq!(
        (&status["state"], &status["pid"]),
        (&Value::from("up"), &lab.up["pid"])
    );
    assert_whole(&lab);
    // Two proxies, a guardian for each node, three instances at either site, and the witness.
    assert_eq!(processes(&status).len(), 2 * (2 * 2 + 3) + 2);
    assert_eq!(
        lab_namespaces(pid).len(),
        2 * (2 + 3) + 1 + 2,
        "redis and the clients have one each too"
    );
    assert!(
        status["links"]
            .as_array()
            .unwrap()
            .iter()
            .all(|link| link["cut"] == false)
    );
    assert_eq!(lab.ask(&["status", "--json"]).json()["cluster"], *name);
    let text = lab.done("status", &[]);
    for part in [
        "gra-1/guardian",
        "running",
        "whole",
        &format!("twinsite-lab-{pid}-gra-1"),
        "light, listening",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    run(&["lab", "up", "--embedded", "--name", &name]).assert_one_line(&[
        &name,
        "is up already",
        "--name",
    ]);
    assert_whole(&lab);

    it_is_entered(&lab);
    its_processes_are_broken(&lab);
    its_links_are_changed(&lab);
    invalid_control_requests_are_refused(&lab);
    files_are_applied(&lab);

    let lived = process_ids(&lab);
    // A shell that a user has left open in the lab.
    let mut shell = Command::new(program());
    shell.args([
        "lab", "shell", "--name", &name, "sbg-1", "--", "sleep", "1000",
    ]);
    let mut shell = shell.stdin(Stdio::null()).spawn().unwrap();
    let namespace = fs::metadata(format!("/run/netns/twinsite-lab-{pid}-sbg-1")).unwrap();
    let place = PathBuf::from(format!("/proc/{}/ns/net", shell.id()));
    let same = |one: &fs::Metadata| {
        std::os::unix::fs::MetadataExt::ino(one) == std::os::unix::fs::MetadataExt::ino(&namespace)
    };
    wait_until("the shell is there", SOON, || {
        fs::metadata(&place).is_ok_and(|here| same(&here))
    });
    let inside = lab.control(
        "shell",
        &[
            "clients",
            "--",
            program().to_str().unwrap(),
            "lab",
            "down",
            "--name",
            &name,
        ],
    );
    inside.assert_one_line(&["within the lab", "leave the shell first"]);

    assert!(lab.done("down", &[]).contains("is down"));
    assert_gone(&name, pid, &lived);
    assert!(!shell.wait().unwrap().success(), "the shell ended with it");
    assert!(
        lab.done("down", &[]).contains("no lab called"),
        "and once more"
    );
    lab.control("status", &[])
        .assert_one_line(&[&name, "there is no lab"]);
    assert_eq!(lab.control("status", &[]).code, 4);
    let client = lab.up["client_file"].as_str().unwrap();
    assert_ne!(run(&["status", "--client", client]).code, 0);
}

/// Applies a colleague's change, then an outdated file, and then one that the cluster refuses.
fn files_are_applied(lab: &Lab) {
    let client = lab.up["client_file"].as_str().unwrap();
    let ask = |arguments: &[&str]| run(&[arguments, &["--client", client]].concat());
    let folder = tempfile::tempdir().unwrap();
    let old = ask(&["spec", "show"]).out;
    let file = |name: &str, change: fn(&mut ClusterSpec)| {
        let mut spec = spec::from_toml(&old).unwrap();
        change(&mut spec);
        let path = folder.path().join(name);
        fs::write(&path, spec::to_toml(&spec).unwrap()).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let applied = ask(&[
        "apply",
        &file("colleague.toml", |spec| spec.health.rise += 1),
    ]);
    assert!(
        applied.code == 0 && !applied.err.contains("undoes"),
        "{applied:?}"
    );

    let old = file("old.toml", |_| ());
    let dry = ask(&["apply", &old, "--dry-run", "--json"]);
    let seen = dry.json();
    assert_eq!((dry.code, &seen["refusal"]), (0, &Value::Null), "{dry:?}");
    assert_eq!(
        seen["reverts"][0]["keys"],
        serde_json::json!(["health.rise"]),
        "{seen:#}"
    );
    let applied = ask(&["apply", &old]);
    assert!(
        applied.code == 0 && applied.err.contains("undoes what"),
        "scripts go on: {applied:?}"
    );

    let refused = ask(&[
        "apply",
        &file("short.toml", |spec| drop(spec.nodes.pop())),
        "--dry-run",
    ]);
    assert!(
        refused.code == 1 && refused.err.contains("would refuse"),
        "{refused:?}"
    );
    assert_eq!(
        ask(&["apply", &old]).out.trim(),
        "nothing changes: this is what the cluster has agreed on"
    );
}

fn it_is_entered(lab: &Lab) {
    let there = |host: &str, script: &str| lab.control("shell", &[host, "--", "sh", "-c", script]);
    let output = there(
        "sbg-2",
        "ip -oneline -4 address show eth0; echo $TWINSITE_LAB $TWINSITE_LAB_HOST; exit 7",
    );
    assert_eq!(output.code, 7, "{output:?}");
    assert!(
        output.out.contains("10.88.2.2/17") && output.out.contains(&format!("{} sbg-2", lab.name)),
        "{output:?}"
    );

    let output = there("clients", "twinsite status --json");
    assert_eq!(
        (output.code, &output.json()["cluster"]),
        (0, &Value::from(lab.name.as_str())),
        "{output:?}"
    );

    let mut shell = Command::new(program());
    shell
        .args(["lab", "shell", "--name", &lab.name, "redis"])
        .env("SHELL", "/bin/sh");

    let mut shell = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    shell
        .stdin
        .take()
        .unwrap()
        .write_all(b"echo \"$PS1\"; exit 3\n")
        .unwrap();

    let output = shell.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    let prompt = String::from_utf8(output.stdout).unwrap();
    assert!(
        prompt.contains(&format!("({} redis)", lab.name)),
        "{prompt}"
    );
    there("nowhere", "true").assert_one_line(&["no host `nowhere`", "gra-1", "clients"]);
}

fn its_processes_are_broken(lab: &Lab) {
    let state = |name: &str| process(&lab_status(lab), name)["state"].clone();
    assert!(lab.done("freeze", &["gra-meet-1"]).contains("frozen"));
    assert_eq!(state("gra-meet-1"), "frozen");
    lab.done("thaw", &["gra-meet-1"]);
    assert_eq!(state("gra-meet-1"), "running");
    lab.control("kill", &["gra-meet-9"])
        .assert_one_line(&["no process `gra-meet-9`", "gra-1/guardian"]);

    let before = lab_status(lab);
    let [(owner, holding)] = holders(&before)[..] else {
        panic!("{before:#}")
    };
    assert_eq!(
        (&holding["gate"], &holding["listening"]),
        (&Value::from("light"), &Value::from(true))
    );
    lab.done("kill", &[owner]);
    assert_eq!(state(owner), "gone");
    lab.control("freeze", &[owner])
        .assert_one_line(&["does not run", "lab start"]);
    wait_until("another host has the address", SOON, || {
        let now = lab_status(lab);
        let now = holders(&now);
        now.iter()
            .any(|(name, holding)| *name != owner && holding["gate"] == "light")
    });
    lab.done("start", &[owner]);
    lab.wait("it is back", |status| is_reporting(status, owner));
    assert_whole(lab);
}

fn its_links_are_changed(lab: &Lab) {
    lab.done(
        "link",
        &[
            "gra", "sbg", "--delay", "15ms", "--loss", "1", "--rate", "1000000",
        ],
    );
    lab.done("link", &["gra", "sbg", "--jitter", "2ms"]);
    let status = lab_status(lab);
    let changed = link(&status, "gra", "sbg");
    let wanted: [(&str, Value); 4] = [
        ("delay", "15ms".into()),
        ("jitter", "2ms".into()),
        ("loss_percent", 1.into()),
        ("rate", 1_000_000.into()),
    ];
    for (key, value) in wanted {
        assert_eq!(changed[key], value, "{changed:#}");
    }
    assert_eq!(
        link(&status, "sbg", "gra")["delay"],
        "0s",
        "the other direction is as it was"
    );
    lab.done("link", &["gra", "sbg", "--heal"]);
    assert_eq!(link(&lab_status(lab), "gra", "sbg")["rate"], Value::Null);

    lab.wait("the witness reports", |status| {
        is_reporting(status, "wit-1")
    });
    for site in ["gra", "sbg"] {
        lab.done("link", &["wit", site, "--cut"]);
    }
    lab.wait("the witness does not report", |status| {
        !is_reporting(status, "wit-1")
    });
    assert_eq!(link(&lab_status(lab), "wit", "gra")["cut"], true);
    lab.done("link", &["--heal", "--all"]);
    lab.wait("the witness reports again", |status| {
        is_reporting(status, "wit-1")
    });

    assert!(lab.done("cut", &["wit-1"]).contains("wit-1: cut off"));
    lab.wait("the witness's host is cut off", |status| {
        !is_reporting(status, "wit-1")
    });
    assert!(lab.done("status", &[]).contains("CUT OFF"));
    assert!(
        lab.done("cut", &["wit-1", "--fault", "no-carrier"])
            .contains("wit-1: no-carrier")
    );
    assert!(lab.done("status", &[]).contains("CUT OFF no-carrier"));
    lab.done("cut", &["wit-1", "--heal"]);
    assert!(!lab.done("status", &[]).contains("no-carrier"));
    lab.wait("the witness is on the network again", |status| {
        is_reporting(status, "wit-1")
    });
    let hosts = lab_status(lab)["hosts"].as_array().unwrap().clone();
    assert!(hosts.iter().all(|host| host["cut"] == false), "{hosts:#?}");
    lab.control("cut", &["clients"]).assert_one_line(&[
        "no host `clients` that can be cut off",
        "gra-1",
        "redis",
    ]);

    lab.control("link", &["gra", "mars", "--cut"])
        .assert_one_line(&["no link gra -> mars", "gra, sbg, wit"]);
    lab.control("link", &["gra", "sbg", "--delay", "2m"])
        .assert_one_line(&["delay", "1m"]);
    let wrong: [&[&str]; 5] = [
        &["gra", "sbg"],
        &["gra", "sbg", "--loss", "101"],
        &["gra", "sbg", "--heal", "--cut"],
        &["gra", "sbg", "--rate", "0"],
        &["--all"],
    ];
    for arguments in wrong {
        let output = lab.control("link", arguments);
        assert_eq!(output.code, 2, "{output:?}");
    }
}

fn invalid_control_requests_are_refused(lab: &Lab) {
    let control = Path::new(ROOT).join(&lab.name).join("control");
    assert_eq!(
        fs::metadata(&control).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let long = vec![b'{'; 1_000_000];
    let nonsense: [&[u8]; 5] = [
        b"\n",
        b"\xfe\xff\x00\n",
        b"{\"version\":7,\"wish\":\"down\"}\n",
        b"{\"version\":1,\"wish\":{\"process\":{\"name\":\"gra-1\",\"act\":\"explode\"}}}\n",
        &long,
    ];

    for bytes in nonsense {
        let mut stream = UnixStream::connect(&control).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        drop(stream.write_all(bytes));
        drop(stream.shutdown(Shutdown::Write));
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer).unwrap();
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert!(answer["answer"]["refused"].is_string(), "{answer}");
    }
    assert_whole(lab);
}

/// An interrupted start and a failed start are both cleaned up completely.
#[test]
fn a_failed_start_is_cleaned_up() {
    if !lab_is_possible() {
        return;
    }
    let name = Lab::name("stopped");
    let mut up = Command::new(program());
    up.args(["lab", "up", "--embedded", "--name", &name])
        .stdin(Stdio::null());
    let mut up = up
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut words = BufReader::new(up.stderr.take().unwrap());
    let mut progress = String::new();
    while !progress.contains("meeting instances") {
        assert_ne!(words.read_line(&mut progress).unwrap(), 0, "{progress}");
    }
    let record = fs::read_to_string(Path::new(ROOT).join(&name).join("lab.json")).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    let pid = u32::try_from(record["keeper"]["pid"].as_u64().unwrap()).unwrap();
    assert!(!lab_namespaces(pid).is_empty());
    kill_process(Pid::from_child(&up), Signal::INT).unwrap();
    assert_eq!(up.wait().unwrap().code(), Some(1));
    drop(words.read_to_string(&mut progress));
    assert_gone(&name, pid, &[]);

    let name = Lab::name("broken");
    let folder = tempfile::tempdir().unwrap();
    let redis = folder.path().join("redis-server");
    fs::write(&redis, "#!/bin/sh\necho no memory for this >&2\nexit 3\n").unwrap();
    fs::set_permissions(&redis, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(program());
    command.args(["lab", "up", "--redis", "--name", &name]);
    let path = std::env::var("PATH").unwrap();
    command.env("PATH", format!("{}:{path}", folder.path().display()));
    let output = run_command(command);
    assert_eq!(output.code, 1, "{output:?}");
    for part in ["redis ended (exit status: 3)", "no memory for this"] {
        assert!(output.err.contains(part), "{part}: {output:?}");
    }
    assert!(
        !Path::new(ROOT).join(&name).exists()
            && !Path::new(ROOT).join(format!("{name}.log")).exists()
    );
}

#[test]
fn two_labs_and_a_demo_do_not_touch_each_other() {
    if !lab_is_possible() {
        return;
    }

    let small = ["--nodes-per-site", "1", "--instances-per-site", "1"];
    let one = Lab::up("one", &small, &[]);
    let two = Lab::up("two", &small, &[]);
    one.done("link", &["gra", "sbg", "--delay", "10ms"]);
    assert_eq!(link(&lab_status(&one), "gra", "sbg")["delay"], "10ms");
    assert_eq!(link(&lab_status(&two), "gra", "sbg")["delay"], "0s");

    let mut demo = Command::new(program());
    demo.args(["demo", "--lab", "--embedded", "--profile", "wan"])
        .stdin(Stdio::null());
    let mut demo = demo
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    let mut introduction = String::new();
    let mut out = BufReader::new(demo.stdout.take().unwrap());
    while !introduction.contains("Ctrl-C ends everything") {
        assert_ne!(
            out.read_line(&mut introduction).unwrap(),
            0,
            "{introduction}"
        );
    }

    for lab in [&one, &two] {
        assert_whole(lab);
        assert_eq!(lab.ask(&["status", "--json"]).json()["cluster"], *lab.name);
    }

    let lived = process_ids(&one);
    assert!(one.done("down", &[]).contains("is down"));
    assert_gone(&one.name, supervisor_pid(&one), &lived);
    assert_whole(&two);
    assert!(!lab_namespaces(demo.id()).is_empty(), "the demo goes on");

    kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
    drop(out.read_to_string(&mut introduction));
    assert!(demo.wait().unwrap().success());
    assert_eq!(lab_namespaces(demo.id()), Vec::<String>::new());
    assert_whole(&two);
}

#[test]
fn without_root_the_error_gives_the_remedy() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("twinsite");
    fs::copy(program(), &own).unwrap();
    for path in [folder.path(), &own] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    let commands: [&[&str]; 6] = [
        &["up"],
        &["status"],
        &["down", "--all"],
        &["shell", "gra-1"],
        &["link", "--heal", "--all"],
        &["kill", "gra-1"],
    ];

    for arguments in commands {
        let mut command = Command::new(&own);
        command.arg("lab").args(arguments).current_dir("/");
        if rustix::process::geteuid().is_root() {
            command.uid(65_534).gid(65_534);
        }
        run_command(command).assert_one_line(&["needs root", "sudo", "twinsite demo"]);
    }
}

/// This test looks for leftovers, which any other lab would remove.
mod alone {
    use super::*;

    #[test]
    fn a_killed_lab_is_reported_and_can_be_removed() {
        if !lab_is_possible() {
            return;
        }
        let lab = Lab::up(
            "killed",
            &["--nodes-per-site", "1", "--instances-per-site", "1"],
            &[],
        );
        let name = lab.name.clone();
        let pid = supervisor_pid(&lab);
        let lived = process_ids(&lab);
        kill_process(
            Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(),
            Signal::KILL,
        )
        .unwrap();
        wait_until("all its processes have ended with it", SOON, || {
            lived.iter().all(|incarnation| !incarnation.is_alive())
        });
        assert!(
            !lab_namespaces(pid).is_empty(),
            "no process was there to remove them"
        );
        let output = lab.control("status", &[]);
        output.assert_one_line(&[&name, "is gone", "lab down"]);
        assert_eq!(output.code, 4);
        assert!(output.out.contains("NO SUPERVISOR"), "{output:?}");
        let output = lab.control("status", &["--json"]);
        assert_eq!(
            (&output.json()["state"], output.code),
            (&Value::from("killed"), 4)
        );
        lab.control("shell", &["gra-1", "--", "true"])
            .assert_one_line(&["is gone", "lab down"]);

        assert!(lab.done("down", &[]).contains("the leftovers"));
        assert_gone(&name, pid, &lived);
        assert!(lab.done("down", &[]).contains("no lab called"));
    }
}
