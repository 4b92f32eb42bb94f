//! Every command against a running demo, as text and as JSON; and a complete cleanup after Ctrl-C.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use twinsite_tests::{
    CommandOutput, assert_drill_holds, exits, http_get, profile, program, retry, run,
};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(20);

/// `twinsite demo` as a user starts it, with a private temporary folder.
struct Demo {
    process: Child,
    out: Lines<BufReader<ChildStdout>>,
    temporary: tempfile::TempDir,
    /// Its output up to the point where the cluster was healthy.
    introduction: Vec<String>,
}

impl Demo {
    fn start() -> Self {
        Self::with(&["demo", "--embedded"], "info")
    }

    fn with(arguments: &[&str], log_filter: &str) -> Self {
        Self::as_typed(
            &[arguments, &["--profile", &profile().to_string()]].concat(),
            log_filter,
        )
    }

    fn as_typed(arguments: &[&str], log_filter: &str) -> Self {
        let mut command = Command::new(program());
        command.args(arguments);
        Self::spawn(command, tempfile::tempdir().unwrap(), log_filter)
    }

    fn spawn(mut command: Command, temporary: tempfile::TempDir, log_filter: &str) -> Self {
        command
            .env("TMPDIR", temporary.path())
            .env_remove("TWINSITE_CLIENT");
        command.env("RUST_LOG", format!("twinsite={log_filter}"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut process = command.spawn().unwrap();
        let mut out = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut introduction = Vec::new();

        // If the cluster does not become healthy, the demo exits and closes its output.
        while !introduction
            .iter()
            .any(|line: &String| line.contains("Ctrl-C ends everything"))
        {
            introduction.push(
                out.next()
                    .unwrap_or_else(|| panic!("{introduction:?}"))
                    .unwrap(),
            );
        }

        Self {
            process,
            out,
            temporary,
            introduction,
        }
    }

    fn directory(&self) -> PathBuf {
        let line = self
            .introduction
            .iter()
            .find_map(|line| line.split_once("logs are in "));
        PathBuf::from(line.unwrap().1.trim())
    }

    /// The second octet of its addresses.
    fn block(&self) -> u8 {
        let address = self
            .introduction
            .iter()
            .find_map(|line| line.split_once("http://127."));
        address
            .unwrap()
            .1
            .split('.')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    }

    fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let client = self.directory().join("client.toml").display().to_string();
        run(&[arguments, &["--client", &client]].concat())
    }

    /// Returns the text output of a command, which must succeed.
    #[track_caller]
    fn text(&self, arguments: &[&str]) -> String {
        let output = self.ask(arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
        assert!(
            !output.out.trim().is_empty(),
            "{arguments:?} printed no output"
        );
        output.out
    }

    /// Returns the JSON output of a command: one document.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.ask(&[arguments, &["--json"]].concat());
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
        output.json()
    }

    /// Returns the first output line of a command that runs until stopped.
    fn first_line(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(program());
        command
            .args(arguments)
            .arg("--client")
            .arg(self.directory().join("client.toml"));

        let mut process = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = BufReader::new(process.stdout.take().unwrap())
            .lines()
            .next();
        process.kill().unwrap();
        process.wait().unwrap();
        line.unwrap().unwrap()
    }

    fn owner_site(&self) -> String {
        self.json(&["status"])["floating_ips"][0]["owner"]["node"]
            .as_str()
            .unwrap()[..3]
            .to_owned()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let hosts = fs::read_dir(self.directory())
            .into_iter()
            .flatten()
            .flatten();
        let found: Vec<_> = hosts
            .flat_map(|host| exits::in_logs(&host.path(), false))
            .collect();

        self.process.kill().ok();
        self.process.wait().ok();
        exits::fail_for(&found);
    }
}

#[test]
fn a_demo_slows_down_after_a_stall_and_restarts_a_killed_node() {
    let mut demo = Demo::as_typed(&["demo", "--embedded"], "info");
    let stall = format!(
        "kill -STOP {0}; sleep 0.5; kill -CONT {0}",
        demo.process.id()
    );
    assert!(
        Command::new("sh")
            .args(["-c", &stall])
            .status()
            .unwrap()
            .success()
    );

    let is_slow = || {
        demo.ask(&["spec", "show"])
            .out
            .contains("profile = \"wan\"")
    };
    twinsite_tests::wait_until("the timings `wan`", Duration::from_mins(1), is_slow);

    let node = format!(" node --config {}/sbg-2/", demo.directory().display());
    assert!(
        Command::new("pkill")
            .args(["-KILL", "-f", &node])
            .status()
            .unwrap()
            .success()
    );
    assert!(
        demo.out
            .by_ref()
            .any(|line| line.unwrap().contains("the demo has restarted node sbg-2"))
    );
}

#[tokio::test]
async fn a_failed_start_keeps_the_log_that_it_names() {
    let options = twinsite_lab::process::ClusterOptions {
        launcher: twinsite_lab::process::Launcher::new("/bin/false"),
        directory: None,
        profile: profile(),
        shape: twinsite_drill::scenario::topology::ClusterShape::default(),
        store: twinsite_drill::scenario::topology::StoreChoice::Embedded,
        lab: None,
    };

    let error = twinsite_lab::process::Cluster::start(options, &mut |_| ())
        .await
        .unwrap_err()
        .to_string();
    let mut words = error.split([' ', ':']).map(PathBuf::from);
    let log = words
        .find(|word| word.extension().is_some_and(|extension| extension == "log"))
        .expect(&error);
    assert!(log.exists(), "{error}");
    fs::remove_dir_all(log.ancestors().nth(2).unwrap()).unwrap();
}

#[test]
fn the_version_has_the_commit() {
    let printed = run(&["--version"]).assert_success().out;
    let in_checkout = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../.git")
        .exists();
    let commit = if in_checkout {
        "[0-9a-f]{8,}"
    } else {
        "unknown commit"
    };

    let expected = format!(r"^twinsite {} \({commit}\)\n$", env!("CARGO_PKG_VERSION"));
    assert!(
        regex_lite::Regex::new(&expected)
            .unwrap()
            .is_match(&printed),
        "{printed}"
    );
}

#[test]
fn debug_logs_name_the_move_and_the_lease_but_no_room() {
    let demo = Demo::with(&["demo", "--embedded"], "debug");
    let address = demo
        .introduction
        .iter()
        .find_map(|line| line.split_once("http://"))
        .unwrap()
        .1;

    let address = address
        .split(['/', ' ', ','])
        .next()
        .unwrap()
        .parse()
        .unwrap();
    retry("a placed room", SOON, || {
        http_get(address, "/socket.io/?roomId=a-secret-room");
        let sessions = demo.text(&["sessions"]);
        sessions.starts_with("1 room").then_some(()).ok_or(sessions)
    });

    demo.text(&["switchover", "--to", "sbg"]);
    retry("the spans in the logs", SOON, || {
        let hosts = fs::read_dir(demo.directory()).unwrap().flatten();
        let logs: String = hosts
            .filter_map(|host| fs::read_to_string(host.path().join("node.log")).ok())
            .collect();
        let has = |span, event| {
            logs.lines()
                .any(|line| line.contains(span) && line.contains(event))
        };
        let is_complete = has("kind=\"switchover\"", "move ended")
            && has("lease{ip=public}", "releasing a floating IP");
        is_complete.then_some(()).ok_or(logs.clone())
    });

    let found = Command::new("grep")
        .args(["-rl", "a-secret-room"])
        .arg(demo.directory())
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8_lossy(&found.stdout),
        "",
        "these files have the room's name"
    );
}

