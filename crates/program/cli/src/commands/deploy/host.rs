//! The steps that change one host.

use super::cluster::{Cluster, Snapshot};
use super::plan::{Activation, HostPlan};
use super::script::Script;
use super::ssh::Connection;
use super::survey::{ENDPOINT, GUARDIAN, NODE, REDIS};
use super::wanted::FileKind;
use crate::output;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fs::File;
use twinsite_model::NodeName;

pub(super) struct Host<'a> {
    pub(super) connection: &'a Connection,
    pub(super) plan: HostPlan,
}

impl Host<'_> {
    pub(super) const fn name(&self) -> &NodeName {
        &self.connection.node.name
    }

    pub(super) fn failure(&self, why: &str) -> String {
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
    pub(super) fn install(&self) -> Result<(), String> {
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

    pub(super) fn copy_files(&self) -> Result<(), String> {
        let plan = &self.plan;
        if !plan.files.is_empty() {
            self.show("copying files");
        }

        let changes = |kind| plan.files.iter().any(|change| change.file.kind() == kind);

        // After an interruption, a file may have either version.
        let receipts = [plan.former_receipts.join(" "), plan.receipts.join(" ")].join(" ");
        self.change(|script| {
            script.call("record", &["files", &receipts]);
            if changes(FileKind::InstanceConfig) {
                script.call("add_meeting_user", &[]);
            }
            for change in &plan.files {
                let path = change.file.path();
                if change.is_overwrite {
                    script.call("keep_copy", &[&path]);
                }

                let (mode, group) = change.file.access();
                let content = BASE64_STANDARD.encode(&change.file.content);
                script.call("put_file", &[&path, mode, group, &content]);
            }
            if changes(FileKind::InstanceUnit) {
                script.call("read_units", &[]);
            }
        })
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.change(|script| {
            // The check logs in to the local Redis, which may have the former password.
            if !self.plan.is_running && self.plan.activation == Activation::RestartWithRedis {
                script.call("control", &["restart", REDIS]);
            }
            script.call("check", &[]);
        })
    }

    pub(super) fn load_firewall(&self) -> Result<(), String> {
        if !self.plan.loads_firewall {
            return Ok(());
        }

        self.show("loading the firewall");
        let ssh_port = self.connection.port.to_string();
        self.change(|script| script.call("load_firewall", &[&ssh_port]))
    }

    /// Starts the services of a host that is not a running member.
    pub(super) fn start(&self) -> Result<(), String> {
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
            if has_new_credentials || self.plan.overdue.is_some() {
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
        let replaced = self.plan.replaced_receipts.join(" ");
        script.call("record", &["replaced", &replaced]);
        script.call("record", &["files", &self.plan.receipts.join(" ")]);
        script.call("record", &["due", ""]);
    }

    /// Updates a running member.
    pub(super) fn update(&self, cluster: &Cluster<'_>) -> Result<(), String> {
        if self.plan.is_empty() && self.plan.is_recorded() {
            return Ok(());
        }

        // An installed package cannot be taken back, and the next start would use it.
        if self.plan.package.is_some() {
            self.show("waiting until the cluster can spare this node");
            cluster.wait(|now| now.need_for(&self.connection.node))?;
        }

        self.install()?;
        self.copy_files()?;
        if self.plan.activation >= Activation::Reload {
            self.replace_process(cluster)?;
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
        let mut owned = cluster.movable_addresses();
        owned.retain(|(_, owner)| owner == node.name.as_str());
        let owned: Vec<_> = owned.iter().map(|(ip, _)| ip.as_str()).collect();

        let prepared = self.prepare(cluster, &owned);
        let before = prepared.map_err(|why| self.undo(&why, || self.start_again()))?;
        let activated = self.activate();
        activated.map_err(|why| self.undo(&why, || self.start_again()))?;

        self.show("waiting for the node to come back");
        let returned = cluster.wait(|now| now.loss_since(&before, node));
        let after = returned.map_err(|why| {
            let why = format!("the node has not come back: {why}");
            self.undo(&why, || self.activate_again(cluster))
        })?;

        for ip in owned {
            if !after.owned_by(node).contains(&ip) {
                self.show(&format!("moving {ip} back"));
                cluster.move_back(ip, node).map_err(|why| {
                    format!(
                        "the node is updated, but {ip} has not returned to it ({why}); run \
                         `twinsite switchover --ip {ip} --to {}`, and deploy again",
                        node.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Makes sure that the node can be replaced without an outage. Returns the cluster's state.
    fn prepare(&self, cluster: &Cluster<'_>, owned: &[&str]) -> Result<Snapshot, String> {
        let node = &self.connection.node;
        // The check logs in to the local Redis, and must not block the repair of that server.
        if self.plan.activation != Activation::RestartWithRedis {
            self.check()?;
        }

        if self.plan.package.is_none() {
            self.show("waiting until the cluster can spare this node");
        }
        let before = cluster.wait(|now| now.need_for(node))?;
        if self.plan.activation == Activation::Reload {
            return Ok(before);
        }

        let refusal = |why: String| {
            format!(
                "a restart would interrupt the service ({why}); make a switchover possible, or \
                 accept the outage and stop twinsite-node there"
            )
        };
        for ip in owned {
            self.show(&format!("moving {ip} away"));
            let moved = cluster.switch_over(ip, None).map_err(refusal)?;
            if moved.owned_by(node).contains(ip) {
                return Err(refusal(format!("the move of {ip} has failed")));
            }
        }
        cluster.wait(|now| now.clients_at(node)).map_err(refusal)?;
        Ok(before)
    }

    fn activate(&self) -> Result<(), String> {
        if self.plan.activation == Activation::Reload {
            self.show("reloading the node");
            return self.change(|script| {
                script.call("control", &["restart", GUARDIAN]);
                script.call("control", &["reload-or-restart", NODE]);
            });
        }

        // A stopping node hands over the primary Redis, so Redis restarts while the node is
        // stopped.
        self.show("restarting the node");
        self.change(|script| {
            script.call("control", &["stop", NODE]);
            if self.plan.activation == Activation::RestartWithRedis {
                script.call("control", &["restart", REDIS]);
            }
            script.call("control", &["restart", GUARDIAN]);
            script.call("control", &["start", NODE]);
        })
    }

    /// Starts the services that a failed activation may have left stopped.
    fn start_again(&self) -> Result<(), String> {
        self.change(|script| {
            if self.plan.activation == Activation::RestartWithRedis {
                script.call("control", &["start", REDIS]);
            }
            script.call("control", &["start", GUARDIAN]);
            script.call("control", &["start", NODE]);
        })
    }

    /// Replaces the node once more, unless the cluster has come to depend on it.
    fn activate_again(&self, cluster: &Cluster<'_>) -> Result<(), String> {
        let node = &self.connection.node;
        let now = cluster.snapshot().map_err(|error| error.to_string())?;
        let is_heard = now.silence_of(node).is_none();
        let mut owners = cluster.movable_addresses().into_iter();
        let is_owner = owners.any(|(_, owner)| owner == node.name.as_str());

        let has_clients = is_owner || now.clients_at(node).is_some();
        let would_interrupt = has_clients && self.plan.activation != Activation::Reload;
        if is_heard && (would_interrupt || now.need_for(node).is_some()) {
            return Err("the cluster cannot spare the node for another restart".to_owned());
        }
        self.activate()
    }

    /// Puts the former files back after a failure. `resume` lets the services run with those files.
    /// Returns the description of the failure and of the host's state.
    fn undo(&self, why: &str, resume: impl FnOnce() -> Result<(), String>) -> String {
        let plan = &self.plan;
        let restored = self.change(|script| {
            for change in &plan.files {
                script.call("restore_file", &[&change.file.path()]);
            }
            script.call("record", &["files", &plan.former_receipts.join(" ")]);
        });
        let undone = restored.and_then(|()| resume()).and_then(|()| {
            let due = plan.activation_after_undo().as_str();
            self.change(|script| script.call("record", &["due", due]))
        });

        let mut sentences = vec![why.trim_end_matches('.').to_owned()];
        match undone {
            Ok(()) if plan.files.is_empty() => {}
            Ok(()) => sentences.push("Its former files are back".to_owned()),
            Err(error) => sentences.push(format!("The change is not fully undone: {error}")),
        }
        if plan.package.is_some() {
            let text = "The new package stays installed, until you deploy another";
            sentences.push(text.to_owned());
        }
        sentences.push("The later hosts are unchanged".to_owned());
        sentences.join(". ")
    }
}
