//! `twinsite simulate-provider` end to end: starting it, querying it, injecting faults, and
//! stopping it.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use twinsite_tests::{CommandOutput, program, run, wait_until};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(20);

/// A simulator process, killed on drop.
struct Simulator {
    process: Child,
    folder: tempfile::TempDir,
    /// Its first output line, as JSON.
    startup_info: Value,
}

impl Simulator {
    fn start(provider: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(program());
        command.args([
            "simulate-provider",
            provider,
            "--listen",
            "127.0.0.1:0",
            "--json",
            "--directory",
        ]);
        command
            .arg(folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut process = command.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();

        let startup_info =
            serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
        Self {
            process,
            folder,
            startup_info,
        }
    }

    fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let folder = self.folder.path().to_str().unwrap();
        run(&[&["simulate-provider", "--directory", folder], arguments].concat())
    }

    fn text(&self, arguments: &[&str]) -> String {
        let output = self.ask(arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
        output.out
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn faults_are_injected_shown_and_cleared_from_the_cli() {
    for provider in ["ovh", "hetzner-robot"] {
        let simulator = Simulator::start(provider);
        assert_eq!(simulator.startup_info["provider"], provider);
        assert!(
            simulator.startup_info["url"]
                .as_str()
                .unwrap()
                .starts_with("https://127.0.0.1:"),
            "{}",
            simulator.startup_info
        );
        assert!(simulator.folder.path().join("ca.pem").exists());
        let quiet = simulator.text(&["status"]);
        assert!(
            quiet.contains("198.51.100.7/32") && quiet.contains("No faults."),
            "{quiet}"
        );

        assert_eq!(
            simulator.text(&["fault", "add", "down", "for=10m"]).trim(),
            "fault 1: down for=10m"
        );
        let moved = [
            "fault",
            "add",
            "move-by-hand",
            "address=198.51.100.7",
            "to=ns3000002.ip-203-0-113.eu",
        ];
        simulator.text(&moved);
        wait_until("the move", SOON, || {
            let status: Value =
                serde_json::from_str(&simulator.text(&["status", "--json"])).unwrap();
            assert_eq!(status["troubles"][0]["what"], "down", "{status}");
            status["addresses"][0]["routed_to"] == "ns3000002.ip-203-0-113.eu"
        });
        assert_eq!(
            simulator.text(&["fault", "clear"]).trim(),
            "1 fault cleared"
        );

        for (arguments, code, expected) in [
            (&["fault", "add", "rain"][..], 2, "rain"),
            (&["fault", "add", "errors", "status=418"], 1, "418"),
            (&["fault", "clear", "9"], 1, "no fault 9"),
            (&["end-task", "9"], 1, "no unfinished task 9"),
        ] {
            let output = simulator.ask(arguments);
            assert_eq!(output.code, code, "{arguments:?}: {output:?}");
            output.assert_one_line(&[expected]);
        }
    }
}

#[test]
fn after_ctrl_c_commands_fail_with_a_remedy() {
    let mut simulator = Simulator::start("ovh");
    let pid = Pid::from_raw(simulator.process.id().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert!(simulator.process.wait().unwrap().success());
    let output = simulator.ask(&["status"]);
    assert_eq!(output.code, 4, "{output:?}");
    output.assert_one_line(&["start one", "--directory"]);
}

#[test]
fn the_printed_configuration_is_valid_and_errors_are_explained() {
    let folder = tempfile::tempdir().unwrap();
    let printed = run(&["simulate-provider", "ovh", "--print-config"]);
    let good = folder.path().join("good.toml");
    let wrong = folder.path().join("wrong.toml");
    std::fs::write(&good, &printed.out).unwrap();
    std::fs::write(&wrong, format!("speed = 3\n{}", printed.out)).unwrap();

    let directory = folder.path().to_str().unwrap();
    let start = |file: &Path| {
        let file = file.to_str().unwrap();
        // The address cannot be bound, so the simulator exits.
        run(&[
            "simulate-provider",
            "--directory",
            directory,
            "ovh",
            "--config",
            file,
            "--listen",
            "192.0.2.1:1",
        ])
    };
    let good = start(&good);
    let wrong = start(&wrong);
    assert_eq!((good.code, wrong.code), (1, 2), "{good:?} {wrong:?}");
    good.assert_one_line(&["listen: 192.0.2.1:1", "choose a free address"]);
    wrong.assert_one_line(&["wrong.toml:1:1: speed: unknown key `speed`"]);
}

#[test]
fn every_command_has_help_with_examples() {
    for command in [
        "",
        " ovh",
        " hetzner-robot",
        " status",
        " fault add",
        " fault clear",
        " end-task",
    ] {
        let command = format!("simulate-provider{command}");
        let arguments: Vec<_> = command.split(' ').chain(["--help"]).collect();
        let output = run(&arguments);
        let examples = output
            .out
            .split_once("Examples:")
            .unwrap_or_else(|| panic!("{command}: {output:?}"))
            .1;
        assert!(
            examples.contains(&format!("twinsite {command}")),
            "{command}: {examples}"
        );
    }
}
