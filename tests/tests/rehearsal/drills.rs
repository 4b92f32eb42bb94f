//! `twinsite drill` end to end: running, archiving, showing, aborting and killing a drill.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_tests::{
    CommandOutput, assert_drill_holds, lab_is_possible, lab_namespaces, profile, program, retry,
    run, run_command, skip,
};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(60);

/// A private report archive.
struct Reports(TempDir);

impl Reports {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// `twinsite drill VERB ... --reports HERE`.
    fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let here = self.path().to_str().unwrap();
        run(&[&["drill"], arguments, &["--reports", here]].concat())
    }

    /// Starts a drill in the background, with its stderr in a file.
    fn begin(&self, arguments: &[&str]) -> DrillProcess {
        let words = self.path().join("words.txt");
        let mut command = Command::new(program());
        command
            .args(["drill", "run"])
            .args(arguments)
            .arg("--reports")
            .arg(self.path());
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&words).unwrap());
        DrillProcess {
            child: command.spawn().unwrap(),
            words,
        }
    }

    fn history(&self) -> Vec<Value> {
        let output = self.ask(&["history", "--json"]);
        assert_eq!(output.code, 0, "{output:?}");
        output.json().as_array().unwrap().clone()
    }
}

struct DrillProcess {
    child: Child,
    words: PathBuf,
}

impl DrillProcess {
    /// Waits until the drill's output contains this text.
    #[track_caller]
    fn wait_for(&self, what: &str) {
        retry(what, SOON, || {
            let words = fs::read_to_string(&self.words).unwrap();
            if words.contains(what) {
                Ok(())
            } else {
                Err(words)
            }
        });
    }

    /// Waits for the drill to exit, and returns its exit code.
    #[track_caller]
    fn code(&mut self) -> Option<i32> {
        let words = || fs::read_to_string(&self.words).unwrap();
        retry("the end of the drill", SOON, || {
            self.child.try_wait().unwrap().ok_or_else(words)
        })
        .code()
    }
}

impl Drop for DrillProcess {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn descendants(of: u32) -> Vec<ProcessIdentity> {
    let parent = |pid: u32| -> Option<u32> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
    };
    let all: Vec<u32> = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    let mut found = vec![of];
    let mut looked = 0;
    while let Some(one) = found.get(looked).copied() {
        found.extend(all.iter().filter(|pid| parent(**pid) == Some(one)));
        looked += 1;
    }

    found
        .into_iter()
        .skip(1)
        .filter_map(ProcessIdentity::of)
        .collect()
}

#[track_caller]
fn gone(what: &str, still: impl Fn() -> Vec<String>) {
    retry(what, SOON, || {
        Some(still().join(", "))
            .filter(|left| !left.is_empty())
            .map_or(Ok(()), Err)
    });
}

/// Writes a scenario with a long wait, during which the drill can be inspected.
fn slow_scenario(folder: &Path, topology: &str) -> PathBuf {
    let path = folder.join("patient.toml");
    let text = format!(
        "version = 1\nname = \"patient\"\ndescription = \"Waits for what never comes\"\n\
         [topology]\nprofile = \"wan\"\n{topology}\n\
         [[step]]\ndo.kill = {{ instances = \"busiest\" }}\n\
         [[step]]\ndo.wait = {{ until = \"owner-changed\", within = \"50s\" }}\n\
         [expect]\nowner = \"changed\"\n[limits]\ndetect = \"1ms\"\n"
    );
    fs::write(&path, text).unwrap();
    path
}

