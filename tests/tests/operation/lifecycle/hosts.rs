//! The hosts as a stranger and a client find them, after each change that an operator makes.

use super::SOON;
use super::deploy::{DEPLOY, GRA, SBG, WITNESS, assert_refused, bare_hosts};
use super::field::{FLOATING, Field};
use crate::founding::tutorial::TUTORIAL_HOSTS;
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use twinsite_tests::{in_namespace, retry};

const SERVING: [&str; 2] = [GRA, SBG];
const NEW_FLOATING: &str = "203.0.113.20";
const SSH: u16 = 22;
const API: u16 = 7_101;
/// The last port that the stranger tries.
const PORT_MAX: u16 = 9_999;

/// A unit for a web server at the host's own address. The instance's name is the port.
const WEB_UNIT: &str = "[Unit]
StartLimitIntervalSec=0
[Service]
ExecStart=python3 -m http.server %i --bind ADDRESS --directory /srv
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target";

/// Publishes a server in a namespace at port 3002, as Docker does.
const PUBLISH_PORT: &str = "set -e
ip netns add box
ip link add docker0 up type veth peer name eth0 netns box
ip address add 172.17.0.1/16 dev docker0
ip -n box link set eth0 up
ip -n box address add 172.17.0.2/16 dev eth0
ip -n box route add default via 172.17.0.1
echo 1 > /proc/sys/net/ipv4/ip_forward
systemd-run --unit box ip netns exec box python3 -m http.server 8000 --directory /srv
for hook in prerouting output; do
  nft \"add table ip nat; add chain ip nat $hook { type nat hook $hook priority -100; }
        add rule ip nat $hook fib daddr type local tcp dport 3002 dnat to 172.17.0.2:8000\"
done";

/// Returns the ports of a host that accept a connection from the operator's machine, which is no
/// node.
fn open_ports(field: &Field, host: &'static str) -> BTreeSet<u16> {
    in_namespace(&field.switch, move || {
        let accepts = |port: &u16| {
            let address = SocketAddr::new(host.parse().unwrap(), *port);
            TcpStream::connect_timeout(&address, Duration::from_millis(300)).is_ok()
        };
        (1..=PORT_MAX).filter(accepts).collect()
    })
}

#[track_caller]
fn expect_open_ports(field: &Field, host: &'static str, ports: &[u16]) {
    retry("the open ports", Duration::from_secs(20), || {
        let open = open_ports(field, host);
        let is_right = open == ports.iter().copied().collect();
        is_right.then_some(()).ok_or(format!("{host}: {open:?}"))
    });
}

/// Waits for `GOOD`, and asks for the service. Beyond SSH and the API, only the proxy's own port
/// may be open.
#[track_caller]
fn expect_as_promised(field: &Field, service: &str, own_port: u16) {
    wait_for_status(field, "GOOD: ");
    field.type_in(&format!(
        "curl --silent --include --fail-with-body --noproxy '*' --max-time 5 http://{service}/"
    ));

    for host in SERVING {
        expect_open_ports(field, host, &[SSH, API, own_port]);
    }
    expect_open_ports(field, WITNESS, &[SSH, API]);
}

#[track_caller]
fn wait_for_status(field: &Field, text: &str) {
    retry(text, SOON, || {
        let status = field.try_out("twinsite status").out;
        status.contains(text).then_some(()).ok_or(status)
    });
}

fn control_web_servers(field: &Field, verb: &str, port: u16) {
    for host in SERVING {
        let command = format!("systemctl {verb} --now web@{port}");
        field.host(host).must(&command);
    }
}

/// Edits the specification with a script of `sed`, and applies it. Returns all output.
#[track_caller]
fn apply(field: &Field, edit: &str, options: &str) -> String {
    field.type_in(&format!(
        "sed -i '{edit}' meet/cluster.toml; twinsite apply meet/cluster.toml {options} 2>&1"
    ))
}

