//! `twinsite deploy` on bare Debian hosts, with systemd and a real SSH server.

use super::field::{DESK, FLOATING, Field};
use super::{SOON, block, line};
use crate::founding::tutorial::TUTORIAL_HOSTS;
use crate::operation::participant::Participant;
use std::time::{Duration, Instant};
use twinsite_tests::{retry, time_limit};

pub(super) const GRA: &str = TUTORIAL_HOSTS[0];
pub(super) const SBG: &str = TUTORIAL_HOSTS[1];
pub(super) const WITNESS: &str = TUTORIAL_HOSTS[2];
const TOKEN: &str = "the-webhooks-token";
/// Deploys through `sudo`, which logs each command line.
pub(super) const DEPLOY: &str = "twinsite deploy --user admin --package twinsite_VERSION_amd64.deb";

/// Stands in for `ssh`, and kills its caller after the script that has the line in `last`.
const INTERRUPTING_SSH: &str = r#"#!/bin/sh
PATH=${PATH#*:}
case "$*" in *"sh -s") ;; *) exec ssh "$@" ;; esac
script=$(cat)
printf '%s\n' "$script" | ssh "$@" || exit
printf '%s\n' "$script" | grep -qx "$(cat last)" || exit 0
kill -9 $PPID
"#;

pub(super) fn bare_hosts() -> Option<Field> {
    let mut field = Field::if_possible()?;
    for address in TUTORIAL_HOSTS {
        field.boot_bare(address);
    }
    field.type_in(&format!("echo http://{DESK}:9000/{TOKEN} > webhook-url"));
    Some(field)
}

pub(super) fn start_instance(field: &mut Field, port: &str) {
    let options = format!("--listen {DESK}:{port} --name web-{port} --announced-file none");
    field.start(port, &format!("twinsite meeting-instance {options}"));
}

/// Describes a web service without HTTPS, whose instances run on the operator's machine.
pub(super) fn describe_web_service(field: &mut Field, options: &str) {
    describe_web_service_with(field, "twinsite", options);
}

pub(super) fn describe_web_service_with(field: &mut Field, program: &str, options: &str) {
    start_instance(field, "3001");
    start_instance(field, "3002");
    field.type_in(&format!(
        "{program} init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} --service web \
         --instance gra={DESK}:3001 --instance sbg={DESK}:3002 --floating-ip {FLOATING} \
         --interface eth0 --webhook-file webhook-url {options}"
    ));
}

/// Returns the processes, files and packages of all hosts.
fn fingerprints(field: &Field) -> [String; 3] {
    let list = "systemctl show --property=MainPID 'twinsite-*' 'redis-*' | sort
                find /etc/twinsite /etc/redis /var/lib/twinsite-deploy /var/lib/dpkg/status \
                  -type f ! -name '*.members' -printf '%p %C@\\n' | sort";
    TUTORIAL_HOSTS.map(|address| field.host(address).must(list))
}

#[track_caller]
pub(super) fn assert_refused(field: &Field, command: &str, parts: &[&str]) {
    let before = fingerprints(field);
    let output = field.try_out(command);

    assert_eq!(
        (output.code, output.err.lines().count()),
        (1, 1),
        "{output:?}"
    );
    assert!(
        parts.iter().all(|part| output.err.contains(part)),
        "{output:?}"
    );
    assert_eq!(fingerprints(field), before);
}

/// Kills `deploy` after the script that has this line.
fn interrupt_after(field: &Field, last: &str) {
    std::fs::write(field.desk.path().join("script"), INTERRUPTING_SSH).unwrap();
    std::fs::write(field.desk.path().join("last"), last).unwrap();
    let output = field.try_out(&format!(
        "install -D script bin/ssh; PATH=$PWD/bin:$PATH {DEPLOY} || echo \"exit $?\""
    ));
    assert!(output.out.ends_with("exit 137\n"), "{last}: {output:?}");
}