#[test]
fn a_drill_is_run_kept_and_shown_in_every_format() {
    let reports = Reports::new();
    let [junit, html] = ["junit.xml", "page.html"].map(|file| reports.path().join(file));
    let output = reports.ask(&[
        "run",
        "owner-killed",
        "--no-lab",
        "--embedded",
        "--profile",
        "wan",
        "--json",
        "--junit",
        junit.to_str().unwrap(),
        "--html",
        html.to_str().unwrap(),
    ]);
    let report = output.json();
    // A busy machine may exceed a time limit; the exit code must then reflect that.
    let passed = report["verdict"] == "pass";
    let code = match report["verdict"].as_str().unwrap() {
        "pass" => 0,
        "disturbed" => 5,
        _ => 1,
    };
    assert_eq!(output.code, code, "{output:?}");
    assert_eq!(
        (&report["origin"], &report["version"]),
        (&"loopback".into(), &1.into())
    );
    assert_drill_holds(&report);
    let spans = &report["runs"][0]["spans"];
    let phases: Vec<_> = spans["phases"]
        .as_array()
        .unwrap()
        .iter()
        .map(|span| span["phase"].as_str().unwrap())
        .collect();
    assert!(
        phases.contains(&"detect") && phases.contains(&"verify"),
        "{spans:#}"
    );
    let nodes: Vec<_> = spans["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["node"].clone())
        .collect();
    let owner = |key: &str| {
        report["runs"][0][key]
            .as_str()
            .unwrap()
            .split(' ')
            .next()
            .unwrap()
            .to_owned()
    };
    for node in [owner("owner_before"), owner("owner_after")] {
        assert!(nodes.contains(&node.as_str().into()), "{node}: {spans:#}");
    }

    let history = reports.history();
    let [entry] = history.as_slice() else {
        panic!("{history:?}")
    };
    assert_eq!(
        (&entry["scenario"], &entry["verdict"]),
        (&"owner-killed".into(), &report["verdict"])
    );
    let id = entry["id"].as_str().unwrap();
    assert!(
        output.err.contains(&format!("{id}/report.html")),
        "{output:?}"
    );
    let folder = Path::new(entry["folder"].as_str().unwrap());
    let kept = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    assert!(kept("scenario.toml").contains("name = \"owner-killed\""));

    let shown = |format: &str| {
        let output = reports.ask(&["report", id, "--format", format]);
        assert_eq!(output.code, 0, "{output:?}");
        output.out
    };
    assert_eq!(
        serde_json::from_str::<Value>(&shown("json")).unwrap(),
        report
    );
    assert!(shown("text").contains("limit http_gap"));
    let newest = reports.ask(&[
        "report",
        "--format",
        "html",
        "-o",
        html.with_extension("2").to_str().unwrap(),
    ]);
    assert_eq!(newest.code, 0, "{newest:?}");
    let page = fs::read_to_string(&html).unwrap();
    assert_eq!(fs::read_to_string(html.with_extension("2")).unwrap(), page);
    assert_eq!(
        (shown("html").trim_end(), kept("report.html").trim_end()),
        (page.trim_end(), page.trim_end())
    );
    for elsewhere in ["http:", "https:", "<script", "<link", "<img", "url("] {
        assert!(!page.contains(elsewhere), "{elsewhere}");
    }
    assert!(
        page.contains("class=\"gap-band\"") && page.contains("class=\"phase detect\""),
        "{page}"
    );
    assert_eq!(
        shown("junit").trim_end(),
        fs::read_to_string(&junit).unwrap().trim_end()
    );
    xml_is_right(&junit, passed);

    let unknown = reports.ask(&["report", "../x"]);
    unknown.assert_one_line(&["there is no report `../x`", "drill history"]);
}

/// Validates the XML with an independent parser.
fn xml_is_right(file: &Path, passed: bool) {
    let script = "import sys, xml.etree.ElementTree as t\n\
                  suite = t.parse(sys.argv[1]).getroot().find('testsuite')\n\
                  cases = suite.findall('testcase')\n\
                  failed = [case for case in cases if case.find('failure') is not None]\n\
                  assert suite.get('name') == 'owner-killed'\n\
                  assert int(suite.get('tests')) == len(cases) > 8, len(cases)\n\
                  assert int(suite.get('failures')) == len(failed)\n\
                  print('failed' if failed else 'passed')";

    let parsed = Command::new("python3")
        .args(["-c", script])
        .arg(file)
        .output();
    let Ok(parsed) = parsed else {
        skip("python3 is not installed");
        return;
    };

    let stdout = String::from_utf8_lossy(&parsed.stdout);
    assert_eq!(
        stdout.trim(),
        if passed { "passed" } else { "failed" },
        "{parsed:?}"
    );
}

/// A guardian that thaws with its node finds the lease expired and kills the node. A drill restarts
/// it without an explicit step, as a real host's supervisor would.
#[test]
fn a_node_killed_by_its_guardian_is_restarted() {
    if !lab_is_possible() {
        return;
    }

    let reports = Reports::new();
    let file = reports.path().join("frozen.toml");
    let text = "version = 1\nname = \"frozen\"\ndescription = \"Its guardian wakes with it\"\n\
                [guards]\nnetwork = \"lab\"\n\
                [[step]]\ndo.freeze-host = { nodes = \"owner\" }\n\
                [[step]]\ndo.wait = { until = \"owner-changed\", within = \"wait + 10s\" }\n\
                [[step]]\ndo.thaw = { guardians = \"victims\", nodes = \"victims\" }\n\
                [[step]]\ndo.wait = { until = \"healthy\", within = \"30s\" }\n\
                [expect]\nowner = \"changed\"\n";
    fs::write(&file, text).unwrap();

    let output = reports.ask(&[
        "run",
        file.to_str().unwrap(),
        "--embedded",
        "--json",
        "--profile",
        &profile().to_string(),
    ]);
    let report = output.json();
    assert_drill_holds(&report);

    let timeline = report["runs"][0]["timeline"].as_array().unwrap();
    let started = timeline.iter().any(|entry| {
        entry["what"]
            .as_str()
            .unwrap()
            .starts_with("start of processes that had ended: node ")
    });
    assert!(started, "{timeline:#?}");
}

#[test]
fn scenario_errors_name_line_and_key() {
    let folder = tempfile::tempdir().unwrap();
    let right = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/site-loss.toml");
    let wrong = folder.path().join("wrong.toml");
    let text = "version = 1\nname = \"wrong\"\ndescription = \"\"\n\
                [[step]]\ndo.kill = { nodes = \"victims\" }\n[topology]\nnodes_per_site = 9\n";
    fs::write(&wrong, text).unwrap();

    let broken = folder.path().join("broken.toml");
    fs::write(&broken, "version = 1\n[load]\nhttp_pause = 3\n").unwrap();
    let files = [&right, &wrong, &broken].map(|path| path.to_str().unwrap());
    let output = run(&[&["drill", "check"], &files[..]].concat());
    assert_eq!(output.code, 2, "{output:?}");

    for line in [
        "site-loss.toml: right: `site-loss`, 2 steps",
        "wrong.toml:7:1: nodes_per_site: 9: use 1 to 8",
        "wrong.toml:4:1: step 1.do: no earlier step has hit a node",
        "broken.toml:3:14: load.http_pause: ",
    ] {
        assert!(output.out.contains(line), "{line}: {output:?}");
    }

    let output = run(&[&["drill", "check", "--json"], &files[..]].concat());
    assert_eq!(output.code, 2, "{output:?}");
    let found = output.json();
    assert_eq!(
        (&found[0]["right"], &found[0]["name"]),
        (&true.into(), &"site-loss".into())
    );
    assert_eq!(
        (
            &found[1]["errors"][0]["line"],
            &found[1]["errors"][0]["key"]
        ),
        (&7.into(), &"nodes_per_site".into())
    );
    assert_eq!(run(&["drill", "check", files[0]]).code, 0);

    // `drill run` reports the same errors before it starts any process.
    let refused = run(&[
        "drill",
        "run",
        files[1],
        "--no-lab",
        "--reports",
        folder.path().to_str().unwrap(),
    ]);
    let lines: Vec<_> = refused.err.lines().collect();
    assert!(
        lines[0].contains("wrong.toml:7:1") && lines[1].contains("wrong.toml:4:1"),
        "{refused:?}"
    );
    assert_eq!(refused.code, 2);
}

#[test]
fn built_in_and_random_scenarios_can_be_printed() {
    let list = run(&["drill", "list", "--json"]).json();
    let names: Vec<_> = list
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["name"].as_str().unwrap())
        .collect();
    assert!(
        names.contains(&"site-loss") && names.len() > 30,
        "{names:?}"
    );

    let schema = run(&["schema", "scenario"]).json();
    assert_eq!(schema["properties"]["version"]["const"], 1, "{schema:#}");
    let drawn = |seed: &str| {
        let output = run(&[
            "drill",
            "random",
            "--seed",
            seed,
            "--minutes",
            "2",
            "--no-lab",
            "--embedded",
            "--print",
        ]);
        assert_eq!(output.code, 0, "{output:?}");
        output.out
    };
    let text = drawn("7");
    assert_eq!(text, drawn("7"));
    assert_ne!(text, drawn("8"));

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("drawn.toml");
    fs::write(&file, text).unwrap();
    assert_eq!(run(&["drill", "check", file.to_str().unwrap()]).code, 0);

    let refused = run(&["drill", "random", "--minutes", "999"]);
    assert!(
        refused.code == 2 && refused.err.contains("use 1 to 45"),
        "{refused:?}"
    );
}

