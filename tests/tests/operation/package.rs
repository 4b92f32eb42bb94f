//! The Debian package: built, checked by lintian, and installed in a small Debian container with
//! systemd. It is then run as an operator would, upgraded, and purged without a trace.

use super::participant::Participant;
use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use twinsite_model::{ClusterName, NodeId, Role};
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{DebianContainer, program, require, run_command, run_command_within, skip};

/// A cluster of one node, with the names of the example's `node.toml`.
const CLUSTER: &str = r#"
version = 1
cluster = "meet"

[[site]]
name = "gra"
announced_ip = "192.0.2.10"

[[site]]
name = "sbg"
announced_ip = "198.51.100.10"

[[node]]
id = 1
name = "gra-1"
site = "gra"
peer = "10.1.0.1:7100"
api = "10.1.0.1:7101"
http = ["10.1.0.1:8080"]

[[upstream]]
name = "gra-meet-1"
site = "gra"
address = "10.1.0.1:3443"

[[floating_ip]]
name = "public"
address = "10.1.0.200"
ports = [80]
provider = "netlink"
interface = "eth0"
sites = ["gra"]

[[route]]
name = "all"
path = "/*"

[sessions]
store = "embedded"
"#;

/// The client file with which root runs commands on a host.
const CLIENT: &str = r#"
cluster = "meet"
endpoints = ["10.1.0.1:7101"]

[tls]
ca = "credentials/ca.pem"
cert = "credentials/node.pem"
key = "credentials/node.key"
"#;

/// Starts the demo, waits until it serves, moves its address, and ends it.
const DEMO: &str = "twinsite demo --profile wan > /tmp/demo.log & until grep --silent 'All \
     healthy' /tmp/demo.log; do kill -0 $! || exit 1; sleep 0.1; done; twinsite switchover --to \
     sbg; moved=$?; kill $!; wait; exit $moved";

const SERVICES: [&str; 2] = ["twinsite-guardian", "twinsite-node"];
/// The service for clusters with a managed Redis.
const REDIS_ENDPOINT: &str = "twinsite-redis-endpoint";
/// Limit for `systemd-analyze security`, in tenths.
const EXPOSURE_MAX: &str = "30";
/// Lists all files, except those recreated at each boot.
const FILES: &str = "find / -xdev \\( -path /proc -o -path /run -o -path /tmp -o -path /mnt -o \
     -path /sys -o -path /dev -o -path /var/log/journal \\) -prune -o -print | sort";

/// Packages the program under test, once per test run, and copies the package to a folder.
pub(crate) fn pack(to: &Path) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("package");
    let lock = fs::File::create(folder.with_extension("lock")).unwrap();
    lock.lock().unwrap();

    let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
    let package = folder.join(run + ".deb");
    if !package.exists() {
        fs::remove_dir_all(&folder).ok();
        let mut command = Command::new(twinsite_tests::build_folder().join("xtask"));
        command
            .args(["package", "--program"])
            .arg(program())
            .arg("--to")
            .arg(&folder);

        command
            .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
            .env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
        fs::rename(
            run_command(command)
                .assert_success()
                .out
                .lines()
                .last()
                .unwrap(),
            &package,
        )
        .unwrap();
    }

    let copy = to.join("twinsite_test_all.deb");
    fs::copy(package, &copy).map(|_| copy).unwrap()
}

/// Writes the files that an operator adds to the example.
fn write_configuration(folder: &Path) {
    let cluster = ClusterName::new("meet").unwrap();
    let authority = CertificateAuthority::new(&cluster).unwrap();
    let node = authority
        .node(NodeId(1), &["10.1.0.1".parse().unwrap()])
        .unwrap();
    let admin = authority
        .person(Role::Admin, &"eva".parse().unwrap())
        .unwrap();
    fs::create_dir(folder.join("credentials")).unwrap();

    for (file, text) in [
        ("cluster.toml", CLUSTER),
        ("client.toml", CLIENT),
        ("credentials/ca.pem", authority.pem()),
        ("credentials/node.pem", &node.certificate),
        ("credentials/node.key", &node.key),
        (
            "admin.toml",
            &CLIENT.replace("credentials/node", "credentials/admin"),
        ),
        ("credentials/admin.pem", &admin.certificate),
        ("credentials/admin.key", &admin.key),
        ("credentials/redis.password", "not used here"),
    ] {
        fs::write(folder.join(file), text).unwrap();
    }
}

