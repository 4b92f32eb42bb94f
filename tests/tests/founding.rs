//! Sets up clusters in network namespaces, with the commands of `HA_SETUP.md`.

mod acme;
mod addresses;
mod calls;
mod closing;
mod dynamic;
mod exclusions;
mod former_owner;
mod guest;
mod hosts;
pub(crate) mod name_server;
mod names;
mod one_site;
mod operate;
mod ovh;
mod proofs;
mod services;
mod situations;
mod traffic;
pub(crate) mod tutorial;
mod two_sites;

use hosts::{DESK, HOSTS, Hosts};
use ovh::{FIRST_ENTRANCE, GRA, SBG, SECOND_ENTRANCE};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;
use twinsite_model::spec::{ProviderKind, from_toml};
use twinsite_tests::{retry, wait_until};

const GUIDE: &str = include_str!("../../HA_SETUP.md");
const DEPLOY_GUIDE: &str = include_str!("../../docs/guides/deploy.md");
const SOON: Duration = Duration::from_secs(60);
/// The address of the second entrance after its host was replaced.
const NEW_SECOND_ENTRANCE: &str = "2001:db8:2::2";

impl Hosts {
    /// Starts a host's services, and its meeting instance if the guide gives it one.
    fn start_host(&self, host: &str, start: &str) {
        let instance = match host {
            "10.1.0.1" | GRA => Some("gra-meet-1"),
            "10.2.0.1" | SBG => Some("sbg-meet-1"),
            _ => None,
        };
        if let Some(name) = instance {
            let start = format!(
                "twinsite meeting-instance --listen {host}:3443 --name {name} --announced-file \
                 /run/twinsite/announced/{name}"
            );
            self.run(host, "mkdir -p /run/twinsite/announced");
            self.run(host, &format!("setsid {start} >/dev/null 2>&1 &"));
        }

        self.run(host, start);
    }

    /// Runs the `scp` lines that a command has printed.
    fn copy_files(&self, printed: &str) {
        for line in printed.lines().filter(|line| line.contains("scp -r")) {
            self.run(DESK, line);
        }
    }

    /// Copies each host's files from a cluster's folder, as the guide does it by hand.
    fn copy_folder(&self, folder: &str) {
        let spec = self.run(DESK, &format!("cat {folder}/cluster.toml"));
        self.copy_files(&copy_commands(folder, &spec));
    }

    /// Starts the meeting instances and every host, and returns the status once the address has an
    /// owner.
    fn start_all(&self, start: &str, ask: &str) -> Value {
        for host in self.founders {
            self.start_host(host, start);
        }

        retry("an owner", SOON, || {
            let output = self.shell(DESK, &format!("{} --json", ask.lines().next().unwrap()));
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let is_owned =
                output.status.success() && status["floating_ips"][0]["owner"]["node"].is_string();
            is_owned.then_some(status).ok_or(format!("{output:?}"))
        })
    }

    /// The command for OVH gives a routed address and a second entrance, and the trial of HTTPS
    /// uses the staging server.
    fn check_the_files_for_ovh(&self, command: &str) {
        let command = format!(
            "mkdir ovh && cd ovh && cp ../provider/ovh.conf . && {} --acme-directory staging",
            command.trim()
        );
        self.run(DESK, &command);

        let text = self.run(DESK, "cat ovh/meet/cluster.toml && rm -r ovh");
        let spec = from_toml(&text).unwrap();
        let addresses: Vec<_> = spec
            .floating_ips
            .with_spares()
            .iter()
            .map(|ip| ip.address.unwrap().to_string())
            .collect();
        assert_eq!(addresses, [FIRST_ENTRANCE, SECOND_ENTRANCE]);

        let first: Vec<_> = spec.first_entrances().map(|ip| ip.provider).collect();
        assert_eq!(first, [ProviderKind::Ovh]);
        assert!(text.contains("https://acme-staging-"), "{text}");
    }