#[test]
fn every_command_prints_text_and_json() {
    let demo = Demo::start();
    let first = &demo.introduction[0];
    for part in [
        "gra with 2 proxies and 3 meeting instances",
        "wit as witness",
        "embedded",
    ] {
        assert!(first.contains(part), "{part:?} is not in {first:?}");
    }

    check_read_commands(&demo);
    check_move_commands(&demo);
    check_apply(&demo);
    check_maintenance_commands(&demo);
}

fn check_read_commands(demo: &Demo) {
    assert!(demo.text(&["status"]).contains("gra-1"));
    let status = demo.json(&["status"]);
    assert_eq!(
        status["nodes"].as_array().map(Vec::len),
        Some(5),
        "{status:#}"
    );
    assert_eq!(
        demo.json(&["status", "--local"])["cluster"],
        status["cluster"]
    );

    assert!(!demo.first_line(&["watch", "--since", "0"]).is_empty());
    let change: Value =
        serde_json::from_str(&demo.first_line(&["watch", "--since", "0", "--json"])).unwrap();
    assert!(change.is_object(), "{change}");

    assert!(demo.text(&["explain"]).contains("public"));
    assert_eq!(
        demo.json(&["explain", "--ip", "public"])
            .as_array()
            .map(Vec::len),
        Some(1)
    );

    assert!(demo.text(&["sessions"]).contains("rooms are known"));
    assert!(demo.json(&["sessions"])["nodes"].is_array());

    let node = demo
        .directory()
        .join("gra-1/node.toml")
        .display()
        .to_string();
    let check = run(&["check", "--config", &node]);
    assert_eq!(check.code, 0, "{check:?}");
    assert!(check.out.contains("gra-1"), "{check:?}");
    let check = run(&["check", "--config", &node, "--timing", "--json"]);
    assert_eq!(check.json()["ok"], true);
    assert_eq!(
        check.json()["round_trip_max_ms"],
        twinsite_model::Timing::of(profile()).heartbeat.as_millis() as f64
    );
    let wan = run(&["check", "--timing", "--profile", "wan"]);
    // The rest depends on the clusters that run on this machine.
    let inequalities: Vec<_> = wan.out.split_inclusive("a longer lease.\n").collect();
    insta::assert_snapshot!("timing_of_wan", inequalities[0]);

    for shell in ["bash", "zsh", "fish"] {
        let output = run(&["completion", shell]);
        assert_eq!(output.code, 0, "{output:?}");
        assert!(
            output.out.contains("switchover"),
            "no word of switchover for {shell}"
        );
    }
}