#[test]
fn the_guides_two_commands_lead_to_production() {
    let Some(field) = bare_hosts() else { return };
    for (address, name) in [(GRA, "gra-meet-1"), (SBG, "sbg-meet-1")] {
        // The sample instance is a part of the program, so it starts once that is installed.
        field.host(address).must(&format!(
            "systemd-run sh -c 'until twinsite meeting-instance --listen {address}:3443 --name \
             {name} --announced-file /run/twinsite/announced/{name}; do sleep 1; done'"
        ));
    }

    let init = block("--interface eth0 --https").trim();
    let init = init.replace(",10.1.0.2", "").replace(",10.2.0.2", "");
    field.type_in(&format!("{init} --acme-directory https://{DESK}:14000/dir"));

    let deploy = line("twinsite deploy --user root");
    let bare = fingerprints(&field);
    assert!(
        field
            .type_in(&format!("{deploy} --plan"))
            .contains("install redis-server")
    );
    assert_eq!(fingerprints(&field), bare);

    let began = Instant::now();
    let printed = field.type_in(deploy);
    println!("{printed}deployed in {:?}", began.elapsed());
    assert!(printed.contains("trial restore succeeded") && printed.contains("GOOD: "));
    assert!(began.elapsed() < time_limit(Duration::from_mins(2)));

    field.type_in(&format!(
        "curl -sSf --noproxy '*' --cacert pebble.pem https://{DESK}:15000/roots/0 > root.pem
         curl -sSf --noproxy '*' --cacert root.pem --resolve meet.example.org:443:{FLOATING} \
           https://meet.example.org/
         twinsite notify test --all"
    ));
    assert!(field.messages.lock().len() >= 3);
    assert_eq!(field.host(GRA).must("redis-cli set key value"), "OK");
    assert_eq!(field.host(SBG).must("redis-cli get key"), "value");
    for port in [6_380, 7_100] {
        let connect = format!("curl --noproxy '*' --connect-timeout 1 {GRA}:{port}");
        assert_eq!(field.try_out(&connect).code, 28, "port {port} is open");
    }
    field.type_in("! grep -r ^bootstrap meet/hosts");
    field
        .host(GRA)
        .must("! grep ^bootstrap /etc/twinsite/node.toml");
    assert_ne!(field.host(GRA).must("ls /etc/twinsite/joined"), "");

    let deployed = fingerprints(&field);
    assert_eq!(field.type_in(deploy).matches("up to date").count(), 3);
    assert_eq!(fingerprints(&field), deployed);
}

#[test]
fn a_caddyfile_is_deployed_before_its_instances_run() {
    let Some(field) = bare_hosts() else { return };
    let caddyfile = include_str!("../../../../deploy/example/meeting.Caddyfile");
    std::fs::write(field.desk.path().join("Caddyfile"), caddyfile).unwrap();
    field.type_in(&format!(
        "twinsite init --caddyfile Caddyfile --site gra={GRA} --site sbg={SBG} --witness \
         wit={WITNESS} --instance gra={GRA}:3443 --announce gra=192.0.2.10 --instance \
         sbg={SBG}:3443 --announce sbg=198.51.100.10 --floating-ip {FLOATING} --interface eth0 \
         --webhook-file webhook-url --acme-directory https://{DESK}:14000/dir"
    ));

    let printed = field.type_in(DEPLOY);
    let secret = field.type_in("cat meet/cookie.secret");
    for (address, name) in [(GRA, "gra-meet-1"), (SBG, "sbg-meet-1")] {
        let start = format!("systemctl enable --now meeting-{name}");
        assert!(printed.contains(&start), "{printed}");

        // A script stands in for Node.js. It sees the files as the unit's user does.
        let host = field.host(address);
        host.must(&format!(
            "set -e; mkdir -p /opt/meeting/server/dist/config
             printf '#!/bin/sh\\ngrep SHARED_COOKIE dist/config/config.js; sleep 1d' > /usr/bin/node
             chmod 755 /usr/bin/node; {start}"
        ));
        host.wait(&format!(
            "journalctl --unit meeting-{name} | grep -qF -- '{}'",
            secret.trim()
        ));
        host.must(&format!(
            "! setpriv --reuid=nobody --regid=nogroup --clear-groups cat /etc/meeting/{name}/config.js"
        ));
    }

    // An alarm is raised after two leases.
    std::thread::sleep(Duration::from_secs(10));
    let messages = field.messages.lock().clone();
    assert!(
        messages.iter().all(|it| it["urgency"] == "note"),
        "{messages:#?}"
    );

    for (address, name) in [(GRA, "gra-meet-1"), (SBG, "sbg-meet-1")] {
        field.host(address).must(&format!(
            "systemd-run twinsite meeting-instance --listen {address}:3443 --name {name} \
             --announced-file /run/twinsite/announced/{name}"
        ));
    }
    retry("the status GOOD", SOON, || {
        let status = field.try_out("twinsite status").out;
        status.starts_with("GOOD").then_some(()).ok_or(status)
    });

    // A running node finds a renamed instance in the specification.
    field.type_in(
        "sed -i s/sbg-meet-1/renamed/g meet/cluster.toml; twinsite apply meet/cluster.toml --yes",
    );
    let standby = field.host(SBG);
    standby.wait("grep -qx 198.51.100.10 /run/twinsite/announced/renamed");
}