    /// The first `status` has ended the folder's permission to found, and the hosts need no edit.
    fn expect_no_founder(&self) {
        wait_until("the end of the founding", SOON, || {
            let status = self.shell(
                DESK,
                "twinsite status --client meet/people/admin/client.toml",
            );
            let warns = String::from_utf8_lossy(&status.stdout).contains("bootstrap");
            let founders = self.shell(DESK, "grep -r ^bootstrap meet/hosts").stdout;
            status.status.success() && !warns && founders.is_empty()
        });
    }

    /// Runs `check --network` on a healthy network, then on one that silently drops large packets.
    fn try_the_network(&self, host: &str) {
        let check = "twinsite check --config /etc/twinsite/node.toml --network";
        self.run(host, check);
        let narrow = "add table inet narrow; add chain inet narrow out { type filter hook output \
             priority 0; }; add rule inet narrow out meta length > 1400 drop";
        let line = format!(
            "nft '{narrow}'; {check} || refused=$?; nft delete table inet narrow; exit $refused"
        );
        let refused = self.shell(host, &line);
        let stdout = String::from_utf8_lossy(&refused.stdout).into_owned();
        assert!(
            refused.status.code() == Some(1) && stdout.contains("large ones do not"),
            "{refused:?}"
        );
    }

    /// A healthy host gets no warning about the address, and a change that no node could serve is
    /// refused.
    fn check_the_running_cluster(&self, status: &Value) {
        assert!(
            status["floating_ips"][0]["owner"]["site"] == "gra",
            "{status:#}"
        );

        for host in &HOSTS[..2] {
            let output = self.run(host, "twinsite check --config /etc/twinsite/node.toml");
            assert!(!output.contains("203.0.113.10 is"), "{output}");
        }

        let client = "--client meet/people/admin/client.toml";
        self.run(
            DESK,
            "sed 's/\"eth0\"/\"enp3s0\"/' meet/cluster.toml > wrong.toml",
        );

        for option in ["--dry-run", "--yes"] {
            let refused = self.shell(
                DESK,
                &format!("twinsite apply wrong.toml {option} {client}"),
            );
            let stderr = String::from_utf8_lossy(&refused.stderr);
            assert!(
                refused.status.code() == Some(1) && stderr.contains("no interface `enp3s0`"),
                "{refused:?}"
            );
        }

        self.run(
            DESK,
            &format!("twinsite apply wrong.toml --dry-run --force {client}"),
        );
    }

    /// Runs a command that waits for a new host. Calls `join` with the command that it prints, and
    /// returns its output.
    fn invite(&self, command: &str, join: impl FnOnce(&str)) -> String {
        let output = self.folder.path().join("invited");
        fs::write(&output, "").unwrap();
        std::thread::scope(|scope| {
            let inviting = scope.spawn(|| self.run(DESK, &format!("{{ {command}\n}} > invited")));
            let line = retry("the command for the new host", SOON, || {
                let text = fs::read_to_string(&output).unwrap();
                assert!(!inviting.is_finished(), "{text}");
                let line = text
                    .split_inclusive('\n')
                    .find(|line| line.contains("twinsite join ") && line.ends_with('\n'));
                line.map(|line| line.trim().to_owned()).ok_or(text.clone())
            });
            join(&line);
        });
        fs::read_to_string(output).unwrap()
    }

    /// Withdraws a certificate without the folder's knowledge, so that only the backup can save
    /// that.
    fn withdraw_eva_and_back_up(&self) {
        self.run(
            DESK,
            "cp -r meet colleague && twinsite credentials withdraw eva --folder colleague",
        );

        // Neither a mistyped folder nor one without its key passes for a backup.
        self.run(DESK, "rm colleague/authority/ca.key");
        let backup = |folder: &str| {
            format!("twinsite backup --folder {folder} --client meet/people/admin/client.toml")
        };
        for folder in ["mistyped", "colleague"] {
            assert_eq!(
                self.shell(DESK, &backup(folder)).status.code(),
                Some(1),
                "{folder}"
            );
        }
        assert!(!self.folder.path().join("mistyped").exists());
        self.run(DESK, &backup("meet"));
    }