fn check_move_commands(demo: &Demo) {
    let from = demo.owner_site();
    let to = if from == "gra" { "sbg" } else { "gra" };
    assert!(
        demo.text(&["switchover", "--to", to, "--plan"])
            .contains("nothing is done")
    );
    let plan = demo.json(&["switchover", "--to", to, "--plan"]);
    assert!(plan["predicted_outage_ms"].is_u64(), "{plan:#}");
    assert_eq!(demo.owner_site(), from, "a plan moved the address");
    assert_eq!(
        demo.json(&["switchover", "--to", to])["outcome"],
        "verified"
    );
    assert_eq!(demo.owner_site(), to);
    // A switchover to the current owner still gets a response.
    let owner = demo.json(&["status"])["floating_ips"][0]["owner"]["node"]
        .as_str()
        .unwrap()
        .to_owned();
    let again = demo.ask(&["switchover", "--to", &owner, "--json"]);
    assert!(again.code != 0 || again.json().is_object(), "{again:?}");
    assert!(
        demo.text(&["switchover", "--to", &from])
            .contains("verified")
    );

    let plan = demo.json(&["failover", "--to", to, "--plan"]);
    assert_eq!(plan["kind"], "failover", "{plan:#}");
    assert!(
        demo.text(&["failover", "--to", to, "--plan"])
            .contains("outage")
    );
    let begun = demo.json(&["failover", "--to", to, "--no-wait"]);
    assert!(begun["operation"].is_u64(), "{begun}");
    let deadline = Instant::now() + SOON;
    while demo.json(&["events"]).as_array().is_none_or(|moves| {
        !moves
            .iter()
            .any(|one| one["id"] == begun["operation"] && one["outcome"] == "verified")
    }) {
        assert!(
            Instant::now() < deadline,
            "the failover did not end: {}",
            demo.text(&["events"])
        );
    }
    assert!(demo.text(&["events"]).contains("failover"));

    // Without a move in progress, `abort` fails with a one-line error.
    demo.ask(&["abort", "--reason", "a test"])
        .assert_one_line(&["twinsite: "]);
    demo.ask(&["abort", "--json"])
        .assert_one_line(&["twinsite: "]);
}

