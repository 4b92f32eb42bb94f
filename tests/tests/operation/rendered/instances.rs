//! The files that `init` and `render` give the instances of edumeet 3, and their Redis.

use super::feed;
use serde_json::Value;
use std::fs;
use std::process::Command;
use tempfile::TempDir;
use twinsite_model::spec::from_toml;
use twinsite_tests::{CommandOutput, program, require, run_command};

const CADDYFILE: &str = include_str!("../../../../deploy/example/meeting.Caddyfile");
const INIT: &str = "init --site gra=192.0.2.10 --site sbg=198.51.100.10 --witness wit=203.0.113.30 \
     --instance gra=192.0.2.10:3443 --instance sbg=198.51.100.10:3443 \
     --floating-ip 203.0.113.10 --interface eth0 --managed-redis";
const ANNOUNCE: &str = "--announce gra=192.0.2.10 --announce sbg=198.51.100.10";

/// The operator's directory, with a Caddyfile and the folder that `init` has written.
struct Desk(TempDir);

impl Desk {
    fn new(options: &str) -> (Self, CommandOutput) {
        let desk = Self(tempfile::tempdir().unwrap());
        desk.write("Caddyfile", CADDYFILE);
        let output = desk.run(&format!("{INIT} {options}"));
        (desk, output)
    }