/// Describes a web service whose servers have this port of the nodes' hosts.
fn describe_service_on_hosts(field: &Field, port: u16) {
    for host in SERVING {
        let unit = WEB_UNIT.replace("ADDRESS", host);
        let install = format!("echo '{unit}' > /etc/systemd/system/web@.service");
        field.host(host).must(&install);
    }
    control_web_servers(field, "enable", port);

    field.type_in(&format!(
        "twinsite init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} --service web \
         --instance gra={GRA}:{port} --instance sbg={SBG}:{port} --floating-ip {FLOATING} \
         --interface eth0 --managed-redis --webhook-file webhook-url"
    ));
}

#[test]
fn strangers_and_clients_find_what_the_manual_promises() {
    let Some(mut field) = bare_hosts() else {
        return;
    };
    // The servers have the port of the floating IP, as a former nginx has.
    describe_service_on_hosts(&field, 80);
    field.type_in(DEPLOY);
    expect_as_promised(&field, FLOATING, 8_080);

    println!("a changed floating IP");
    apply(&field, &format!("s/{FLOATING}/{NEW_FLOATING}/"), "");
    expect_as_promised(&field, NEW_FLOATING, 8_080);

    println!("new ports");
    let ports = "s/:8080/:8081/; s/^ports = .80./ports = [80, 81]/";
    apply(&field, ports, "");
    expect_as_promised(&field, &format!("{NEW_FLOATING}:81"), 8_081);
    moves_the_ports_of_peers_and_api(&field);

    println!("a moved upstream");
    control_web_servers(&field, "enable", 3_000);
    apply(&field, r#"s/:80"/:3000"/"#, "");
    control_web_servers(&field, "disable", 80);
    expect_as_promised(&field, NEW_FLOATING, 8_081);
    undoes_a_trial(&field);

    println!("a reboot of all hosts");
    field.host(GRA).must("redis-cli set key value");
    field.reboot_with_late_addresses();
    expect_as_promised(&field, NEW_FLOATING, 8_081);
    assert_eq!(field.host(SBG).must("redis-cli get key"), "value");

    println!("an upstream behind address translation");
    for host in SERVING {
        field.host(host).must(PUBLISH_PORT);
        expect_open_ports(&field, host, &[SSH, 3_002, API, 8_081]);
    }
    apply(&field, "s/:3000/:3002/", "");
    control_web_servers(&field, "disable", 3_000);
    expect_as_promised(&field, NEW_FLOATING, 8_081);
    assert_eq!(
        field.type_in(DEPLOY).matches("load the firewall").count(),
        0
    );

    restores_lost_rules_only_while_the_firewall_is_on(&field);
    tells_of_rules_that_do_not_follow(&field);
    let replaced = field.type_in("twinsite members replace sbg-1 --address 10.2.0.11 --yes 2>&1");
    assert!(replaced.contains("is still at 10.2.0.1:3002"), "{replaced}");
    leaves_nothing_after_a_purge(&field);
}

fn moves_the_ports_of_peers_and_api(field: &Field) {
    apply(field, &format!("s/{SBG}:7100/{SBG}:7110/"), "");
    apply(field, &format!("s/{SBG}:7101/{SBG}:7111/"), "");
    expect_open_ports(field, SBG, &[SSH, 7_111, 8_081]);
    field.host(GRA).wait(&format!(
        "ss --no-header --tcp state established dst {SBG}:7110 | grep ."
    ));
    wait_for_status(field, "GOOD: ");

    apply(field, "s/:7111/:7101/", "");
    expect_as_promised(field, NEW_FLOATING, 8_081);
}

fn undoes_a_trial(field: &Field) {
    println!("an undone trial");
    control_web_servers(field, "enable", 3_001);
    let options = "--trial 25s --confirm --no-wait";
    apply(field, "s/:3000/:3001/; s/:8081/:8082/", options);
    wait_for_status(field, "WARNING: A change is on trial");
    expect_open_ports(field, GRA, &[SSH, 3_000, API, 8_082]);

    wait_for_status(field, "GOOD: ");
    control_web_servers(field, "disable", 3_001);
    expect_as_promised(field, NEW_FLOATING, 8_081);
    field.type_in("sed -i 's/:3001/:3000/; s/:8082/:8081/' meet/cluster.toml");
}

fn restores_lost_rules_only_while_the_firewall_is_on(field: &Field) {
    println!("lost rules");
    let [gra, sbg] = SERVING.map(|host| field.host(host));
    sbg.must("systemctl stop twinsite-firewall");

    // Two restorations take longer than one check at the other host.
    for _ in 0..2 {
        let milliseconds = gra.must(
            "began=$(date +%s%3N); nft flush ruleset
             timeout 60 sh -c 'until nft list tables | grep -q twinsite_host; do :; done'
             echo $(($(date +%s%3N) - began))",
        );
        println!("the rules returned after {milliseconds} ms");
        expect_open_ports(field, GRA, &[SSH, API, 8_081]);
    }
    assert!(!sbg.must("nft list tables").contains("twinsite_host"));
    wait_for_status(field, "its firewall is enabled but off");
    wait_for_status(field, "the internal ports of sbg-1");
    sbg.must("systemctl start twinsite-firewall");
}

fn tells_of_rules_that_do_not_follow(field: &Field) {
    println!("rules that cannot follow");
    let [gra, sbg] = SERVING.map(|host| field.host(host));
    gra.must("echo nonsense > /etc/twinsite/firewall.nft");
    sbg.must("twinsite render firewall | nft -f -");

    // A mistake puts an upstream at the port of SSH.
    for (site, address) in [("gra", format!("{GRA}:22")), ("sbg", format!("{SBG}:3005"))] {
        let table = format!("[[upstream]]\nname = '{site}-new'\nsite = '{site}'");
        field.type_in(&format!(
            "echo \"{table}\naddress = '{address}'\" >> meet/cluster.toml"
        ));
    }
    let printed = apply(field, "", "");
    assert!(printed.contains("sbg-1 has firewall rules that were loaded by hand"));
    assert!(printed.contains("gra-1 cannot replace its firewall rules: nft: syntax error"));
    wait_for_status(field, "were loaded by hand, and are outdated");
    wait_for_status(field, "cannot be replaced (nft: syntax error");
    expect_open_ports(field, GRA, &[SSH, API, 8_081]);

    gra.must("rm /etc/twinsite/firewall.nft");
    sbg.must("systemctl reload twinsite-firewall");
    retry("current rules", SOON, || {
        let status = field.try_out("twinsite status").out;
        (!status.contains("firewall rules"))
            .then_some(())
            .ok_or(status)
    });
    wait_for_status(field, &format!("the upstreams at {GRA}:22"));
    expect_open_ports(field, GRA, &[SSH, API, 8_081]);
}

fn leaves_nothing_after_a_purge(field: &Field) {
    println!("a purge");
    let password = field.type_in("cat meet/hosts/gra-1/credentials/redis.password");
    let files = "find /etc /var /run /usr -xdev -iname '*twinsite*' ! -path '/run/systemd/*'";
    let traces = [
        files.to_owned(),
        format!("grep -rlF {} /etc /var 2>/dev/null", password.trim()),
        "systemctl list-units --plain --no-legend --state=active '*twinsite*' 'redis*.service'"
            .to_owned(),
        "systemctl is-enabled redis-server 2>/dev/null | grep -v 'disabled\\|not-found'".to_owned(),
        "nft list tables | grep twinsite".to_owned(),
        format!("ip address | grep {NEW_FLOATING}"),
        "ip rule | grep -v 'lookup local\\|lookup main\\|lookup default'".to_owned(),
    ];

    for host in TUTORIAL_HOSTS {
        let machine = field.host(host);
        machine.must("systemctl stop box; apt-get purge --yes twinsite");
        for trace in &traces {
            assert_eq!(machine.run(trace).out, "", "{host}: {trace}");
        }
        expect_open_ports(field, host, &[SSH]);
    }
}

#[test]
fn the_firewall_holds_on_hosts_with_names_and_second_addresses() {
    let Some(field) = bare_hosts() else {
        return;
    };
    describe_service_on_hosts(&field, 3_000);

    // Each kernel prefers a second address, which the specification lacks.
    let second_of = |host: &str| format!("{host}99");
    for host in TUTORIAL_HOSTS {
        let (machine, second) = (field.host(host), second_of(host));
        machine.must(&format!("ip address add {second} dev eth0"));
        machine.must(&format!("echo {GRA} web-1 >> /etc/hosts"));
        for other in TUTORIAL_HOSTS.iter().filter(|other| **other != host) {
            machine.must(&format!("ip route add {other} dev eth0 src {second}"));
        }
    }
    field.type_in(&format!(
        "sed -i 's/{GRA}:3000/web-1:3000/' meet/cluster.toml"
    ));
    field.type_in(DEPLOY);
    expect_as_promised(&field, FLOATING, 8_080);

    println!("a stop of another unit");
    let gra = field.host(GRA);
    gra.must("systemctl start nftables && systemctl stop nftables && systemctl start nftables");
    expect_as_promised(&field, FLOATING, 8_080);

    println!("a leader that gets a new address while the witness is down");
    let witness = field.host(WITNESS);
    field.type_in("twinsite members lead sbg-1");
    witness.must("systemctl stop twinsite-node");
    apply(
        &field,
        &format!("s/{SBG}:7100/{}:7100/", second_of(SBG)),
        "--force",
    );
    retry("the leader", SOON, || {
        let led = field.try_out("twinsite members lead sbg-1");
        (led.code == 0).then_some(()).ok_or(led.err)
    });
    witness.must("systemctl start twinsite-node");
    witness.wait(&format!(
        "nft list tables && nft list ruleset | grep -F {}",
        second_of(SBG)
    ));
    wait_for_status(&field, "GOOD: ");
}

#[test]
fn a_host_on_which_the_node_could_not_work_is_refused_beforehand() {
    let Some(field) = bare_hosts() else { return };
    describe_service_on_hosts(&field, 3_000);
    let sbg = field.host(SBG);
    sbg.must(
        "apt-get update && apt-get install --yes --no-install-recommends ufw firewalld
         systemctl disable --now firewalld",
    );

    for (cause, message, repair) in [
        (
            "ufw allow 22 && ufw allow 7100:7101/tcp && ufw --force enable",
            "ufw blocks TCP 80, 3000, 6380; run `ufw allow 80,3000,6380/tcp`",
            "ufw disable",
        ),
        (
            "systemctl start firewalld && firewall-cmd --add-service http \
             && firewall-cmd --add-port 7100/tcp",
            "firewalld blocks TCP 3000, 6380, 7101;",
            "systemctl stop firewalld",
        ),
        (
            "systemctl start web@8080 && until ss -ltn | grep :8080; do sleep 0.1; done",
            "another program listens at 10.2.0.1:8080",
            "systemctl stop web@8080",
        ),
        (
            "systemctl start web@6380 && until ss -ltn | grep :6380; do sleep 0.1; done",
            "the server at 10.2.0.1:6380 is no Redis",
            "systemctl stop web@6380",
        ),
    ] {
        sbg.must(cause);
        assert_refused(&field, DEPLOY, &["sbg-1", message]);
        sbg.must(repair);
    }

    let settings = "meet/hosts/sbg-1/node.toml";
    field.type_in(&format!(
        "cp {settings} kept; printf '[interfaces]\\npublic = \"ens9\"\\n' >> {settings}"
    ));
    assert_refused(&field, DEPLOY, &["sbg-1", "no interface ens9, but eth0"]);
    field.type_in(&format!("mv kept {settings}"));

    let newer = field.try_out(
        "dpkg-deb --raw-extract twinsite_VERSION_amd64.deb new
         sed -i 's/libc6 ([^)]*)/libc6 (>= 9)/' new/DEBIAN/control
         dpkg-deb -Znone --build new new.deb
         twinsite deploy --user root --package new.deb --plan",
    );
    let refusals = newer.err.matches("needs libc6 (>= 9)").count();
    assert_eq!((newer.code, refusals), (1, 3), "{newer:?}");

    // A cloud image refuses root with a message of its own.
    sbg.must(r#"sed -i 's/^/command="echo Please login as debian" /' ~root/.ssh/authorized_keys"#);
    let as_root = DEPLOY.replace("admin", "root");
    assert_refused(&field, &as_root, &["sbg-1", "Please login as debian"]);

    // Neither a firewall that admits the ports nor an empty file system is an obstacle.
    sbg.must("ufw allow 80,3000,6380/tcp && ufw --force enable");
    sbg.must("mkdir -p /var/lib/twinsite/lost+found");
    field.type_in(&format!("{DEPLOY} --plan"));
}