#[test]
fn a_running_drill_excludes_others_and_can_be_aborted() {
    let reports = Reports::new();
    reports.ask(&["abort"]).assert_one_line(&["no drill runs"]);
    let scenario = slow_scenario(reports.path(), "");
    let mut running = reports.begin(&[scenario.to_str().unwrap(), "--no-lab", "--embedded"]);
    running.wait_for("kill -9");
    let second = reports.ask(&["run", "owner-killed", "--no-lab", "--embedded"]);
    let pid = format!("process {}", running.child.id());
    second.assert_one_line(&[
        "a drill runs already",
        "`patient`",
        &pid,
        "twinsite drill abort",
    ]);
    let processes = descendants(running.child.id());
    assert!(processes.len() > 10, "{processes:?}");

    let aborted = reports.ask(&["abort"]);
    assert_eq!(aborted.code, 0, "{aborted:?}");
    assert_eq!(running.code(), Some(1));
    gone("processes of the drill", || {
        processes
            .iter()
            .filter(|incarnation| incarnation.is_alive())
            .map(|incarnation| format!("{incarnation:?}"))
            .collect()
    });
    let report = reports.ask(&["report", "--format", "json"]).json();
    assert_eq!(report["verdict"], "aborted", "{report:#}");
    assert_eq!(report["broken"], serde_json::json!([]), "{report:#}");
    assert_eq!(report["runs"][0]["aborted"], true);
    let timeline = report["runs"][0]["timeline"].as_array().unwrap();
    assert!(
        timeline.iter().any(|entry| entry["what"] == "aborted"),
        "{report:#}"
    );
    // The claim ended with the drill.
    reports.ask(&["abort"]).assert_one_line(&["no drill runs"]);
}