#[test]
fn the_package_installs_runs_upgrades_and_purges_cleanly() {
    let Some(root) = DebianContainer::root() else {
        skip("there is no Debian to try it in; `cargo xtask accept packages` makes one, as root");
        return;
    };
    let shared = tempfile::tempdir().unwrap();
    let package = pack(shared.path());
    let package = format!("/mnt/{}", package.file_name().unwrap().display());
    write_configuration(shared.path());
    let mut lintian = Command::new("lintian");
    lintian.args(["--allow-root", "--fail-on", "error,warning"]);
    lintian.arg(shared.path().join(package.trim_start_matches("/mnt/")));
    let output = run_command_within(lintian, Duration::from_mins(20));
    assert!(output.code == 0, "{}{}", output.out, output.err);

    let machine = DebianContainer::boot("gra-1", &root, shared.path());
    let before = machine.must(FILES);
    installed_without_a_start(&machine, &package);
    runs_the_demo_without_the_tools(&machine);
    configured_and_started(&machine);
    serves_as_the_local_redis(&machine);
    survives_a_guardian_crash(&machine);
    killed_by_its_guardian_when_it_hangs(&machine);
    survives_an_upgrade(&machine, &package);
    removed_and_purged(&machine, &before);
}

#[test]
fn the_image_runs_the_demo() {
    let buildah = Command::new("buildah").arg("--version").output();
    let (Some(root), Ok(_)) = (DebianContainer::root(), buildah) else {
        return skip(
            "it needs buildah and a Debian root; `cargo xtask accept packages` provides both, \
             as root",
        );
    };

    let context = tempfile::tempdir().unwrap();
    let storage = tempfile::tempdir().unwrap();
    pack(context.path());
    let buildah = |arguments: &[&str]| {
        let mut command = Command::new("buildah");
        command
            .arg("--root")
            .arg(storage.path().join("root"))
            .arg("--runroot")
            .arg(storage.path().join("run"));
        command
            .arg("--storage-driver=vfs")
            .args(arguments)
            .env("BUILDAH_ISOLATION", "chroot")
            .current_dir(context.path());
        let output = run_command(command);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
    };
    buildah(&["from", "--name=base", "scratch"]);

    // A small base saves time, because this storage driver copies it for every layer.
    fs::write(
        context.path().join("ignored"),
        "var/cache\nvar/lib\nusr/share\nusr/lib/python3*\n",
    )
    .unwrap();

    let root = root.to_str().unwrap();
    buildah(&[
        "add",
        "--ignorefile=ignored",
        "--contextdir",
        root,
        "base",
        root,
        "/",
    ]);
    buildah(&["commit", "base", "localhost/base"]);

    let recipe = concat!(
        "--file=",
        env!("CARGO_MANIFEST_DIR"),
        "/../deploy/docker/Dockerfile"
    );
    buildah(&[
        "build",
        "--pull-never",
        "--build-arg=BASE=localhost/base",
        "--tag=twinsite",
        recipe,
        ".",
    ]);
    buildah(&["from", "--pull-never", "--name=demo", "localhost/twinsite"]);
    buildah(&["run", "demo", "sh", "-c", DEMO]);
}