fn check_apply(demo: &Demo) {
    let file = demo.directory().join("cluster.toml");
    let name = file.display().to_string();
    assert!(demo.text(&["apply", &name]).contains("nothing changes"));
    let text = fs::read_to_string(&file).unwrap();
    let robots = "[[route]]\n\
         name = \"robots\"\n\
         path = \"/robots.txt\"\n\
         respond = { body = \"none\" }\n\n\
         [[route]]";
    let changed = demo.directory().join("changed.toml");
    fs::write(&changed, text.replacen("[[route]]", robots, 1)).unwrap();
    let changed_name = changed.display().to_string();

    let dry = demo.text(&["apply", &changed_name, "--dry-run"]);
    insta::assert_snapshot!("dry_run_of_a_new_route", dry);
    let dry = demo.json(&["apply", &changed_name, "--dry-run"]);
    assert_eq!(
        (
            dry["changes"].as_array().map(Vec::len),
            &dry["changes"][0]["before"]
        ),
        (Some(1), &Value::Null)
    );
    assert!(
        demo.text(&["apply", &name]).contains("nothing changes"),
        "a dry run changed the state"
    );
    let same = demo.json(&["apply", &name, "--dry-run"]);
    assert_eq!(same["changes"].as_array().map(Vec::len), Some(0), "{same}");

    // A node may not have reported yet that it supports the newest format.
    let deadline = Instant::now() + SOON;
    while demo.ask(&["apply", &changed_name]).code != 0 {
        assert!(
            Instant::now() < deadline,
            "{:?}",
            demo.ask(&["apply", &changed_name])
        );
    }
    assert!(
        demo.text(&["apply", &changed_name])
            .contains("nothing changes"),
        "it is agreed"
    );
    let back = demo.json(&["apply", &name]);
    assert!(back["revision"].is_u64(), "{back}");

    fs::write(&changed, text.replacen("[[route]]", "[[rout]]", 1)).unwrap();
    demo.ask(&["apply", &changed_name])
        .assert_one_line(&["changed.toml", "rout"]);
    demo.ask(&["apply", "/nonexistent.toml"])
        .assert_one_line(&["/nonexistent.toml", "No such file"]);
}

fn check_maintenance_commands(demo: &Demo) {
    assert!(
        demo.text(&["pause", "--for", "5m", "--reason", "a test"])
            .contains("paused")
    );
    assert!(demo.text(&["status"]).contains("a test"));
    let paused = demo.json(&[
        "pause",
        "--for",
        "5m",
        "--reason",
        &format!("x\nOWNER\u{1b}[2J{}", "y".repeat(9_000)),
    ]);
    let status = demo.json(&["status"]);
    assert!(
        !status.to_string().contains(&"y".repeat(4_096)),
        "the stored reason is shortened"
    );
    let revision = paused["revision"].as_u64().unwrap();
    let event = demo.first_line(&["watch", "--since", &(revision - 1).to_string()]);
    for text in [demo.text(&["status"]), demo.text(&["explain"]), event] {
        assert!(
            text.contains(r"x\nOWNER\u{1b}[2J") && !text.contains(&"y".repeat(256)),
            "{text}"
        );
    }
    assert!(demo.json(&["pause", "--for", "6m"])["revision"].is_u64());
    assert!(demo.text(&["resume"]).contains("may happen again"));
    assert!(demo.json(&["resume"])["revision"].is_u64());
    assert!(!demo.text(&["status"]).contains("a test"));

    assert!(demo.text(&["breaker", "reset"]).contains("closed"));
    assert!(demo.json(&["breaker", "reset"])["revision"].is_u64());

    assert!(demo.text(&["upstream", "list"]).contains("sbg-meet-3"));
    let drains = || {
        let list = demo.json(&["upstream", "list"]);
        let found = list
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["name"] == "gra-meet-1")
            .cloned();
        found.unwrap()["drain"].as_bool()
    };
    assert_eq!(drains(), Some(false));
    assert!(
        demo.text(&["upstream", "drain", "gra-meet-1", "--deadline", "1h"])
            .contains("drains")
    );
    assert_eq!(drains(), Some(true));
    assert!(
        demo.text(&["upstream", "undrain", "gra-meet-1"])
            .contains("takes new clients")
    );
    assert!(demo.json(&["upstream", "drain", "gra-meet-1"])["revision"].is_u64());
    assert!(demo.json(&["upstream", "undrain", "gra-meet-1"])["revision"].is_u64());
    assert_eq!(drains(), Some(false));

    assert!(demo.text(&["members", "list"]).contains("leader"));
    let follower = || {
        let members = demo.json(&["members", "list"]);
        let found = members
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["leads"] == false)
            .cloned();
        found.unwrap()["name"].as_str().unwrap().to_owned()
    };
    let next = follower();
    assert!(demo.text(&["members", "lead", &next]).contains(&next));
    let next = follower();
    assert_eq!(demo.json(&["members", "lead", &next])["leader"], *next);
    demo.ask(&["members", "remove", "nobody"])
        .assert_one_line(&["nobody", "gra-1"]);
    let removed = "gra-2";
    assert!(
        demo.text(&["members", "remove", removed])
            .contains("never comes back")
    );
    let deadline = Instant::now() + SOON;
    while demo.text(&["members", "list"]).contains(removed) {
        assert!(Instant::now() < deadline, "{removed} is still a member");
    }
    let fragment = demo.directory().join("again.toml");
    fs::write(
        &fragment,
        "[[node]]\n\
         id = 2\n\
         name = \"gra-2\"\n\
         site = \"gra\"\n\
         kind = \"proxy\"\n\
         peer = \"127.0.0.1:1\"\n\
         api = \"127.0.0.1:2\"\n",
    )
    .unwrap();
    demo.ask(&["members", "add", &fragment.display().to_string()])
        .assert_one_line(&["2"]);
}