#[test]
fn ctrl_c_aborts_cleanly_and_a_second_one_exits() {
    let reports = Reports::new();
    let scenario = slow_scenario(reports.path(), "");
    let interrupt = |running: &DrillProcess| {
        kill_process(Pid::from_child(&running.child), Signal::INT).unwrap();
    };
    let mut running = reports.begin(&[scenario.to_str().unwrap(), "--no-lab", "--embedded"]);
    running.wait_for("kill -9");
    interrupt(&running);
    assert_eq!(running.code(), Some(1));
    assert_eq!(reports.history()[0]["verdict"], "aborted");

    let mut running = reports.begin(&[scenario.to_str().unwrap(), "--no-lab", "--embedded"]);
    running.wait_for("kill -9");
    let processes = descendants(running.child.id());
    interrupt(&running);
    running.wait_for("aborting");
    interrupt(&running);
    assert_eq!(running.code(), Some(1));
    gone("processes", || {
        processes
            .iter()
            .filter(|incarnation| incarnation.is_alive())
            .map(|incarnation| format!("{incarnation:?}"))
            .collect()
    });
}

/// Another cluster would remove the leftovers of a killed runner, or delay the requests of a drain.
mod alone {
    use super::*;

    /// Clusters that run as root have a higher priority. They can stall this drill's owner, which
    /// its guardian then kills.
    #[test]
    fn without_root_the_error_gives_the_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let user = twinsite_tests::OrdinaryUser::in_folder(folder.path()).unwrap();
        let without_root = |arguments: &[&str]| {
            run_command(user.command(&[&["drill", "run"], arguments].concat()))
        };