    #[track_caller]
    fn run(&self, line: &str) -> CommandOutput {
        let mut command = Command::new(program());
        command.args(line.split_whitespace()).current_dir(&self.0);
        run_command(command).assert_success()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    /// Returns what the first instance of a site reads on a server with this many threads.
    fn config(&self, site: &str, threads: u64) -> Value {
        let render =
            format!("render config-js {site}-meet-1 --config meet/hosts/{site}-1/node.toml");
        self.write("config.js", &self.run(&render).out);

        let print = format!(
            "require('os').cpus = () => Array({threads}).fill({{}});
             process.stdout.write(JSON.stringify(require('./config.js')))"
        );
        let mut node = Command::new("node");
        node.args(["-e", &print]).current_dir(&self.0);
        serde_json::from_str(&feed(node.env("COOKIE_SECRET", site), "")).unwrap()
    }
}

#[test]
fn each_worker_has_ports_for_a_full_room_on_any_server() {
    if require("node").is_none() {
        return;
    }

    let (desk, _) = Desk::new(ANNOUNCE);
    let whole_range = desk.read("meet/hosts/sbg-1/cluster.toml");
    let blocks = whole_range.replace("server = \"edumeet-3\"", "");
    for (spec, threads, expected) in [
        (&whole_range, 2, [40_000, 49_998, 2]),
        (&whole_range, 32, [40_000, 49_998, 32]),
        (&whole_range, 128, [40_000, 49_998, 48]),
        (&blocks, 32, [41_000, 41_998, 6]),
    ] {
        desk.write("meet/hosts/sbg-1/cluster.toml", spec);
        let mediasoup = &desk.config("sbg", threads)["mediasoup"];
        let [first, last, workers] = ["/worker/rtcMinPort", "/worker/rtcMaxPort", "/numWorkers"]
            .map(|key| mediasoup.pointer(key).unwrap().as_u64().unwrap());
        assert_eq!([first, last, workers], expected, "{threads} threads");

        // edumeet's own division, for 40 participants who all reconnect at once.
        assert!((last - first) / workers >= 4 * 40);
    }

    desk.write("config.own.js", "exports.mediasoup = { numWorkers: 3 };");
    assert_eq!(desk.config("sbg", 32)["mediasoup"]["numWorkers"], 3);
}

#[test]
fn all_instances_use_the_folders_cookie_secret() {
    if require("node").is_none() {
        return;
    }

    let (desk, _) = Desk::new(ANNOUNCE);
    let secrets = || ["gra", "sbg"].map(|site| desk.config(site, 2)["cookieSecret"].clone());
    let generated = desk.read("meet/cookie.secret");
    assert!(generated.len() > 32);
    assert_eq!(secrets(), [generated.trim(); 2]);

    // For an instance on a host without a node.
    let elsewhere = desk.run("render config-js gra-meet-1 --cluster meet/cluster.toml");
    assert!(elsewhere.out.contains(generated.trim()));

    desk.write("meet/cookie.secret", "\u{feff}our \"own\"\r\n");
    desk.run("init --spec meet/cluster.toml");
    assert_eq!(secrets(), ["our \"own\""; 2]);
}

#[test]
fn only_a_redis_with_nothing_but_logins_evicts() {
    for (options, policy) in [
        (ANNOUNCE.to_owned(), "volatile-ttl"),
        (format!("{ANNOUNCE} --caddyfile Caddyfile"), "volatile-ttl"),
        (format!("{ANNOUNCE} --service edumeet-4"), "noeviction"),
        ("--service web".to_owned(), "noeviction"),
        ("--service tcp".to_owned(), "noeviction"),
    ] {
        let (desk, _) = Desk::new(&options);
        let line = format!("\nmaxmemory-policy {policy}\n");
        let path = "meet/hosts/sbg-1/redis-twinsite.conf";
        assert!(desk.read(path).contains(&line), "{options}");

        // A later run has only the specification.
        fs::remove_file(desk.0.path().join(path)).unwrap();
        desk.run("init --spec meet/cluster.toml --managed-redis");
        assert!(desk.read(path).contains(&line), "{options}");
    }
}

#[test]
fn the_meeting_services_caddyfile_needs_no_decision() {
    let (desk, output) = Desk::new(&format!("{ANNOUNCE} --caddyfile Caddyfile"));
    insta::assert_snapshot!(format!(
        "{}{}\n{}",
        output.err,
        output.out,
        desk.read("meet/cluster.toml")
    ));
}

#[test]
fn another_service_of_the_caddyfile_is_not_treated_as_edumeet() {
    let (desk, _) = Desk::new(ANNOUNCE);
    let text =
        "meet.example.org {\nreverse_proxy :3443\n}\nwiki.example.org {\nreverse_proxy wiki:80\n}";
    desk.write("Two", text);
    let options = "--out two --caddyfile Two --upstream-site wiki:80=gra";
    desk.run(&format!("{INIT} {ANNOUNCE} {options}"));

    let spec = from_toml(&desk.read("two/cluster.toml")).unwrap();
    let probes = spec.upstreams.iter().map(|upstream| {
        let probe = spec.health.probe_with(&upstream.probe_overrides());
        format!("{} {}", upstream.name, probe.path())
    });
    assert_eq!(
        probes.collect::<Vec<_>>(),
        [
            "gra-meet-1 /socket.io/socket.io.js",
            "sbg-meet-1 /socket.io/socket.io.js",
            "wiki /health"
        ]
    );
    assert_eq!(spec.instances().len(), 2);

    let redis = desk.read("two/hosts/gra-1/redis-twinsite.conf");
    assert!(redis.contains("\nmaxmemory-policy noeviction\n"));
}

#[test]
fn adapt_keeps_the_comments_and_needs_no_edit_of_a_host() {
    let (desk, _) = Desk::new(ANNOUNCE);
    let adapted = desk.run("adapt Caddyfile --cluster meet/cluster.toml --site sbg");
    assert!(adapted.out.contains("# The address that clients use."));
    assert!(!adapted.out.contains("connect_timeout"), "{}", adapted.out);

    desk.write("meet/cluster.toml", &adapted.out);
    desk.run("init --spec meet/cluster.toml");
    let rendered = desk.run("render config-js multiparty-2 --config meet/hosts/sbg-1/node.toml");
    assert!(
        rendered
            .out
            .contains(desk.read("meet/cookie.secret").trim())
    );
}

#[test]
fn routes_without_sticky_get_one_warning() {
    let (desk, _) = Desk::new("--service web --active-active");
    let routes =
        (1..=100).map(|number| format!("[[route]]\nname = 'r{number}'\npath = '/{number}'\n"));
    let routes = routes.collect::<Vec<_>>().concat() + "[[route]]";
    let spec = desk
        .read("meet/cluster.toml")
        .replacen("[[route]]", &routes, 1);
    desk.write("meet/cluster.toml", &spec);

    let output = desk.run("check meet/cluster.toml");
    let printed = output.out + &output.err;
    assert_eq!(printed.matches(".sticky").count(), 1, "{printed}");
    assert!(printed.contains("in 99 later routes"), "{printed}");
}