#[test]
fn interrupted_runs_found_and_upgrade_without_closing_a_websocket() {
    let Some(mut field) = bare_hosts() else {
        return;
    };
    describe_web_service(&mut field, "--managed-redis");
    for last in [
        "prevent_default_redis",
        "install_dependencies .*",
        "install_package .*",
        "put_file .*",
        "load_firewall .*",
        "enable_unit .*",
    ] {
        interrupt_after(&field, last);
    }
    field.type_in(DEPLOY);

    let participant = Participant::join(&field.switch, FLOATING);
    field.type_in(
        "dpkg-deb --raw-extract twinsite_VERSION_amd64.deb new && rm twinsite_VERSION_amd64.deb
         sed -i '/^Version/ s/$/+1/' new/DEBIAN/control
         dpkg-deb -Znone --build new twinsite_VERSION_amd64.deb",
    );
    interrupt_after(&field, "install_package .*");
    interrupt_after(&field, "control 'reload-or-restart' .*");
    field.type_in(DEPLOY);

    participant.assert_connected();
    let program = "readlink /proc/$(systemctl show --value --property=MainPID twinsite-node)/exe";
    let password = field.type_in("cat meet/hosts/gra-1/credentials/redis.password");
    for host in TUTORIAL_HOSTS.map(|address| field.host(address)) {
        assert!(host.must("dpkg-query --show twinsite").ends_with("+1"));
        assert_eq!(host.must(program), "/usr/bin/twinsite");

        let log = host.must("journalctl --no-pager");
        assert!(log.contains("COMMAND="), "sudo does not log");
        assert!(!log.contains(password.trim()) && !log.contains(TOKEN));
    }
}

#[test]
fn each_obstacle_gets_one_message_and_changes_no_host() {
    let Some(mut field) = bare_hosts() else {
        return;
    };
    describe_web_service(&mut field, "--managed-redis");

    let witness = field.host(WITNESS);
    for (cause, repair, message) in [
        (
            "systemctl stop ssh",
            "systemctl start ssh",
            "Connection refused",
        ),
        (
            "mv /etc/sudoers.d/admin /",
            "mv /admin /etc/sudoers.d",
            "NOPASSWD",
        ),
        (
            "mkdir -p /var/lib/twinsite/log",
            "rm -r /var/lib/twinsite",
            "another cluster",
        ),
    ] {
        witness.must(cause);
        assert_refused(&field, DEPLOY, &["wit-1", message]);
        witness.must(repair);
    }
    field.type_in(&format!("sed -i.all '/^{WITNESS} /d' known_hosts"));
    assert_refused(&field, DEPLOY, &["wit-1", "Host key verification failed"]);
    field.type_in("mv known_hosts.all known_hosts");

    // Only SSH leads to the hosts, as behind a jump host.
    let odd_name = r#""-it's a \"\$(file)\"""#;
    field.type_in(&format!(
        "nft 'add table inet only_ssh
              add chain inet only_ssh out {{ type filter hook output priority 0; }}
              add rule inet only_ssh out ip daddr 10.0.0.0/8 tcp dport 7101 drop'
         echo first > meet/hosts/wit-1/{odd_name}
         mv -- meet {odd_name}
         {DEPLOY} --folder={odd_name}
         mv -- {odd_name} meet
         nft delete table inet only_ssh"
    ));
    assert_eq!(
        witness.must(&format!("cat /etc/twinsite/{odd_name}")),
        "first"
    );

    witness.must(&format!("echo renewed > /etc/twinsite/{odd_name}"));
    field.type_in(&format!("echo second > meet/hosts/wit-1/{odd_name}"));
    assert_refused(&field, DEPLOY, &["wit-1", "--overwrite"]);
    field.type_in(&format!("echo first > meet/hosts/wit-1/{odd_name}"));

    let other = field.try_out(&format!(
        "twinsite init --cluster other --site a={GRA} --site b={SBG} --witness c={WITNESS}
         {DEPLOY} --folder other"
    ));
    let refusals = other.err.matches("belongs to another cluster").count();
    assert_eq!((other.code, refusals), (1, 3), "{other:?}");

    field.lose(SBG);
    let with_lost_host = field.try_out(DEPLOY);
    assert!(with_lost_host.err.contains("--host"), "{with_lost_host:?}");
    retry("the warning", SOON, || {
        let status = field.try_out("twinsite status").out;
        status.starts_with("WARNING").then_some(()).ok_or(status)
    });
    field.type_in(&format!(
        "echo '# no rule' > meet/hosts/gra-1/firewall.nft; {DEPLOY} --host gra-1"
    ));
    field.host(GRA).must("test -e /etc/twinsite/firewall.nft");

    field.boot_bare(SBG);
    assert_refused(&field, DEPLOY, &["members replace sbg-1"]);
    retry("the replacement", SOON, || {
        let output = field.try_out("twinsite members replace sbg-1");
        (output.code == 0).then_some(()).ok_or(output.err)
    });
    field.type_in(DEPLOY);
    let kept = field
        .host(WITNESS)
        .must(&format!("cat /etc/twinsite/{odd_name}"));
    assert_eq!(kept, "renewed");

    field.type_in(&format!("{DEPLOY} --overwrite"));
    let versions =
        format!("cat /etc/twinsite/{odd_name} /var/lib/twinsite-deploy/overwritten/*/*/*");
    assert_eq!(field.host(WITNESS).must(&versions), "first\nrenewed");

    let added = field.try_out(
        "chmod 644 meet/authority/ca.key; twinsite members add --site gra --address 10.1.0.2",
    );
    for warning in ["4 nodes vote", "other users may read"] {
        assert!(added.err.contains(warning), "{added:?}");
    }
}

