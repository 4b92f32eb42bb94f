//! A cluster's years, typed from the manual on hosts with systemd: founding, new hosts, a lost
//! quorum, and a restore.
#![allow(clippy::print_stdout, reason = "a long test prints its progress")]

mod delay_line;
mod deploy;
mod field;
mod hosters;
mod hosts;
mod names;
mod profile;
mod transit;
mod tutorial;
mod upgrade;

use field::{DESK, FLOATING, Field};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use twinsite_tests::retry;

const MANUAL: [&str; 6] = [
    include_str!("../../../HA_SETUP.md"),
    include_str!("../../../docs/guides/hosts.md"),
    include_str!("../../../docs/guides/recovery.md"),
    include_str!("../../../docs/guides/monitoring.md"),
    include_str!("../../../docs/guides/redis.md"),
    include_str!("../../../docs/guides/deploy.md"),
];
const SOON: Duration = Duration::from_secs(90);
const PASSWORD: &str = "not-very-secret";
/// A copy of the admin's files from the first day, which no command rewrites.
const FIRST_DAY: &str = "--client laptop/client.toml";

/// Returns the block of the manual that contains this text.
fn block(text: &str) -> &'static str {
    let mut blocks = MANUAL
        .iter()
        .flat_map(|page| page.split("```").skip(1).step_by(2));
    let found = blocks
        .find(|block| block.contains(text))
        .unwrap_or_else(|| panic!("the manual lacks `{text}`"));
    found.split_once('\n').unwrap().1
}

/// Returns the line of a block in the manual that contains this text, without its comment.
fn line(text: &str) -> &'static str {
    let found = block(text)
        .lines()
        .find(|line| line.contains(text))
        .unwrap();
    found.split(" # ").next().unwrap().trim()
}

struct Operator {
    field: Field,
    /// The address of each running node's host.
    hosts: BTreeMap<&'static str, &'static str>,
    began: Instant,
}

impl Operator {
    fn status(&self) -> Value {
        serde_json::from_str(
            &self
                .field
                .try_out(&format!("twinsite status --json {FIRST_DAY}"))
                .out,
        )
        .unwrap_or_default()
    }

    fn wait(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        retry(what, SOON, || {
            let status = self.status();
            if holds(&status) {
                Ok(status)
            } else {
                Err(self.field.try_out("twinsite status").out)
            }
        })
    }

    /// Waits until every host votes, and a failover is possible.
    fn wait_until_healthy(&self) -> Value {
        self.wait("a healthy cluster", |status| {
            let nodes = status["nodes"].as_array().into_iter().flatten();
            let voters = nodes
                .filter(|node| node["votes"] == true && node["heard"] == true)
                .count();
            voters == self.hosts.len() && status["headline"]["severity"] == "good"
        })
    }

    fn start_instance(&mut self, port: u16) {
        let line = format!(
            "twinsite meeting-instance --listen {DESK}:{port} --name web-{port} \
             --announced-file none"
        );
        self.field.start(&port.to_string(), &line);
    }

    fn boot(&mut self, name: &'static str, address: &'static str) {
        self.field.boot(address);
        self.hosts.insert(name, address);
        if ["gra-1", "sbg-1"].contains(&name) {
            // The program of the package `redis-server` is a link to this one.
            self.field.host(address).must(&format!(
                "mkdir -p /var/lib/redis && ln -s /usr/bin/redis-check-rdb \
                 /usr/local/bin/redis-server && sed 's/10.1.0.1/{address}/; \
                 s/CHANGE-ME/{PASSWORD}/' /usr/share/doc/twinsite/examples/redis-twinsite.conf > \
                 /etc/redis.conf && systemd-run --property=Type=notify \
                 /usr/local/bin/redis-server /etc/redis.conf"
            ));
        }
    }

    fn lose(&mut self, name: &str) {
        self.field.lose(self.hosts.remove(name).unwrap());
    }

    fn start(&self, name: &str) {
        let host = self.field.host(self.hosts[name]);
        host.must(&format!(
            "set -e\n{}",
            block("systemctl enable --now twinsite-guardian")
        ));
        if name != "wit-1" {
            host.must(line("enable --now twinsite-redis-endpoint"));
        }
    }

    /// Copies each host's files by hand, and starts all hosts.
    fn copy_and_start(&self) {
        let spec = self.field.type_in("cat meet/cluster.toml");
        self.field
            .type_in(&crate::founding::copy_commands("meet", &spec));
        self.hosts.keys().for_each(|name| self.start(name));
        self.hosts.values().for_each(|it| self.load_firewalls(it));
    }