    /// The guide's live drill moves the first address to the standby and back.
    fn rehearse_a_move(&self) {
        let [block] = commands(GUIDE, "## Before users depend on it")
            .try_into()
            .unwrap();
        let (plan, drill) = block.trim().split_once('\n').unwrap();
        let export = "export TWINSITE_CLIENT=meet/people/admin/client.toml TWINSITE_REPORTS=drills";
        retry("the drill's guards", SOON, || {
            let output = self.shell(DESK, &format!("{export}\n{plan}"));
            output
                .status
                .success()
                .then_some(())
                .ok_or(format!("{output:?}"))
        });

        // The exit code also depends on the machine's speed.
        let output = self.shell(DESK, &format!("{export}\n{drill} --json"));
        let drill: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        assert_eq!(drill["runner"], "wit-1", "{output:?}");
        assert_eq!(drill["report"]["runs"][0]["broken"], json!([]), "{drill:#}");
    }

    /// Replaces the standby with a machine that has another IPv6 address.
    fn replace_the_standby(&self, start: &str) {
        let mistaken = "twinsite members replace sbg-1 --yes --second-address 192.0.2.99";
        assert_eq!(self.shell(DESK, mistaken).status.code(), Some(2));
        self.wait_for_vote(2);

        self.lose(SBG);
        let renumber = format!(
            "ip address delete {SECOND_ENTRANCE}/64 dev eth0
             ip address add {NEW_SECOND_ENTRANCE}/64 dev eth0 nodad"
        );
        self.run(SBG, &renumber);

        let printed = self.run(DESK, &mistaken.replace("192.0.2.99", NEW_SECOND_ENTRANCE));
        assert!(printed.contains("change the AAAA record"), "{printed}");
        self.copy_files(&printed);
        self.start_host(SBG, start);
        self.wait_for_vote(4);
        self.wait_for_entrances(NEW_SECOND_ENTRANCE);
    }

    fn wait_for_vote(&self, id: u64) {
        wait_until(&format!("the vote of node {id}"), SOON, || {
            let listed = self.shell(
                DESK,
                "twinsite members list --json --client meet/people/admin/client.toml",
            );
            let members: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap_or_default();
            members.iter().any(|member| {
                member["id"] == id && member["votes"] == true && member["heard"] == true
            })
        });
    }
}

/// Returns the guide's command that copies a host's files, for each node of a specification.
pub(crate) fn copy_commands(folder: &str, spec: &str) -> String {
    let guide = include_str!("../../docs/guides/deploy.md");
    let example = guide.lines().find(|line| line.starts_with("scp ")).unwrap();

    let spec = twinsite_model::spec::stored_from_toml(spec).unwrap();
    let commands = spec.nodes.iter().map(|node| {
        example
            .replace("meet/hosts/gra-1", &format!("{folder}/hosts/{}", node.name))
            .replace("10.1.0.1", &node.peer.ip().to_string())
    });
    commands.collect::<Vec<_>>().join("\n")
}

/// Returns the shell blocks in one section of the guide.
fn commands(page: &str, heading: &str) -> Vec<String> {
    let (_, section) = page
        .split_once(&format!("\n{heading}\n"))
        .unwrap_or_else(|| panic!("no section {heading}"));
    let section = section.split("\n## ").next().unwrap_or(section);
    let blocks = section.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split("```").next().unwrap_or(block).to_owned())
        .collect()
}

/// Returns the guides' blocks for hosts without systemd, Redis or a webhook: the installation,
/// `init` for a shared network and for OVH, the copies, the start, and the verification.
fn setup_by_hand() -> [String; 6] {
    let [install, shared, ovh, _deploy, verify] = commands(GUIDE, "## From servers to a cluster")
        .try_into()
        .unwrap();
    let [copy, start] = commands(DEPLOY_GUIDE, "## By hand").try_into().unwrap();

    [install, shared, ovh, copy, start, verify]
        .map(|block| block.replace("--managed-redis --webhook-file webhook-url", ""))
}

mod sample {
    use super::*;