#[test]
fn secrets_and_redis_arrive_and_a_bad_change_stops_early() {
    let Some(mut field) = bare_hosts() else {
        return;
    };
    describe_web_service(&mut field, "");
    field.type_in("sed -i s/:9000/:9001/ meet/hosts/*/credentials/webhook");
    field.type_in(DEPLOY);

    field.type_in(line("--spec meet/cluster.toml --webhook-file"));
    let add_redis = block("--spec meet/cluster.toml --managed-redis");
    field.type_in(&add_redis.replace("--trial 1m", "--trial 20s"));
    field.type_in("twinsite notify test --all");
    assert_eq!(field.host(SBG).must("redis-cli set key value"), "OK");

    // The folder gets the webhook's former URL back, as from an old copy.
    field.type_in("sed -i s/:9000/:9001/ meet/hosts/wit-1/credentials/webhook");
    assert_refused(&field, DEPLOY, &["wit-1", "the host has replaced"]);
    field.type_in("sed -i s/:9001/:9000/ meet/hosts/wit-1/credentials/webhook");

    // A standby without an instance refuses the switchover, so the owner must keep running.
    field.stop("3002");
    field
        .host(GRA)
        .wait("twinsite upstream list | grep unhealthy");
    let process = "systemctl show --property=MainPID twinsite-node";
    let before = field.host(GRA).must(process);
    let secret = "meet/hosts/gra-1/credentials/another";
    let output = field.try_out(&format!("echo text > {secret}; {DEPLOY}"));
    assert!(output.err.contains("would interrupt"), "{output:?}");
    start_instance(&mut field, "3002");
    field.type_in(&format!("rm {secret}; {DEPLOY}"));
    assert_eq!(field.host(GRA).must(process), before);

    // The node cannot listen at the port of SSH, and the firewall must not close that port.
    let [gra, _, witness] = fingerprints(&field);
    let output = field.try_out(&format!(
        "sed -i s/:7102/:22/ meet/hosts/*/node.toml; {DEPLOY}"
    ));
    assert!(
        output.err.contains("sbg-1") && output.code == 1,
        "{output:?}"
    );
    let after = fingerprints(&field);
    assert_eq!([&after[0], &after[2]], [&gra, &witness]);
    field.host(SBG).must("grep :7102 /etc/twinsite/node.toml");

    field.type_in(&format!(
        "sed -i s/:22/:7102/ meet/hosts/*/node.toml; {DEPLOY}"
    ));
}
