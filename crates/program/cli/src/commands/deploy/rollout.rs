//! Carries out the hosts' plans. Stopped hosts are set up together, and running hosts one at a
//! time.

use super::cluster::Cluster;
use super::plan::{Activation, HostPlan};
use super::script::Script;
use super::ssh::Connection;
use super::survey::{ENDPOINT, GUARDIAN, NODE, REDIS};
use super::wanted::FileKind;
use crate::error::CliError;
use crate::output;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fs::File;
use twinsite_diagnostics::printable_document;
use twinsite_model::NodeName;

pub(super) struct Host<'a> {
    pub(super) connection: &'a Connection,
    pub(super) plan: HostPlan,
}

pub(super) fn run(hosts: &[Host<'_>], cluster: &Cluster<'_>) -> Result<(), CliError> {
    let (mut running, stopped): (Vec<_>, Vec<_>) =
        hosts.iter().partition(|host| host.plan.is_running);

    on_all(&stopped, |host| {
        host.install()?;
        host.copy_files()?;
        host.check()?;
        host.load_firewall()
    })?;

    if !stopped.is_empty() {
        // The running hosts must admit a new member before it starts.
        on_all(&running, Host::load_firewall)?;
        on_all(&stopped, Host::start)?;

        output::line("waiting for the nodes to join")?;
        let joined = cluster.wait(|now| {
            let mut nodes = stopped.iter().map(|host| &host.connection.node);
            nodes.find_map(|node| now.silence_of(node))
        });
        joined.map_err(|why| {
            CliError::Refused(format!(
                "{why}; on the hosts, see `journalctl --unit twinsite-node` and `twinsite check \
                 --config /etc/twinsite/node.toml --network`"
            ))
        })?;
        cluster.update_folder()?;
    }

    // A host that has failed before comes first, so that a repetition breaks no further host. The
    // owners come last, and their addresses move to hosts that are already updated.
    let owners = cluster.movable_addresses();
    running.sort_by_key(|host| {
        let is_owner = owners
            .iter()
            .any(|(_, owner)| owner == host.name().as_str());
        (!host.plan.is_unfinished, is_owner)
    });
    for host in running {
        let updated = host.update(cluster);
        updated.map_err(|why| CliError::Refused(host.failure(&why)))?;
    }
    Ok(())
}

/// Runs a step on several hosts in parallel.
fn on_all<'a>(
    hosts: &[&Host<'a>],
    step: impl Fn(&Host<'a>) -> Result<(), String> + Sync,
) -> Result<(), CliError> {
    let mut problems = vec![None; hosts.len()];
    std::thread::scope(|scope| {
        for (host, problem) in hosts.iter().zip(&mut problems) {
            scope.spawn(|| *problem = step(host).err().map(|why| host.failure(&why)));
        }
    });
    fail_with(problems.into_iter().flatten().collect())
}

/// Fails if there are problems. The last problem becomes the error, and the others are printed.
pub(super) fn fail_with(mut problems: Vec<String>) -> Result<(), CliError> {
    let Some(last) = problems.pop() else {
        return Ok(());
    };

    for problem in problems {
        anstream::eprintln!("twinsite: {}", printable_document(&problem));
    }
    Err(CliError::Refused(last))
}

impl Host<'_> {
    pub(super) const fn name(&self) -> &NodeName {
        &self.connection.node.name
    }

    fn failure(&self, why: &str) -> String {
        let why = why.trim_end_matches('.');
        format!(
            "{}: {why}. After the repair, run this command again",
            self.name()
        )
    }

    fn show(&self, activity: &str) {
        // A closed terminal must not stop the work in the middle of a host.
        output::line(&format!("{}: {activity}", self.name())).ok();
    }

    /// Runs calls that change the host.
    fn change(&self, add_calls: impl FnOnce(&mut Script)) -> Result<(), String> {
        let mut script = Script::of("begin_change", &[]);
        add_calls(&mut script);
        self.connection.run(&script).map(drop)
    }

    /// Installs the packages. It first records the work that is due, so that a repetition finds it.
    fn install(&self) -> Result<(), String> {
        let plan = &self.plan;
        self.change(|script| {
            script.call("record", &["due", plan.activation.as_str()]);
            if plan.manages_redis {
                script.call("record", &["redis", "managed"]);
            }
            if plan.dependencies.contains(&"redis-server") {
                script.call("prevent_default_redis", &[]);
            }
        })?;

        if !plan.dependencies.is_empty() {
            self.show(&format!("installing {}", plan.dependencies.join(", ")));
            self.change(|script| script.call("install_dependencies", &plan.dependencies))?;
        }

        if let Some(package) = &plan.package {
            self.show(&format!("installing twinsite {}", package.version));
            let file = File::open(&package.path).map_err(|error| error.to_string())?;
            self.connection.upload(file)?;
            self.change(|script| script.call("install_package", &[&package.checksum]))?;
        }
        Ok(())
    }

    fn copy_files(&self) -> Result<(), String> {
        let plan = &self.plan;
        if !plan.files.is_empty() {
            self.show("copying files");
        }

        // After an interruption, a file may have either version.
        let receipts = [plan.former_receipts.join(" "), plan.receipts.join(" ")].join(" ");
        self.change(|script| {
            script.call("record", &["files", &receipts]);
            for change in &plan.files {
                let path = change.file.path();
                if change.is_overwrite {
                    script.call("keep_copy", &[&path]);
                }

                let (mode, group) = change.file.access();
                let content = BASE64_STANDARD.encode(&change.file.content);
                script.call("put_file", &[&path, mode, group, &content]);
            }
        })
    }

    fn check(&self) -> Result<(), String> {
        self.change(|script| {
            // The check logs in to the local Redis, which may have the former password.
            if !self.plan.is_running && self.plan.activation == Activation::RestartWithRedis {
                script.call("control", &["restart", REDIS]);
            }
            script.call("check", &[]);
        })
    }

    fn load_firewall(&self) -> Result<(), String> {
        if !self.plan.loads_firewall {
            return Ok(());
        }

        self.show("loading the firewall");
        let ssh_port = self.connection.port.to_string();
        self.change(|script| script.call("load_firewall", &[&ssh_port]))
    }

    /// Starts the services of a host that is not a running member.
    fn start(&self) -> Result<(), String> {
        self.show("starting the services");
        self.change(|script| {
            // These services may have outlived the node, with former files.
            script.call("control", &["try-restart", GUARDIAN]);
            script.call("control", &["try-restart", NODE]);
            let has_new_credentials = self.plan.files.iter().any(|change| {
                matches!(
                    change.file.kind(),
                    FileKind::Identity | FileKind::RedisPassword
                )
            });
            if has_new_credentials || self.plan.is_unfinished {
                script.call("control", &["try-restart", ENDPOINT]);
            }

            self.enable_units(script);
            self.record_end(script);
        })
    }

    fn enable_units(&self, script: &mut Script) {
        for unit in &self.plan.units {
            script.call("enable_unit", &[unit]);
        }
    }

    fn record_end(&self, script: &mut Script) {
        script.call("record", &["files", &self.plan.receipts.join(" ")]);
        script.call("record", &["due", ""]);
    }

    /// Updates a running member.
    fn update(&self, cluster: &Cluster<'_>) -> Result<(), String> {
        if self.plan.is_empty() && self.plan.is_recorded() {
            return Ok(());
        }

        self.install()?;
        self.copy_files()?;
        if self.plan.activation >= Activation::Reload {
            self.replace_process(cluster)
                .map_err(|why| self.undo(&why))?;
        }

        self.load_firewall()?;
        self.change(|script| {
            if self.plan.installs_certificate() {
                script.call("install_certificate", &[]);
            }
            self.enable_units(script);
            self.record_end(script);
        })
    }

    /// Reloads or restarts the node, and waits until the cluster is as before.
    fn replace_process(&self, cluster: &Cluster<'_>) -> Result<(), String> {
        let node = &self.connection.node;
        self.check()?;
        let before = cluster.wait(|now| now.need_for(node))?;
        let mut owned = cluster.movable_addresses();
        owned.retain(|(_, owner)| owner == node.name.as_str());

        if self.plan.activation == Activation::Reload {
            self.show("reloading the node");
            self.change(|script| {
                script.call("control", &["restart", GUARDIAN]);
                script.call("control", &["reload", NODE]);
            })?;
        } else {
            // A stopped owner would leave its clients waiting for the provider.
            for (ip, _) in &owned {
                self.show(&format!("moving {ip} away"));
                if let Err(why) = cluster.switch_over(ip, None) {
                    // The new secret may be the repair that a move needs.
                    self.show(&why);
                }
            }
            self.show("restarting the node");
            self.change(|script| self.restart(script))?;
        }

        let returned = cluster.wait(|now| now.loss_since(&before, node));
        let after = returned.map_err(|why| format!("the node has not come back: {why}"))?;

        for (ip, _) in &owned {
            if !after.owned_by(node).contains(&ip.as_str()) {
                self.show(&format!("moving {ip} back"));
                if let Err(why) = cluster.switch_over(ip, Some(node)) {
                    self.show(&why);
                }
            }
        }
        Ok(())
    }

    /// A stopping node hands over the primary Redis, so Redis restarts while the node is stopped.
    fn restart(&self, script: &mut Script) {
        script.call("control", &["stop", NODE]);
        if self.plan.activation == Activation::RestartWithRedis {
            script.call("control", &["restart", REDIS]);
        }
        script.call("control", &["restart", GUARDIAN]);
        script.call("control", &["start", NODE]);
    }

    /// Puts the former files back after a failure, so that the node survives its next restart.
    /// Returns the failure's description.
    fn undo(&self, why: &str) -> String {
        let undone = self.change(|script| {
            for change in &self.plan.files {
                script.call("restore_file", &[&change.file.path()]);
            }
            script.call("record", &["files", &self.plan.former_receipts.join(" ")]);

            if self.plan.activation == Activation::RestartWithRedis {
                script.call("control", &["start", REDIS]);
            }
            script.call("control", &["start", GUARDIAN]);
            script.call("control", &["start", NODE]);
        });

        let why = why.trim_end_matches('.');
        if undone.is_ok() && !self.plan.files.is_empty() {
            format!("{why}. Its former files are back, and the later hosts are unchanged")
        } else {
            format!("{why}. The later hosts are unchanged")
        }
    }
}
