//! Types every command in the shell blocks of the guides for operators, on a cluster that the setup
//! guide created.

use super::hosts::{self, DESK, HOSTS, Hosts, SPARE};
use super::{SOON, commands};
use serde_json::Value;
use std::collections::BTreeSet;
use twinsite_tests::{retry, shell_lines};

const PAGES: &str = concat!(
    include_str!("../../../docs/reference/files.md"),
    include_str!("../../../docs/guides/status.md"),
    include_str!("../../../docs/guides/moves.md"),
    include_str!("../../../docs/guides/changes.md"),
    include_str!("../../../docs/guides/upgrade.md"),
    include_str!("../../../docs/guides/hosts.md"),
    include_str!("../../../docs/guides/recovery.md"),
    include_str!("../../../docs/guides/access.md"),
);

/// An operator who follows the guides.
struct Operator {
    hosts: Hosts,
    /// The guide's commands that start a host.
    start: String,
    untyped: BTreeSet<&'static str>,
}

impl Operator {
    /// Returns the shortest line of the guides that starts with these words.
    #[track_caller]
    fn line(&mut self, start: &str) -> &'static str {
        let found = shell_lines(PAGES)
            .filter(|line| line.starts_with(start))
            .min_by_key(|line| line.len());
        let line = found.unwrap_or_else(|| panic!("the guides have no command `{start}`"));
        self.untyped.remove(line);
        line
    }

    fn with_client(&mut self, command: &str) -> String {
        format!("{}\n{command}", self.line("export "))
    }

    /// Runs a command on the operator's machine.
    #[track_caller]
    fn run(&mut self, command: &str) -> String {
        let command = self.with_client(command);
        self.hosts.run(DESK, &command)
    }

    /// Types a line of the guides, with values for its placeholders.
    #[track_caller]
    fn types(&mut self, start: &str, values: &[(&str, &str)]) -> String {
        let line = values
            .iter()
            .fold(self.line(start).to_owned(), |line, (name, value)| {
                line.replace(name, value)
            });
        self.run(&line)
    }

    /// Waits until the JSON output of a query meets a condition.
    #[track_caller]
    fn wait(&mut self, query: &str, what: &str, holds: impl Fn(&Value) -> bool) {
        let command = self.with_client(&format!("twinsite {query} --json"));
        retry(what, SOON, || {
            let output = self.hosts.shell(DESK, &command);
            let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
            (output.status.success() && holds(&json))
                .then_some(())
                .ok_or(format!("{output:?}"))
        });
    }

    /// Waits until the cluster would accept a move to a site.
    fn wait_for_standby(&mut self, site: &str) {
        self.wait(
            &format!("switchover --to {site} --plan"),
            "a standby",
            |_| true,
        );
    }

    fn return_to_gra(&mut self) {
        self.wait_for_standby("gra");
        self.run("twinsite switchover --to gra");
        self.wait_for_standby("sbg");
    }

    fn wait_for_vote(&mut self, id: u64) {
        let votes = |member: &Value| {
            member["id"] == id && member["votes"] == true && member["heard"] == true
        };
        self.wait("members list", "the new node's vote", |members| {
            members.as_array().unwrap().iter().any(votes)
        });
    }

    fn every_day(&mut self) {
        let check = self.line("twinsite check --config");
        assert!(self.hosts.run(HOSTS[0], check).contains("RULE"));
        self.wait_for_standby("sbg");
        assert!(self.types("twinsite check --all", &[]).contains("sbg-2"));

        for query in ["status", "explain", "events", "rto", "sessions"] {
            assert_ne!(self.types(&format!("twinsite {query}"), &[]), "");
        }

        for endless in ["watch", "console"] {
            let line = self.line(&format!("twinsite {endless}"));
            self.run(&format!(
                "{line} > {endless}.out &\n\
                 until [ -s {endless}.out ]; do kill -0 $!; sleep 0.1; done; kill $!"
            ));
        }

        for change in [
            "upstream drain",
            "pause",
            "switchover --to sbg --plan",
            "switchover --to sbg",
        ] {
            self.types(&format!("twinsite {change}"), &[]);
        }

        assert!(self.run("twinsite status").contains("switch replacement"));
        let abort = self.line("twinsite abort");
        self.run(&format!("code=0; {abort} || code=$?; [ $code = 1 ]")); // no move is in progress
        self.run("twinsite resume && twinsite upstream undrain gra-meet-1");
        self.return_to_gra();
        self.types("twinsite switchover --to sbg --empty", &[]);
        self.types("twinsite switchover --return", &[]);
        self.wait_for_standby("sbg");
        self.types("twinsite sessions move", &[]);
        self.types("twinsite sessions stay", &[]);
    }

    fn change_the_specification(&mut self) {
        self.types("twinsite spec show", &[]);
        self.run("sed -i 's/^failovers_max = .*/failovers_max = 7/' cluster.toml");
        assert!(
            self.types("twinsite apply cluster.toml --dry-run", &[])
                .contains("1 change")
        );

        self.types("twinsite apply", &[]);
        self.types("twinsite spec history", &[]);
        self.types(
            "twinsite spec rollback",
            &[(" [--revision N] [--dry-run]", "")],
        );
        assert!(!self.run("twinsite spec show").contains("failovers_max = 7"));
    }

    fn confirm_a_change(&mut self) {
        let apply = "twinsite apply cluster.toml --trial 2m --confirm";
        let unconfirmed = self.line(apply).replace("2m", "2s");
        self.run(&format!("! {unconfirmed} </dev/null"));
        assert!(!self.run("twinsite spec show").contains("failovers_max = 7"));

        let told = self.types(&format!("{apply} --no-wait"), &[]);
        let (_, rest) = told.split_once("spec confirm ").unwrap();
        let (revision, _) = rest.split_once('`').unwrap();
        let confirmed = self.types("twinsite spec confirm", &[("1234", revision)]);
        assert!(confirmed.contains("the change stays"), "{confirmed}");
        assert!(self.run("twinsite spec show").contains("failovers_max = 7"));
    }

    fn manage_certificates(&mut self) {
        self.types("twinsite credentials issue ada", &[]);
        assert!(
            self.types("twinsite credentials renew", &[])
                .contains("gra-1: in use")
        );
        assert!(self.types("twinsite credentials list", &[]).contains("ada"));

        let listed: Vec<Value> =
            serde_json::from_str(&self.run("twinsite credentials list --folder meet --json"))
                .unwrap();
        let of_ada = listed
            .iter()
            .filter(|certificate| certificate["holder"].to_string().contains("ada"));
        let serials: Vec<_> = of_ada
            .map(|certificate| certificate["serial"].as_str().unwrap())
            .collect();
        let [old, renewed] = serials[..] else {
            panic!("{listed:?}")
        };

        let one = self.run(&format!("twinsite credentials withdraw {old} 2>&1"));
        assert!(
            one.contains(&format!("ada also has the certificate {renewed}")),
            "{one}"
        );

        let all = self.types("twinsite credentials withdraw", &[("NAME", "ada")]);
        assert!(
            all.contains(old) && all.contains(renewed) && all.contains(" ada"),
            "{all}"
        );

        let status = "twinsite status --client meet/people/ada/client.toml";
        assert!(!self.hosts.shell(DESK, status).status.success());
        self.types(
            "twinsite credentials issue NAME",
            &[("NAME", "ada"), ("ROLE", "viewer")],
        );
        self.run(status);
    }

    fn restart_a_host(&mut self) {
        assert!(
            self.types("twinsite members wait", &[])
                .contains("carries no connection")
        );
        for upgrade in ["systemctl restart", "systemctl reload"] {
            let line = self.line(upgrade);
            self.hosts.run(HOSTS[0], line);
        }
        self.wait_for_vote(1);
    }

    /// Types a line that invites a host, runs the printed command there, and starts the host.
    fn bring_up(&mut self, line: &str, host: &str, id: u64) {
        let command = self.with_client(line);
        self.hosts
            .invite(&command, |join| drop(self.hosts.run(host, join)));
        self.hosts.run(host, &self.start);
        self.wait_for_vote(id);
    }

    fn change_hosts(&mut self) {
        let add = self.line("twinsite members add").replace("10.1.0.2", SPARE);
        self.bring_up(&add, SPARE, 6);
        let rules = self.hosts.run(
            SPARE,
            "cd /; twinsite render firewall | nft -f -; nft list ruleset",
        );
        assert!(
            rules.contains("dport 7100") && rules.contains("dport 7102"),
            "{rules}"
        );

        self.types("twinsite members remove", &[("NAME", "gra-3")]);
        self.hosts.lose(HOSTS[0]);
        self.hosts.run(HOSTS[0], "rm -r /etc/twinsite/*");
        let is_lost = |member: &Value| member["id"] == 1 && member["heard"] == false;
        self.wait("members list", "the loss of gra-1", |members| {
            members.as_array().unwrap().iter().any(is_lost)
        });

        let replace = self.line("twinsite members replace");
        self.bring_up(replace, HOSTS[0], 7);
        self.types("twinsite backup", &[]);
    }

    fn exclude_a_stolen_host(&mut self) {
        let output = self.types("twinsite credentials withdraw gra-1", &[]);
        assert!(output.contains("gra-1 is cut off"), "{output}");
        self.types("twinsite members remove gra-1", &[]);
        self.wait("members list", "four members", |members| {
            members.as_array().unwrap().len() == 4
        });
        self.hosts.lose(HOSTS[0]);
        self.hosts.run(HOSTS[0], "rm -r /etc/twinsite/*");
        let replace = self.line("twinsite members replace");
        self.bring_up(replace, HOSTS[0], 8);
    }

    fn recover_on_sbg_1(&mut self) {
        let survivor = HOSTS[2];
        self.hosts.run(survivor, "systemctl stop twinsite-node");
        for host in HOSTS
            .into_iter()
            .chain([SPARE])
            .filter(|host| *host != survivor)
        {
            self.hosts.lose(host);
        }

        let recover = self.line("twinsite recover");
        self.hosts.run(survivor, recover);
        self.hosts.run(survivor, &self.start);
        self.wait("members list", "a cluster of one node", |members| {
            members.as_array().unwrap().len() == 1
        });
    }
}

#[test]
fn the_guides_for_operators_work_as_typed() {
    if !hosts::are_possible() {
        return;
    }

    let hosts = Hosts::new();
    let [_, found, _, bring, start, ask] =
        commands("## From servers to a cluster").try_into().unwrap();
    hosts.run(DESK, &(found + &bring));
    hosts.start_all(&start, &ask);

    let mut operator = Operator {
        hosts,
        start,
        untyped: shell_lines(PAGES).collect(),
    };
    operator.every_day();
    operator.change_the_specification();
    operator.confirm_a_change();
    operator.manage_certificates();
    operator.restart_a_host();
    operator.change_hosts();
    operator.exclude_a_stolen_host();
    operator.recover_on_sbg_1();

    // The test of the package covers its installation, and that of the lifecycle the firewall's
    // unit.
    operator.line("apt install");
    operator.line("systemctl reload-or-restart twinsite-firewall");
    assert_eq!(operator.untyped, BTreeSet::new());
}