/// Number of processes with a path under this directory on their command line.
fn processes_about(directory: &Path) -> usize {
    let wanted = directory.display().to_string();
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let command = fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        String::from_utf8_lossy(&command)
            .contains(&wanted)
            .then_some(())
    });
    processes.count()
}

/// Number of sockets that listen on addresses of this block.
fn listening_in(block: u8) -> usize {
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let ours = table.lines().skip(1).filter(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let address = fields[1].split(':').next().unwrap();
        let address = u32::from_str_radix(address, 16).unwrap().to_ne_bytes();
        fields[3] == "0A" && address[..2] == [127, block]
    });
    ours.count()
}

mod sample {
    use super::*;

    /// A demo and a drill together need both cores of a small machine.
    mod alone {
        use super::*;

        /// Returns the program's arguments for each line of the README that runs the program
        /// through an alias of cargo.
        fn readme_commands() -> Vec<String> {
            let lines = twinsite_tests::shell_lines(include_str!("../../../README.md"));
            let aliases: toml::Table = include_str!("../../../.cargo/config.toml").parse().unwrap();

            let arguments = |line: &str| {
                let line = line.strip_prefix("cargo ")?;
                let (alias, rest) = line.split_once(' ').unwrap_or((line, ""));
                let expanded = format!("{} {rest}", aliases["alias"].get(alias)?.as_str().unwrap());
                Some(
                    expanded
                        .split_once("--features testing -- ")?
                        .1
                        .trim()
                        .to_owned(),
                )
            };
            lines.filter_map(arguments).collect()
        }

        #[test]
        fn the_commands_of_the_readme_work_without_root() {
            let commands = readme_commands();
            assert!(commands.iter().any(|line| line.starts_with("drill run")));

            let temporary = tempfile::tempdir().unwrap();
            let user = twinsite_tests::OrdinaryUser::in_folder(temporary.path()).unwrap();
            let command = |line: &str| user.command(&line.split(' ').collect::<Vec<_>>());
            let run_line = |line: &str| twinsite_tests::run_command(command(line));
            let demo = Demo::spawn(command(&commands[0]), temporary, "info");

            for line in &commands[1..] {
                if line.starts_with("drill run") {
                    assert_drill_holds(&run_line(&format!("{line} --json")).json());
                } else {
                    assert_ne!(run_line(line).assert_success().out, "", "{line}");
                }
            }

            // The drill has neither disturbed the demo, nor taken its place as the default cluster.
            assert_eq!(demo.owner_site(), "sbg");
            run_line("explain").assert_success();
        }
    }

    #[test]
    fn the_examples_of_init_work_when_pasted_from_a_narrow_terminal() {
        let mut help = Command::new(program());
        help.args(["init", "--help"]).env("COLUMNS", "80");
        let help = twinsite_tests::run_command(help).assert_success().out;
        let (_, examples) = help.split_once("Examples:\n").unwrap();
        let (examples, _) = examples.split_once("\n\n").unwrap();

        let folder = tempfile::tempdir().unwrap();
        let caddyfile = "meet.example.org {\n reverse_proxy localhost:3443\n}\n";
        let ovh_conf = "[ovh-eu]\napplication_key=a\napplication_secret=b\nconsumer_key=c\n";
        fs::write(folder.path().join("Caddyfile"), caddyfile).unwrap();
        fs::write(folder.path().join("ovh.conf"), ovh_conf).unwrap();

        let script = format!("twinsite() {{ \"$0\" \"$@\"; }}\n{examples}");
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", &script])
            .arg(program())
            .current_dir(&folder);
        twinsite_tests::run_command(shell).assert_success();

        for cluster in ["shop", "db", "meet", "video", "blog"] {
            assert!(folder.path().join(cluster).join("cluster.toml").is_file());
        }
    }