    /// Enables the firewall of a host, and waits until the rules of all hosts admit that host.
    fn load_firewalls(&self, new: &str) {
        self.field.host(new).must(line("twinsite-firewall"));

        let pattern = new.replace('.', "\\.");
        for address in self.hosts.values() {
            self.field.host(address).wait(&format!(
                "! systemctl is-active twinsite-firewall || \
                 nft list set inet twinsite_host nodes4 | grep -qw '{pattern}'"
            ));
        }
    }

    fn found(&mut self) {
        self.start_instance(3_001);
        self.start_instance(3_002);
        for (name, address) in [
            ("gra-1", "10.1.0.1"),
            ("sbg-1", "10.2.0.1"),
            ("wit-1", "10.3.0.1"),
        ] {
            self.boot(name, address);
        }

        self.field.type_in(&format!(
            "twinsite init --site gra=10.1.0.1 --site sbg=10.2.0.1 --witness wit=10.3.0.1 \
             --service web --instance gra={DESK}:3001 --instance sbg={DESK}:3002 --floating-ip \
             {FLOATING} --interface eth0 --https www.example.org --acme-directory \
             https://{DESK}:14000/dir"
        ));
        self.field.type_in(&format!(
            "echo http://{DESK}:9000/ > webhook-url
             (umask 077; echo {PASSWORD} > meet/hosts/gra-1/credentials/redis.password)"
        ));
        self.field
            .type_in(line("--spec meet/cluster.toml --webhook-file"));
        let add_redis = line("--spec meet/cluster.toml --managed-redis");
        self.field.type_in(add_redis);
        self.copy_and_start();
        self.field.type_in("cp -r meet/people/admin laptop");
    }

    fn add(&mut self, name: &'static str, address: &'static str) {
        self.boot(name, address);
        let command = line("members add --site")
            .replace("gra", &name[..3])
            .replace("10.1.0.2", address);
        self.field.invite(&command, address);
        self.start(name);

        self.load_firewalls(address);
    }

    fn replace(&mut self, name: &'static str, address: &'static str) {
        self.boot(name, address);
        let command = line("members replace gra-1").replace("gra-1", name);
        self.field
            .invite(&format!("{command} --address {address}"), address);
        self.start(name);
        self.load_firewalls(address);
    }

    fn expect_message(&self, since: usize, about: &str, from: &str) {
        retry(about, SOON, || {
            let messages = self.field.messages.lock()[since..].to_vec();
            let has_arrived = messages
                .iter()
                .any(|it| it["about"] == about && it["node"] == from && it["urgency"] != "over");
            has_arrived.then_some(()).ok_or(Value::from(messages))
        });
    }

    fn expect_https(&self) {
        let fetch = format!(
            "curl --silent --cacert pebble.pem https://{DESK}:15000/roots/0 > root.pem && curl \
             --silent --fail --max-time 2 --cacert root.pem --resolve \
             www.example.org:443:{FLOATING} https://www.example.org/health"
        );
        retry("trusted HTTPS", SOON, || {
            Some(self.field.try_out(&fetch))
                .filter(|it| it.code != 0)
                .map_or(Ok(()), |it| Err(format!("{it:?}")))
        });
    }

    /// With this leader, an alarm arrives.
    fn expect_alarm(&mut self, leader: &str) {
        let since = self.field.messages.lock().len();
        self.field.stop("3002");
        self.expect_message(since, "site-unhealthy", leader);
        self.start_instance(3_002);

        // No leader repeats an open alarm, so this one must end before the next step raises it.
        retry("the end of the alarm", SOON, || {
            let messages = self.field.messages.lock()[since..].to_vec();
            let is_end = |it: &Value| it["about"] == "site-unhealthy" && it["urgency"] == "over";
            let has_ended = messages.iter().any(is_end);
            has_ended.then_some(()).ok_or(Value::from(messages))
        });
    }

