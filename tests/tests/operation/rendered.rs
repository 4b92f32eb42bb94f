//! The output of `twinsite render` is accepted by the programs it is meant for.

mod instances;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use twinsite_tests::{require, run, skip};

fn rendered(what: &str, name: &str) -> String {
    let example = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy/example/node.toml")
        .display()
        .to_string();
    let output = run(&["render", what, name, "--config", &example]);
    assert_eq!(output.code, 0, "{output:?}");
    output.out
}

fn feed(command: &mut Command, text: &str) -> String {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(
        output.status.success(),
        "{}\n{text}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Loads the rules twice in a private namespace, as after a change.
#[test]
fn a_firewall_is_loaded_and_loaded_again() {
    let namespace = format!("twrender{}", std::process::id());
    let netns = |verb| {
        let status = Command::new("ip")
            .args(["netns", verb, &namespace])
            .stderr(Stdio::null())
            .status();
        status.is_ok_and(|status| status.success())
    };
    if Command::new("nft").arg("-v").output().is_err() || !netns("add") {
        skip("it needs root, `ip` and `nft`");
        return;
    }

    let nft = |arguments: &[&str], text: &str| {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &namespace, "nft"])
            .args(arguments);
        feed(&mut command, text)
    };

    let mut rules = Vec::new();
    for name in ["gra-1", "gra-meet-1"] {
        let text = rendered("firewall", name);
        nft(&["-f", "-"], &text);
        let once = nft(&["list", "ruleset"], "");
        nft(&["-f", "-"], &text);
        assert_eq!(nft(&["list", "ruleset"], ""), once, "{name}");
        rules.push(once);
    }

    nft(&["-f", "-"], &rendered("firewall", "gra-1"));
    let mut quoted = include_str!("../../../docs/guides/firewall.md").split('`');
    nft(
        &["-f", "-"],
        &format!(
            "{}\n",
            quoted.find(|it| it.starts_with("add element")).unwrap()
        ),
    );

    let monitors = nft(&["list", "set", "inet", "twinsite_host", "monitors4"], "");
    netns("delete");
    assert!(
        rules[0].contains("tcp dport 7100") && rules[0].contains("tcp dport 7102"),
        "{}",
        rules[0]
    );

    let open_to_monitors: Vec<_> = rules[0]
        .lines()
        .filter(|rule| rule.contains("!= @monitors4"))
        .collect();
    assert!(
        matches!(open_to_monitors[..], [rule] if rule.contains("dport 7102")),
        "{}",
        rules[0]
    );
    assert!(monitors.contains("10.0.0.5"), "{monitors}");
    assert!(
        rules[1].contains("tcp dport 3443 ip saddr != @nodes4 drop"),
        "{}",
        rules[1]
    );
}

