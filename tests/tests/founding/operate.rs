//! Types every command in the shell blocks of the guides for operators, on a cluster that the setup
//! guide created in the recommended layout.

use super::hosts::{self, DESK, Hosts, SPARE};
use super::ovh::{FIRST_ENTRANCE, GRA, NEW_SBG_SERVER, SBG, SECOND_ENTRANCE, SPARE_SERVER};
use super::{SOON, setup_by_hand};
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

/// Changes one key of the folder's specification.
const EDIT: &str = r"sed -i '/^.policy.$/d; /^failovers_max/d' meet/cluster.toml
    printf '\n[policy]\nfailovers_max = 7\n' >> meet/cluster.toml";

/// The exit code of curl for a failed connection.
const CANNOT_CONNECT: i32 = 7;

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

    /// Runs a command that must exit with code 1, and returns all its output.
    #[track_caller]
    fn refused(&mut self, command: &str) -> String {
        self.run(&format!("code=0; {command} 2>&1 || code=$?; [ $code = 1 ]"))
    }

    fn every_day(&mut self) {
        let check = self.line("twinsite check --config");
        assert!(self.hosts.run(GRA, check).contains("RULE"));
        self.wait_for_standby("sbg");
        assert!(self.types("twinsite check --all", &[]).contains("sbg-1"));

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
        self.refused(abort); // no move is in progress
        self.run("twinsite resume && twinsite upstream undrain gra-meet-1");
        self.return_to_gra();
        self.types("twinsite switchover --to sbg --empty", &[]);
        self.types("twinsite switchover --return", &[]);
        self.wait_for_standby("sbg");
        self.types("twinsite sessions move", &[]);
        self.types("twinsite sessions stay", &[]);
    }

    /// The standby returns from its maintenance without its IPv6 address at first.
    fn maintain_the_standby(&mut self) {
        let refusal = self.refused("twinsite members wait sbg-1");
        assert!(refusal.contains("--empty"), "{refusal}");

        self.run("twinsite switchover --to gra --empty && twinsite members wait sbg-1");
        assert_eq!(self.hosts.request(SECOND_ENTRANCE), Some(CANNOT_CONNECT));
        assert_eq!(self.hosts.request(FIRST_ENTRANCE), Some(0));

        let address = format!("{SECOND_ENTRANCE}/64 dev eth0");
        let is_unable = |status: &Value| status["floating_ips"][1]["unable"][0].is_object();
        self.hosts.run(SBG, &format!("ip address delete {address}"));
        self.wait("status", "the missing address", is_unable);
        let refusal = self.refused("twinsite switchover --return");
        assert!(refusal.contains("is on no interface"), "{refusal}");

        self.hosts
            .run(SBG, &format!("ip address add {address} nodad"));
        self.wait(
            "status",
            "a sound entrance that is still closed",
            |status| !is_unable(status) && status["floating_ips"][1]["closure"]["manual"] == true,
        );
        self.types("twinsite switchover --return", &[]);
        self.hosts.wait_for_entrances(SECOND_ENTRANCE);
    }

    fn change_the_specification(&mut self) {
        self.run(EDIT);
        assert!(
            self.types("twinsite check meet/cluster.toml", &[])
                .contains("is valid")
        );
        assert!(
            self.types("twinsite apply meet/cluster.toml --dry-run", &[])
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
        // The rollback has also undone the edit in the folder.
        self.run(EDIT);
        let apply = "twinsite apply meet/cluster.toml --trial 2m --confirm";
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

    fn upgrade_the_hosts(&mut self) {
        assert!(
            self.types("twinsite members wait", &[])
                .contains("carries no connection")
        );
        for (id, host) in (1..).zip(self.hosts.founders) {
            for upgrade in ["systemctl restart", "systemctl reload"] {
                let line = self.line(upgrade);
                self.hosts.run(host, line);
            }
            self.hosts.wait_for_vote(id);
            self.hosts.wait_for_entrances(SECOND_ENTRANCE);
        }
    }

    /// Types a line that invites a host, runs the printed command there, and starts the host.
    fn bring_up(&mut self, line: &str, host: &str, id: u64) {
        let command = self.with_client(line);
        self.hosts
            .invite(&command, |join| drop(self.hosts.run(host, join)));
        self.hosts.start_host(host, &self.start);
        self.hosts.wait_for_vote(id);
    }

    /// The second entrance outlasts its node, and goes to the replacement.
    fn remove_and_replace_the_standby(&mut self) {
        let output = self.types("twinsite members remove", &[("NAME", "sbg-1")]);
        assert!(output.contains("the entrance second is down"), "{output}");
        assert!(!output.contains("fails over"), "{output}");
        self.hosts.lose(SBG);
        self.hosts.run(SBG, "rm -r /etc/twinsite/*");

        let replace = self
            .line("twinsite members replace")
            .replace("gra-1", &format!("sbg-1 --server {NEW_SBG_SERVER}"));
        self.bring_up(&replace, SBG, 4);
        self.hosts.wait_for_entrances(SECOND_ENTRANCE);
    }

    fn change_hosts(&mut self) {
        let add = self
            .line("twinsite members add")
            .replace("10.1.0.2", &format!("{SPARE} --server {SPARE_SERVER}"));
        self.bring_up(&add, SPARE, 5);
        let rules = self.hosts.run(
            SPARE,
            "cd /; twinsite render firewall | nft -f -; nft list ruleset",
        );
        assert!(
            rules.contains("dport 7100") && rules.contains("dport 7102"),
            "{rules}"
        );

        self.types("twinsite members remove", &[("NAME", "gra-2")]);
        self.hosts.lose(GRA);
        self.hosts.run(GRA, "rm -r /etc/twinsite/*");
        let is_lost = |member: &Value| member["id"] == 1 && member["heard"] == false;
        self.wait("members list", "the loss of gra-1", |members| {
            members.as_array().unwrap().iter().any(is_lost)
        });

        self.hosts.wait_for_entrances(SECOND_ENTRANCE);
        let provider = "simulate-provider --directory provider status";
        self.wait(provider, "a route to the new standby", |view| {
            view["addresses"][0]["routed_to"] == NEW_SBG_SERVER
        });

        let replace = self.line("twinsite members replace");
        self.bring_up(replace, GRA, 6);
        self.types("twinsite backup", &[]);
    }

    fn exclude_a_stolen_host(&mut self) {
        let output = self.types("twinsite credentials withdraw gra-1", &[]);
        assert!(output.contains("gra-1 is cut off"), "{output}");
        self.types("twinsite members remove gra-1", &[]);
        self.wait("members list", "two members", |members| {
            members.as_array().unwrap().len() == 2
        });
        self.hosts.lose(GRA);
        self.hosts.run(GRA, "rm -r /etc/twinsite/*");
        let replace = self.line("twinsite members replace");
        self.bring_up(replace, GRA, 7);
    }

    fn recover_on_sbg_1(&mut self) {
        let survivor = SBG;
        self.hosts.run(survivor, "systemctl stop twinsite-node");
        for host in self.hosts.servers().filter(|host| *host != survivor) {
            self.hosts.lose(host);
        }

        let recover = self
            .line("twinsite recover")
            .replace(" --lost gra-2", "")
            .replace(" --lost sbg-2", "")
            .replace(",gra-2", "")
            .replace(",sbg-2", "");
        self.hosts.run(survivor, &recover);
        self.hosts.run(survivor, &self.start);
        self.wait("members list", "a cluster of one node", |members| {
            members.as_array().unwrap().len() == 1
        });
        self.hosts.wait_for_entrances(SECOND_ENTRANCE);
    }
}

#[test]
fn the_guides_for_operators_work_as_typed() {
    if !hosts::are_possible() {
        return;
    }

    let hosts = Hosts::at_ovh();
    let [_, _, found, _, start, ask] = setup_by_hand();
    hosts.found_at_ovh(&found);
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
    operator.upgrade_the_hosts();
    operator.return_to_gra();
    operator.maintain_the_standby();
    operator.remove_and_replace_the_standby();
    operator.change_hosts();
    operator.exclude_a_stolen_host();
    operator.recover_on_sbg_1();

    // The test of the package covers its installation, and that of the lifecycle the firewall's
    // unit.
    operator.line("apt install");
    operator.line("systemctl enable --now twinsite-firewall");
    // `operation::lifecycle` deploys, on hosts with systemd. Its upgrade from the previous release
    // tries one host, goes back, and finishes.
    operator.line("twinsite deploy");
    operator.line("twinsite deploy --package twinsite_VERSION_amd64.deb --host");
    operator.line("twinsite deploy --package twinsite_PREVIOUS");
    operator.line("twinsite upgrade finish");
    assert_eq!(operator.untyped, BTreeSet::new());
}