    /// Checks what must hold after each step, with the newest node as the leader.
    fn verify(&mut self, step: &str, leader: &str) {
        self.wait_until_healthy();
        self.expect_https();
        if self.status()["floating_ips"][0]["owner"]["node"] == leader {
            self.field.type_in("twinsite switchover");
        }
        self.field
            .type_in(&format!("twinsite members lead {leader}"));
        let status = self.wait_until_healthy();
        assert_eq!(status["host_differences"], Value::Array(Vec::new()));
        assert_eq!(
            self.field
                .type_in("twinsite notify test")
                .matches(": sent: ")
                .count(),
            self.hosts.len()
        );

        let owner = &status["floating_ips"][0]["owner"];
        let host = self.field.host(self.hosts[owner["node"].as_str().unwrap()]);
        host.must("systemctl kill --signal=KILL twinsite-node");
        self.wait("another owner", |now| {
            now["quorum"] == true && now["floating_ips"][0]["owner"]["token"] != owner["token"]
        });
        self.wait_until_healthy();
        let moves: Vec<Value> =
            serde_json::from_str(&self.field.type_in("twinsite events --json")).unwrap();
        let crash = moves.iter().rfind(|it| it["kind"] != "switchover").unwrap();
        assert!(
            crash["reason"] == "owner-released" && crash["outage_ms"].as_u64() < Some(1_000),
            "{step}: {crash:#}"
        );

        self.field.type_in(&format!(
            "twinsite breaker reset && twinsite members lead {leader}"
        ));
        self.expect_alarm(leader);
        self.wait_until_healthy();
        println!(
            "{step}: done after {:.0?}; a crash took {} ms",
            self.began.elapsed(),
            crash["outage_ms"]
        );
    }

    fn expect_no_word_of_meetings(&self) {
        let queries = [
            "status",
            "explain",
            "top",
            "events",
            "switchover --plan",
            "upstream list",
            "check --all",
        ];

        for query in queries {
            let output = self.field.type_in(&format!("twinsite {query}"));
            assert!(
                ["meeting", "media", "room", "announced", "ANNOUNCES"]
                    .iter()
                    .all(|it| !output.contains(it)),
                "{output}"
            );
        }
    }

    fn recover_on_sbg_1(&mut self) {
        for name in ["gra-1", "gra-2", "wit-1"] {
            self.lose(name);
        }
        retry("no quorum", SOON, || {
            let output = self.field.try_out(&format!("twinsite status {FIRST_DAY}"));
            if output.code == 3 {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
        self.lose("sbg-2");

        let recover = line("twinsite recover --config");
        self.field.host(self.hosts["sbg-1"]).must(&format!(
            "systemctl stop twinsite-node && {recover} && systemctl start twinsite-node"
        ));
        self.wait("one member", |status| {
            status["quorum"] == true && status["nodes"].as_array().is_some_and(|it| it.len() == 1)
        });
        self.expect_https();
        self.expect_alarm("sbg-1");
        assert!(
            self.field
                .type_in("twinsite spec show > shown.toml && twinsite apply shown.toml")
                .contains("nothing changes")
        );
    }
}

#[test]
fn a_cluster_outlives_all_its_hosts_by_the_manual() {
    let Some(field) = Field::if_possible() else {
        return;
    };
    let mut operator = Operator {
        field,
        hosts: BTreeMap::new(),
        began: Instant::now(),
    };
    operator.found();
    operator.verify("founded", "wit-1");
    operator.expect_no_word_of_meetings();

    operator.add("gra-2", "10.1.0.2");
    operator.add("sbg-2", "10.2.0.2");
    operator.verify("two hosts added", "sbg-2");

    for (name, address) in [
        ("gra-1", "10.1.0.11"),
        ("sbg-1", "10.2.0.11"),
        ("wit-1", "10.3.0.11"),
    ] {
        operator.lose(name);
        operator.wait("the loss", |status| {
            status["quorum"] == true && status["tolerated_failures"] == 1
        });
        operator.replace(name, address);
        operator.wait_until_healthy();

        // The lost host may have been the owner, and two failovers in an hour open the breaker.
        operator.field.type_in("twinsite breaker reset");
    }
    operator.verify("the first hosts replaced", "wit-1");

    operator.recover_on_sbg_1();
    operator.replace("gra-1", "10.1.0.21");
    operator.replace("wit-1", "10.3.0.21");
    operator.verify("recovered and grown back", "wit-1");
    assert!(
        operator
            .field
            .type_in("cat meet/cluster.toml")
            .contains("# The address that clients use")
    );
    assert!(
        !operator
            .field
            .type_in("twinsite events")
            .contains("-> node "),
        "a removed node has no name"
    );

    operator.field.type_in(line("twinsite backup --folder"));
    for (name, address) in operator.hosts.clone() {
        operator.lose(name);
        operator.boot(name, address);
    }
    operator.field.type_in("twinsite restore --folder meet");
    operator.copy_and_start();
    operator.verify("restored", "wit-1");
    assert_eq!(operator.status()["generation"], 3);
}