#[test]
fn three_hosts_in_containers_fail_over() {
    let Some(root) = DebianContainer::root() else {
        return skip("it needs a Debian root; `cargo xtask accept packages` makes one, as root");
    };
    let tools = ["podman", "docker-compose", "runc", "redis-server", "jq"];
    if tools.iter().any(|tool| require(tool).is_none()) {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/containers/failover.sh");
    let mut command = Command::new(script);
    command.arg(root).arg(pack(folder.path())).arg(program());

    let output = run_command_within(command, Duration::from_mins(6));
    assert!(output.out.ends_with("passed\n"), "{output:?}");
}

fn runs_the_demo_without_the_tools(machine: &DebianContainer) {
    machine.must(DEMO);
    machine
        .run("twinsite sim --seeds 1")
        .assert_one_line(&["install the package twinsite-tools"]);
}

fn installed_without_a_start(machine: &DebianContainer, package: &str) {
    let output = machine.must(&format!("dpkg --install {package}"));
    assert!(output.contains("nothing runs yet"), "{output}");

    for service in SERVICES.into_iter().chain([REDIS_ENDPOINT]) {
        assert_eq!(
            machine
                .run(&format!("systemctl is-enabled {service}"))
                .out
                .trim(),
            "disabled"
        );

        // Without a configuration the service stays inactive, and does not fail.
        machine.must(&format!("systemctl start {service}"));
        assert_eq!(
            machine
                .run(&format!("systemctl is-active {service}"))
                .out
                .trim(),
            "inactive"
        );

        let verified = machine.run(&format!(
            "systemd-analyze verify --man=no {service}.service"
        ));
        assert!(
            verified.code == 0 && verified.err.is_empty(),
            "{verified:?}"
        );

        let exposure =
            format!("systemd-analyze security --no-pager --threshold={EXPOSURE_MAX} {service}");
        machine.must(&exposure);
    }

    let owners = machine.must("stat --format='%U:%G %a' /etc/twinsite /etc/twinsite/credentials");
    assert_eq!(owners, "root:twinsite 750\nroot:root 700");
}

fn configured_and_started(machine: &DebianContainer) {
    for arguments in [
        &[
            "link", "add", "eth0", "type", "veth", "peer", "name", "switch",
        ][..],
        &["link", "set", "switch", "up"],
        &["link", "set", "eth0", "up"],
        &["address", "add", "10.1.0.1/24", "dev", "eth0"],
    ] {
        machine.network(&[&["ip"], arguments].concat());
    }

    machine.must("cp --recursive /mnt/*.toml /mnt/credentials /etc/twinsite");
    machine.must("cp /usr/share/doc/twinsite/examples/node.toml /etc/twinsite");
    machine.must("chmod 700 /etc/twinsite/credentials && chmod 600 /etc/twinsite/credentials/*");

    // `check` runs as root, and the service does not.
    let closed =
        machine.run("chmod 700 /etc/twinsite && twinsite check --config /etc/twinsite/node.toml");
    assert!(
        closed.code == 1 && closed.out.contains("chmod g+rx /etc/twinsite"),
        "{closed:?}"
    );

    machine.must("chmod 750 /etc/twinsite && twinsite check --config /etc/twinsite/node.toml");
    machine.must("systemctl enable --now twinsite-guardian twinsite-node");

    // A meeting instance runs as another user, and must be able to read its announcement.
    machine.must(
        "systemd-run --unit=meet --property=DynamicUser=yes twinsite meeting-instance --listen \
         10.1.0.1:3443 --name gra-meet-1 --announced-file /run/twinsite/announced/gra-meet-1",
    );
    holds_the_address(machine);
    let announced = machine.must("cat /run/twinsite/announced/gra-meet-1");
    assert_eq!(announced, "192.0.2.10");
}

/// Every user can reach the Redis endpoint, by socket and by port. The socket's folder persists for
/// containers that mount it.
fn serves_as_the_local_redis(machine: &DebianContainer) {
    machine.must("cp --archive /etc/twinsite /var/tmp/before");
    for (file, lines) in [
        ("cluster.toml", "url = \"redis://10.1.0.9:6379\""),
        (
            "node.toml",
            "listen = \"127.0.0.1:6379\"\\nsocket = \"/run/twinsite-redis/redis.sock\"",
        ),
    ] {
        machine.must(&format!(
            "printf '\\n[redis]\\n{lines}\\n' >> /etc/twinsite/{file}"
        ));
    }

    machine.run(&format!("systemctl restart {REDIS_ENDPOINT}"));
    machine.wait(&format!(
        "journalctl --unit {REDIS_ENDPOINT} | grep 'section with `twinsite apply`'"
    ));
    machine.must("twinsite apply /etc/twinsite/cluster.toml --client /etc/twinsite/admin.toml");
    machine.wait(&format!("systemctl restart {REDIS_ENDPOINT}"));

    let ping = "import socket; s = socket.socket(socket.AF_UNIX); \
         s.connect(\"/run/twinsite-redis/redis.sock\"); s.send(b\"PING\\r\\n\"); \
         print(s.recv(9))";
    for _ in 0..2 {
        machine.must(&format!("systemctl restart {REDIS_ENDPOINT}"));
        let output = machine.must(&format!(
            "setpriv --reuid=nobody --clear-groups python3 -c '{ping}'"
        ));
        assert!(output.contains("+PONG"), "{output}");
    }

    machine.must(&format!(
        "systemctl stop {REDIS_ENDPOINT} && test -d /run/twinsite-redis"
    ));
    machine.must("twinsite spec rollback --client /etc/twinsite/admin.toml");
    machine.must(
        "cp --archive /var/tmp/before/*.toml /etc/twinsite && rm --recursive /var/tmp/before",
    );
}

/// The node is not root: capabilities grant the port, the address and its rules.
fn holds_the_address(machine: &DebianContainer) {
    let status = "twinsite status --json | tr --delete ' \\n' | grep --quiet";
    machine.wait(&format!("{status} '\"quorum\":true'"));
    machine.wait(&format!("{status} '\"held_by\":\\[{{\"node\":\"gra-1\"'"));
    let node = process(machine, "twinsite-node");
    assert_eq!(
        machine.must(&format!("stat --format=%U /proc/{node}")),
        "twinsite"
    );
}

fn process(machine: &DebianContainer, service: &str) -> String {
    machine.must(&format!(
        "systemctl show --property=MainPID --value {service}"
    ))
}

fn survives_a_guardian_crash(machine: &DebianContainer) {
    let node = process(machine, "twinsite-node");
    let guardian = process(machine, "twinsite-guardian");
    machine.must(&format!("kill -KILL {guardian}"));
    machine.wait(&format!(
        "systemctl is-active twinsite-guardian && \
         test $(systemctl show --property=MainPID --value twinsite-guardian) != {guardian}"
    ));
    assert_eq!(process(machine, "twinsite-node"), node);
    holds_the_address(machine);
}

fn killed_by_its_guardian_when_it_hangs(machine: &DebianContainer) {
    let node = process(machine, "twinsite-node");
    machine.must(&format!("kill -STOP {node}"));
    machine.wait(&format!(
        "test ! -e /proc/{node} && systemctl is-active twinsite-node"
    ));
    holds_the_address(machine);
}

fn survives_an_upgrade(machine: &DebianContainer, package: &str) {
    let processes = SERVICES.map(|service| process(machine, service));
    let output = machine.must(&format!("dpkg --install {package}"));
    assert!(
        output.contains("keeps running the former version"),
        "{output}"
    );
    assert_eq!(SERVICES.map(|service| process(machine, service)), processes);
    keeps_a_connection_through_a_reload(machine);
}

/// The client has its own namespace, because the connection of a local client is not kept.
fn keeps_a_connection_through_a_reload(machine: &DebianContainer) {
    let clients = format!("tw-p{}", std::process::id());
    let node = process(machine, "twinsite-node");
    let link = format!(
        "ip netns add {clients}; ip link add eth9 up type veth peer name eth0 netns {clients}; ip route add 192.0.2.9 dev eth9
         ip -n {clients} address add 192.0.2.9 dev eth0; ip -n {clients} link set eth0 up; ip -n {clients} route add default dev eth0"
    );
    machine.network(&["sh", "-ec", &link]);

    let participant = Participant::join(&clients, "10.1.0.200");
    machine.must("systemctl restart twinsite-guardian && systemctl reload twinsite-node");
    let successor = process(machine, "twinsite-node");
    assert_ne!(successor, node);

    std::thread::sleep(Duration::from_secs(25)); // longer than the watchdog's timeout
    assert_eq!(process(machine, "twinsite-node"), successor);
    participant.assert_connected();

    // systemd notices the end of a main process that it did not start.
    machine.must(&format!("kill -KILL {successor}"));
    machine.wait(&format!(
        "test ! -e /proc/{node} && systemctl is-active twinsite-node"
    ));
    holds_the_address(machine);
    machine.network(&["ip", "netns", "delete", &clients]);
}

fn removed_and_purged(machine: &DebianContainer, before: &str) {
    machine.must("systemctl stop meet; dpkg --remove twinsite");
    for service in SERVICES {
        assert_ne!(
            machine
                .run(&format!("systemctl is-active {service}"))
                .out
                .trim(),
            "active"
        );
    }

    assert_eq!(
        machine.must("nft list tables"),
        "",
        "rules that keep the address off this host"
    );

    machine.must("test -e /etc/twinsite/node.toml && test -e /var/lib/twinsite/lives");
    machine.must("dpkg --purge twinsite");
    let after = machine.must(FILES);

    // System users remain, because their files may be anywhere. So does dpkg's log.
    let kept = [
        "/etc/group-",
        "/etc/gshadow-",
        "/etc/passwd-",
        "/etc/shadow-",
        "/var/log/dpkg.log",
    ];
    let known: HashSet<_> = before.lines().chain(kept).collect();
    let left: Vec<_> = after.lines().filter(|file| !known.contains(file)).collect();
    assert!(left.is_empty(), "{left:?}");
}
