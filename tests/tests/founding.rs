//! Sets up a cluster of five hosts in network namespaces, with the verbatim commands of
//! `HA_SETUP.md`.

mod acme;
mod addresses;
mod calls;
mod closing;
mod dynamic;
mod exclusions;
mod hosts;
mod operate;
mod services;
mod situations;
mod traffic;
pub(crate) mod tutorial;
mod two_sites;

use hosts::{DESK, HOSTS, Hosts};
use serde_json::Value;
use std::fs;
use std::time::Duration;
use twinsite_model::spec::{ProviderKind, from_toml};
use twinsite_tests::{retry, wait_until};

const GUIDE: &str = include_str!("../../HA_SETUP.md");
const SOON: Duration = Duration::from_secs(60);

impl Hosts {
    /// Starts the meeting instances and every host, and returns the status once the address has an
    /// owner.
    fn start_all(&self, start: &str, ask: &str) -> Value {
        for (host, name) in [("10.1.0.1", "gra-meet-1"), ("10.2.0.1", "sbg-meet-1")] {
            let start = format!(
                "twinsite meeting-instance --listen {host}:3443 --name {name} --announced-file \
                 /run/twinsite/announced/{name}"
            );
            self.run(host, &format!("setsid {start} >/dev/null 2>&1 &"));
        }

        for host in HOSTS {
            self.run(host, start);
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
            "mkdir ovh && cd ovh && {} --acme-directory staging",
            command.trim()
        );
        self.run(DESK, &command);

        let text = self.run(DESK, "cat ovh/meet/cluster.toml && rm -r ovh");
        let spec = from_toml(&text).unwrap();
        let addresses: Vec<_> = spec
            .floating_ips
            .iter()
            .map(|ip| ip.address.to_string())
            .collect();
        assert_eq!(addresses, ["198.51.100.7", "2001:db8:2::1"]);

        let first: Vec<_> = spec.first_entrances().map(|ip| ip.provider).collect();
        assert_eq!(first, [ProviderKind::Ovh]);
        assert!(text.contains("https://acme-staging-"), "{text}");
    }

    /// `status` on a host warns of `bootstrap = true` until the line is removed, without a restart.
    fn remove_bootstrap(&self) {
        let warns = || {
            let status = self.run(HOSTS[0], "twinsite status || true");
            assert!(status.contains("203.0.113.10"), "{status}");
            status
                .lines()
                .any(|line| line.starts_with("  HOST") && line.contains("`bootstrap = true`"))
        };
        wait_until("the warning", SOON, warns);
        for host in HOSTS {
            self.run(
                host,
                "sed -i '/^bootstrap = true/d' /etc/twinsite/node.toml",
            );
        }
        wait_until("no warning", SOON, || !warns());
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

        for host in ["10.1.0.1", "10.1.0.2"] {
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

    /// Replaces a dead host with one command, and waits until the new one votes.
    fn replace_sbg_2(&self, start: &str) {
        self.lose("10.2.0.2");
        let output = self.run(DESK, "twinsite members replace sbg-2 --folder meet --yes");
        self.run(
            DESK,
            output.lines().find(|line| line.contains("scp -r")).unwrap(),
        );

        self.run("10.2.0.2", start);
        wait_until("the new node votes", SOON, || {
            let listed = self.shell(
                DESK,
                "twinsite members list --json --client meet/people/admin/client.toml",
            );
            let members: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap_or_default();
            members.iter().any(|member| {
                member["id"] == 6 && member["votes"] == true && member["heard"] == true
            })
        });
    }
}

/// Returns the shell blocks in one section of the guide.
fn commands(heading: &str) -> Vec<String> {
    let (_, section) = GUIDE
        .split_once(&format!("\n{heading}\n"))
        .unwrap_or_else(|| panic!("no section {heading}"));
    let section = section.split("\n## ").next().unwrap_or(section);
    let blocks = section.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split("```").next().unwrap_or(block).to_owned())
        .collect()
}

mod sample {
    use super::*;

    #[test]
    fn the_guide_leads_from_nothing_to_a_cluster() {
        if !hosts::are_possible() {
            return;
        }
        let hosts = Hosts::new();
        let [_install, found, found_at_ovh, bring, start, ask] =
            commands("## From servers to a cluster").try_into().unwrap();
        hosts.check_the_files_for_ovh(&found_at_ovh);
        hosts.run(DESK, &found);
        hosts.run(DESK, &bring);
        let modes = hosts.run(
            HOSTS[0],
            "cd /etc/twinsite && stat --format=%a . node.toml credentials/node.key",
        );
        assert_eq!(
            modes, "750\n644\n600\n",
            "the service reads its configuration, and only root reads the key"
        );
        let status = hosts.start_all(&start, &ask);
        assert_eq!(
            status["nodes"].as_array().map(Vec::len),
            Some(5),
            "{status:#}"
        );
        assert!(hosts.run(DESK, &ask).contains("public"));

        hosts.try_the_network("10.2.0.1");

        hosts.check_the_running_cluster(&status);
        hosts.remove_bootstrap();

        // An invited host creates its own key, here on a machine that already has one.
        let invite = format!("twinsite invite sbg-2 --folder meet --listen {DESK} --for 30s");
        let invited = hosts.invite(&invite, |join| {
            let refused = hosts.shell("10.2.0.2", join);
            assert!(
                String::from_utf8_lossy(&refused.stderr).contains("--replace"),
                "{refused:?}"
            );
            hosts.run(
                "10.2.0.2",
                &format!("{join} --replace && twinsite check --config /etc/twinsite/node.toml"),
            );
        });
        assert!(invited.contains("sbg-2 has its files"), "{invited}");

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

        hosts.run(DESK, "cp -r meet/hosts/sbg-2 removed");
        hosts.replace_sbg_2(&start);
        hosts.withdraw_eva_and_back_up();

        // All hosts are lost, and only the cluster's folder remains.
        let owner = |status: &Value| status["floating_ips"][0]["owner"]["token"].to_string();
        for host in HOSTS {
            hosts.lose(host);
        }
        hosts.run(DESK, "twinsite restore --folder meet");
        hosts.run(DESK, &bring);
        let after = hosts.start_all(&start, &ask);
        assert!(
            owner(&after) > owner(&status),
            "the restored cluster must have a newer token than the former one: {after:#}"
        );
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