    #[test]
    fn the_guide_works_in_a_shared_network() {
        if !hosts::are_possible() {
            return;
        }
        let hosts = Hosts::new();
        let [_install, found, _, bring, start, ask] = setup_by_hand();
        let found = format!("{} --acme-directory https://{DESK}/absent", found.trim());
        hosts.run(DESK, &found);
        hosts.run(DESK, &bring);

        let status = hosts.start_all(&start, &ask);
        assert_eq!(
            status["nodes"].as_array().map(Vec::len),
            Some(5),
            "{status:#}"
        );
        assert!(hosts.run(DESK, &ask).contains("meet.example.org"));
        hosts.check_the_running_cluster(&status);

        let sbg_2 = HOSTS[3];
        hosts.wait_for_vote(4);
        hosts.lose(sbg_2);
        hosts.copy_files(&hosts.run(DESK, "twinsite members replace sbg-2 --folder meet --yes"));
        hosts.start_host(sbg_2, &start);
        hosts.wait_for_vote(6);
    }

    #[test]
    fn the_guide_leads_from_nothing_to_a_cluster() {
        if !hosts::are_possible() {
            return;
        }
        let hosts = Hosts::at_ovh();
        let [_install, _, found, _, start, ask] = setup_by_hand();
        hosts.check_the_files_for_ovh(&found);
        hosts.found_at_ovh(&found);
        let modes = hosts.run(
            GRA,
            "cd /etc/twinsite && stat --format=%a . node.toml credentials/node.key",
        );
        assert_eq!(
            modes, "750\n644\n600\n",
            "the service reads its configuration, and only root reads the key"
        );
        let status = hosts.start_all(&start, &ask);
        assert_eq!(
            status["floating_ips"][0]["owner"]["node"], "gra-1",
            "{status:#}"
        );
        assert!(hosts.run(DESK, &ask).contains("second entrance to public"));
        hosts.wait_for_entrances(SECOND_ENTRANCE);

        hosts.expect_no_founder();
        hosts.rehearse_a_move();

        // An invited host creates its own key, here on a machine that already has one.
        let invite = format!("twinsite invite sbg-1 --folder meet --listen {DESK} --for 30s");
        let invited = hosts.invite(&invite, |join| {
            let refused = hosts.shell(SBG, join);
            assert!(
                String::from_utf8_lossy(&refused.stderr).contains("--replace"),
                "{refused:?}"
            );
            hosts.run(
                SBG,
                &format!("{join} --replace && twinsite check --config /etc/twinsite/node.toml"),
            );
        });
        assert!(invited.contains("sbg-1 has its files"), "{invited}");

        // A viewer can read, but cannot make changes.
        hosts.run(
            DESK,
            "twinsite credentials issue eva --role viewer --folder meet",
        );
        let client = "--client meet/people/eva/client.toml";
        hosts.run(
            DESK,
            &format!("twinsite status {client} && twinsite switchover --to sbg --plan {client}"),
        );
        let refused = hosts.shell(DESK, &format!("twinsite pause --for 1m {client}"));
        let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(
            refused.status.code() == Some(1) && stderr.contains("viewer eva may not do this"),
            "{stderr}"
        );

        hosts.try_the_network(SBG);
        hosts.run(DESK, "cp -r meet/hosts/sbg-1 removed");
        hosts.replace_the_standby(&start);
        hosts.withdraw_eva_and_back_up();

        // All hosts are lost, and only the cluster's folder remains.
        let owner = |status: &Value| status["floating_ips"][0]["owner"]["token"].to_string();
        for host in hosts.founders {
            hosts.lose(host);
        }
        hosts.run(DESK, "twinsite restore --folder meet");
        hosts.copy_folder("meet");
        let after = hosts.start_all(&start, &ask);
        assert!(
            owner(&after) > owner(&status),
            "the restored cluster must have a newer token than the former one: {after:#}"
        );
        hosts.wait_for_entrances(NEW_SECOND_ENTRANCE);
        for (files, reason) in [("meet/people/eva", "withdrawn"), ("removed", "removed")] {
            let refused = hosts.shell(
                DESK,
                &format!("twinsite spec show --client {files}/client.toml"),
            );
            let stderr = String::from_utf8_lossy(&refused.stderr);
            assert!(
                !refused.status.success() && stderr.contains(&format!("was {reason}")),
                "{refused:?}"
            );
        }
    }
}