#[test]
fn prometheus_finds_the_nodes() {
    if require("promtool").is_none() {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    let example = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy/example/node.toml")
        .display()
        .to_string();

    let output = folder.path().display().to_string();
    let result = run(&[
        "render",
        "prometheus",
        "--config",
        &example,
        "--output",
        &output,
    ]);
    assert_eq!(result.code, 0, "{result:?}");
    let mut promtool = Command::new("promtool");
    feed(promtool.args(["check", "config", result.out.trim()]), "");
}

#[test]
fn node_reads_the_configuration_of_a_meeting_server() {
    if require("node").is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("config.js");
    std::fs::write(&path, rendered("config-js", "gra-meet-1")).unwrap();
    std::fs::write(
        folder.path().join("config.own.js"),
        "module.exports = { title: 'ours', httpOnly: false };",
    )
    .unwrap();
    let print = "process.stdout.write(JSON.stringify(require(process.argv[1])))";
    let mut node = Command::new("node");
    node.args(["-e", print])
        .arg(&path)
        .env("COOKIE_SECRET", "a secret");
    let config: serde_json::Value = serde_json::from_str(&feed(&mut node, "")).unwrap();
    assert_eq!(config["title"], "ours");
    assert_eq!(config["httpOnly"], true, "what must be so is");
    assert_eq!(config["listeningPort"], 3443);
    assert_eq!(config["mediasoup"]["worker"]["rtcMaxPort"], 40_998);
    assert_eq!(
        config["mediasoup"]["router"]["mediaCodecs"]
            .as_array()
            .unwrap()
            .len(),
        5
    );

    // A mock socket, because other tests may use the port.
    let probe = "const lengths = []; let receive;
        require('dgram').createSocket = () => ({
            on: (event, handler) => { if (event === 'message') receive = handler; }, bind() {}, send: (text) => lengths.push(text.length) });
        require(process.argv[1]);
        for (const length of [33, 43, 44, 100]) receive(Buffer.from('twinsite-media 1 0123456789abcdef'.padEnd(length)), { port: 9 });
        process.stdout.write(lengths.join())";
    let mut node = Command::new("node");
    node.args(["-e", probe])
        .arg(&path)
        .env("COOKIE_SECRET", "a secret");
    assert_eq!(
        feed(&mut node, ""),
        "44,44",
        "a response is never longer than its probe"
    );

    // The meeting server catches an exception of its configuration.
    let mut node = Command::new("node");
    node.args(["-e", "try { require(process.argv[1]) } catch {}"])
        .arg(&path)
        .env_remove("COOKIE_SECRET");
    let output = twinsite_tests::run_command(node);
    assert!(
        output.code == 1 && output.err.contains("set COOKIE_SECRET"),
        "{output:?}"
    );
}

/// Writes a `config.js` for the example cluster into a new folder, beside a `config.own.js` with
/// these settings.
fn server_config(has_second_entrance: bool, settings: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let entrance = "[[floating_ip]]\nname = 'second'\njoins = 'public'\naddress = '2001:db8:2::1'\n\
                    provider = 'fixed'\nnode = 'sbg-1'\n";
    let example = include_str!("../../../deploy/example/cluster.toml");
    std::fs::write(
        path("cluster.toml"),
        [example, if has_second_entrance { entrance } else { "" }].concat(),
    )
    .unwrap();

    let output = run(&[
        "render",
        "config-js",
        "gra-meet-1",
        "--cluster",
        path("cluster.toml").to_str().unwrap(),
    ]);
    std::fs::write(path("config.js"), output.assert_success().out).unwrap();
    std::fs::write(
        path("config.own.js"),
        format!("module.exports = {{ cookieSecret: 'a', {settings} }};"),
    )
    .unwrap();
    folder
}

/// The server's folder is neither the working folder nor that of its `config.js`, as with a link to
/// that file.
#[test]
fn a_second_entrance_shortens_the_heartbeat_of_both_versions_of_socket_io() {
    let Some(scripts) = twinsite_tests::installed_scripts("socketio") else {
        return;
    };

    let handshake = "require(process.argv[2]);
        const server = require('http').createServer().listen(0, '127.0.0.1', async () => {
            const url = `http://127.0.0.1:${server.address().port}/socket.io/?transport=polling&EIO=${process.argv[3]}`;
            process.stdout.write(await (await fetch(url)).text());
            process.exit(0);
        });
        require('socket.io')";

    let usual = "(server, { cookie: false })";
    let short = r#""pingInterval":1000,"pingTimeout":9000"#;

    let long = r#""pingInterval":25000,"#;
    for (has_second_entrance, settings, start, expected) in [
        (false, "shortHeartbeat: 'false'", usual, long),
        (false, "shortHeartbeat: true", usual, short),
        (true, "", "({ pingTimeout: 60000 }).listen(server)", short),
        (true, "shortHeartbeat: false", usual, long),
    ] {
        let config = server_config(has_second_entrance, settings);
        for (package, protocol) in [("socket.io-2", "3"), ("socket.io", "4")] {
            let server = tempfile::tempdir().unwrap();
            let modules = server.path().join("node_modules");
            std::fs::create_dir(&modules).unwrap();
            std::os::unix::fs::symlink(
                scripts.join("node_modules").join(package),
                modules.join("socket.io"),
            )
            .unwrap();

            let mut node = Command::new("node");
            std::fs::write(server.path().join("server.js"), [handshake, start].concat()).unwrap();
            node.arg(server.path().join("server.js"))
                .arg(config.path().join("config.js"));

            let opened = feed(node.arg(protocol), "");
            assert!(
                opened.contains(expected),
                "{package}, {has_second_entrance}, `{settings}`: {opened}"
            );
        }
    }
}

#[test]
fn only_a_live_handshake_replaces_a_participants_connection() {
    let Some(scripts) = twinsite_tests::installed_scripts("socketio") else {
        return;
    };

    for has_second_entrance in [false, true] {
        let config = server_config(has_second_entrance, "");
        for version in ["2", "4"] {
            let mut node = Command::new("node");
            node.arg(scripts.join("handshakes.mjs"))
                .arg(config.path().join("config.js"))
                .arg(version);
            feed(&mut node, "");
        }
    }
}

#[test]
fn a_configuration_that_finds_no_socket_io_loads_with_a_warning() {
    let Some(node) = require("node") else { return };
    let config = server_config(true, "");
    let mut node = Command::new(node);
    node.current_dir(config.path())
        .args(["-p", "require('./config.js').listeningPort"]);
    let output = twinsite_tests::run_command(node).assert_success();
    assert!(
        output.out.trim().parse::<u16>().is_ok() && output.err.contains("heartbeat stays long"),
        "{output:?}"
    );
}

#[test]
fn own_settings_that_need_a_missing_module_stop_the_server() {
    let Some(node) = require("node") else { return };
    let config = server_config(false, "tls: require('missing')");
    let mut node = Command::new(node);
    node.arg(config.path().join("config.js"))
        .env("COOKIE_SECRET", "a");
    let output = twinsite_tests::run_command(node);
    assert!(
        output.code == 1 && output.err.contains("config.own.js, which does not load"),
        "{output:?}"
    );
}

/// The examples in the rendered page can be copied as commands.
#[test]
fn a_man_page_shows_its_examples_as_they_are_typed() {
    if require("groff").is_none() {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    run(&["manual", folder.path().to_str().unwrap()]).assert_success();
    let source = std::fs::read_to_string(folder.path().join("twinsite-init.1")).unwrap();
    let page = feed(
        Command::new("groff").args(["-man", "-Tutf8", "-P-cbou", "-rLL=80n"]),
        &source,
    );
    let help = run(&["init", "--help"]).out;
    let (_, examples) = help.split_once("Examples:\n").unwrap();
    let (examples, _) = examples.split_once("\n\n").unwrap();

    // The help is wrapped for a terminal, and the page is not.
    let unwrapped = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        unwrapped(&page).contains(&unwrapped(examples)),
        "{examples}\n{page}"
    );

    let commands = examples
        .lines()
        .filter(|line| line.trim_start().starts_with("twinsite "))
        .count();
    let begin_lines = page
        .lines()
        .filter(|line| line.starts_with("         twinsite init --"))
        .count();
    assert_eq!(begin_lines, commands, "{page}");
}

/// A container has no such device by default, and every switchover would close its connections.
#[test]
fn the_compose_file_gives_the_node_the_device_of_the_relay() {
    let (_, node) = include_str!("../../../deploy/docker/compose.yml")
        .split_once("\n  node:\n")
        .unwrap();
    assert!(node.contains("\n    devices: [/dev/net/tun]\n"), "{node}");
}