        without_root(&["host-cut"]).assert_one_line(&[
            "`host-cut`",
            "needs root",
            "sudo",
            "--no-lab",
        ]);
        without_root(&["owner-killed", "--lab"]).assert_one_line(&[
            "needs root",
            "sudo",
            "--no-lab",
        ]);

        let output = without_root(&["site-isolated", "--embedded", "--profile", "wan", "--json"]);
        assert_drill_holds(&output.json());
        assert_eq!(output.json()["origin"], "loopback", "{output:?}");
        assert!(
            output
                .err
                .lines()
                .any(|line| line.starts_with("on loopback addresses; as root,")),
            "{output:?}"
        );
    }

    #[test]
    fn a_lab_is_cleaned_up_after_a_killed_runner() {
        if !lab_is_possible() {
            return;
        }

        let reports = Reports::new();
        let scenario = slow_scenario(reports.path(), "disk_mib = 32\n[guards]\nnetwork = \"lab\"");
        let mut running = reports.begin(&[scenario.to_str().unwrap(), "--embedded"]);
        running.wait_for("kill -9");

        let pid = running.child.id();
        let processes = descendants(pid);
        assert!(processes.len() > 10 && lab_namespaces(pid).len() >= 12);

        let mounts = || {
            let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
            let ours = |line: &&str| line.starts_with(&format!("twinsite-lab-{pid}-"));
            mounts
                .lines()
                .filter(ours)
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        let folder = PathBuf::from(mounts()[0].split(' ').nth(1).unwrap());

        // The folder may be on a disk or in memory.
        let is_ours = |path: &&Path| {
            path.file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"twinsite-"))
        };
        let folder = folder.ancestors().find(is_ours).unwrap().to_owned();
        kill_process(Pid::from_child(&running.child), Signal::KILL).unwrap();
        running.child.wait().unwrap();
        gone("processes", || {
            processes
                .iter()
                .filter(|incarnation| incarnation.is_alive())
                .map(|incarnation| format!("{incarnation:?}"))
                .collect()
        });

        gone("namespaces", || lab_namespaces(pid));
        gone("mounts", mounts);
        gone("files", || {
            if folder.exists() {
                vec![folder.display().to_string()]
            } else {
                Vec::new()
            }
        });
        assert_eq!(
            reports.history(),
            Vec::<Value>::new(),
            "no step is half done"
        );

        // Its claim is now stale.
        reports.ask(&["abort"]).assert_one_line(&["no drill runs"]);
    }

    #[test]
    fn as_root_a_drill_runs_in_a_lab() {
        if !lab_is_possible() {
            return;
        }

        let reports = Reports::new();
        let output = reports.ask(&[
            "run",
            "switchover",
            "--embedded",
            "--profile",
            "wan",
            "--json",
        ]);

        let report = output.json();
        assert_drill_holds(&report);
        assert_eq!(output.code == 0, report["verdict"] == "pass", "{output:?}");
        assert_eq!(
            (&report["origin"], &report["audit"]["two_hosts_ms"]),
            (&"lab".into(), &0.into()),
            "{report:#}"
        );
        let page = reports.ask(&["report", "--format", "html"]).out;
        assert!(page.contains("probes answered by"), "{page}");
    }
}