    #[test]
    fn init_names_each_mistake_in_the_options_for_a_name_and_writes_no_file() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("token"), "the-token\n").unwrap();
        let right = "init --service web --site a=10.8.0.1 --site b=10.8.0.2 --witness c=10.8.0.3 \
             --instance a=10.8.0.1:3000 --instance b=10.8.0.2:3000 --public a=192.0.2.10 \
             --public b=198.51.100.10 --dns-name wiki.example.org --dns-service cloudflare \
             --dns-key-file token";
        let init = |line: &str| {
            let mut command = Command::new(program());
            command.args(line.split(' ')).current_dir(&folder);
            twinsite_tests::run_command(command)
        };

        for (part, mistake, message) in [
            ("--public a=192.0.2.10 ", "", "add --public a=IP"),
            ("a=192.0.2.10", "c=192.0.2.10", "there is no --site c"),
            ("198.51.100.10", "192.0.2.10", "192.0.2.10"),
            (
                "wiki.example.org",
                "https://wiki.example.org",
                "without scheme",
            ),
            ("wiki.example.org", "*.example.org", "write a host name"),
            ("cloudflare", "rfc2136", "add --dns-server"),
            ("cloudflare", "ovh", "`application_key=`"),
        ] {
            let output = init(&right.replace(part, mistake));
            assert_ne!(output.code, 0, "{output:?}");
            assert_eq!(output.err.lines().count(), 1, "{output:?}");
            assert!(output.err.contains(message), "{output:?}");
            assert!(!folder.path().join("meet").exists(), "{output:?}");
        }

        init(right).assert_success();
        let token = folder.path().join("meet/hosts/c-1/credentials/dns.token");
        assert_eq!(fs::read_to_string(token).unwrap(), "the-token\n");
    }

    #[test]
    fn every_command_has_help_with_examples() {
        let commands: [&[&str]; 30] = [
            &["demo"],
            &["node"],
            &["guardian"],
            &["status"],
            &["watch"],
            &["events"],
            &["explain"],
            &["switchover"],
            &["failover"],
            &["abort"],
            &["drill", "run"],
            &["drill", "abort"],
            &["drill", "history"],
            &["drill", "report"],
            &["breaker", "reset"],
            &["pause"],
            &["resume"],
            &["upstream", "list"],
            &["upstream", "drain"],
            &["upstream", "undrain"],
            &["sessions"],
            &["members", "list"],
            &["members", "add"],
            &["members", "remove"],
            &["members", "lead"],
            &["check"],
            &["recover"],
            &["completion"],
            &["help"],
            &[],
        ];

        for command in commands {
            let arguments = if command == ["help"] {
                vec!["help"]
            } else {
                [command, &["--help"]].concat()
            };
            let output = run(&arguments);
            assert_eq!(output.code, 0, "{command:?}: {output:?}");

            let examples = output
                .out
                .split_once("Examples:")
                .unwrap_or_else(|| panic!("{command:?}: {}", output.out))
                .1;
            let own = format!(
                "twinsite {}",
                if command == ["help"] {
                    String::new()
                } else {
                    command.join(" ")
                }
            );
            assert!(examples.contains(own.trim_end()), "{command:?}: {examples}");
        }
    }
}

/// This test looks for leftovers, which any other cluster would remove or reuse.
mod alone {
    use super::*;

    #[test]
    fn ctrl_c_cleans_up_completely() {
        let mut demo = Demo::start();
        let directory = demo.directory();
        let block = demo.block();
        assert!(
            directory.starts_with(demo.temporary.path()),
            "{}",
            directory.display()
        );
        assert!(
            processes_about(&directory) >= 10,
            "guardians, nodes and instances name their folders"
        );
        assert!(
            listening_in(block) >= 10,
            "nodes and relays listen in 127.{block}.0.0/16"
        );

        kill_process(Pid::from_child(&demo.process), Signal::INT).unwrap();
        let status = retry("the end of the demo", SOON, || {
            demo.process.try_wait().unwrap().ok_or("it runs")
        });
        assert!(status.success(), "{status}");
        assert_eq!(processes_about(&directory), 0, "processes outlive the demo");
        assert_eq!(
            listening_in(block),
            0,
            "a process still listens in 127.{block}.0.0/16"
        );
        let left: Vec<_> = fs::read_dir(demo.temporary.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        assert_eq!(left, Vec::<PathBuf>::new(), "files outlive the demo");
        assert!(
            demo.out.all(|line| line.is_ok()),
            "its output ended in order"
        );
    }
}
