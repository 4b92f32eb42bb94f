//! Faults other than signals: those of hosts, disks, instance responses and Redis.

use super::actions::{StepError, list};
use super::run::Run;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::{Hosts, NetworkFaultStep, Processes, RedisAction, Upstream};
use twinsite_model::NodeName;

impl Run<'_> {
    /// Resolves the hosts to their nodes and records these as victims.
    async fn hosts(&mut self, hosts: &Hosts) -> Vec<NodeName> {
        let nodes = self
            .hit(&Processes {
                nodes: Some(hosts.nodes.clone()),
                ..Processes::default()
            })
            .await;
        let name = |process| {
            if let ProcessName::Node(name) = process {
                Some(name)
            } else {
                None
            }
        };
        nodes.into_iter().filter_map(name).collect()
    }

    pub(super) async fn cut_hosts(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!("cut: the hosts of {}", list(&nodes)));
        for node in &nodes {
            self.backend.cut_host(node)?;
        }
        Ok(())
    }

    pub(super) async fn break_networks(
        &mut self,
        fault: &NetworkFaultStep,
    ) -> Result<(), StepError> {
        let nodes = self
            .hosts(&Hosts {
                nodes: fault.nodes.clone(),
            })
            .await;
        self.record_action(format!("{}: the hosts of {}", fault.kind, list(&nodes)));
        for node in &nodes {
            self.backend.add_network_fault(node, fault.kind)?;
        }
        Ok(())
    }

    /// Freezes the guardians first, because a running guardian would kill its frozen node.
    pub(super) async fn freeze_hosts(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!(
            "SIGSTOP of all processes on the hosts of {}",
            list(&nodes)
        ));
        let guardians = nodes.iter().cloned().map(ProcessName::Guardian);
        for process in guardians.chain(nodes.iter().cloned().map(ProcessName::Node)) {
            self.backend.freeze(&process)?;
        }
        Ok(())
    }

    pub(super) async fn flush_firewalls(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!(
            "nft flush ruleset on the hosts of {}",
            list(&nodes)
        ));
        for node in &nodes {
            self.backend.flush_firewall(node)?;
        }
        Ok(())
    }

    pub(super) async fn close_ports(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!(
            "drop client traffic to the hosts of {}",
            list(&nodes)
        ));
        for node in &nodes {
            self.backend.set_port_closed(node, true)?;
        }
        Ok(())
    }

    pub(super) async fn open_ports(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        self.status().await;
        let nodes = self.roles.nodes(&hosts.nodes);
        self.record_action(format!(
            "allow client traffic to the hosts of {}",
            list(&nodes)
        ));
        for node in &nodes {
            self.backend.set_port_closed(node, false)?;
        }
        Ok(())
    }

    pub(super) async fn end_certificates(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!(
            "expire the client-facing certificate on the hosts of {}",
            list(&nodes)
        ));
        for node in &nodes {
            self.backend.end_certificate(node)?;
        }
        Ok(())
    }

    pub(super) async fn fill_disks(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        let nodes = self.hosts(hosts).await;
        self.record_action(format!("fill the disks of {}", list(&nodes)));
        for node in &nodes {
            self.backend.set_disk_full(node, true)?;
        }
        Ok(())
    }

    pub(super) async fn free_disks(&mut self, hosts: &Hosts) -> Result<(), StepError> {
        self.status().await;
        let nodes = self.roles.nodes(&hosts.nodes);
        self.record_action(format!("free space on the disks of {}", list(&nodes)));
        for node in &nodes {
            self.backend.set_disk_full(node, false)?;
        }
        Ok(())
    }

    pub(super) fn upstream(&mut self, upstream: &Upstream) -> Result<(), StepError> {
        let instances = self
            .roles
            .instances(&upstream.instances, &self.recorder.tunnels());
        self.roles.instances_hit.extend(instances.iter().cloned());
        self.record_action(format!(
            "response mode of {}: {}",
            list(&instances),
            upstream.answer
        ));
        for instance in &instances {
            self.backend.set_answers(instance, upstream.answer)?;
        }
        Ok(())
    }

    pub(super) async fn redis(&mut self, action: RedisAction) -> Result<(), StepError> {
        let redis = ProcessName::Redis;
        match action {
            RedisAction::Kill => {
                self.record_action("kill -9: redis".to_owned());
                self.backend.kill(&[redis]).await?;
                self.redis_refuses = false; // a restarted Redis is a primary
            }
            RedisAction::Start => {
                self.record_action("start: redis".to_owned());
                self.backend.start(&redis)?;
            }
            RedisAction::Freeze => {
                self.record_action("SIGSTOP: redis".to_owned());
                self.backend.freeze(&redis)?;
            }
            RedisAction::Thaw => {
                self.record_action("SIGCONT: redis".to_owned());
                self.backend.thaw(&redis)?;
            }
            RedisAction::Flush => {
                self.record_action("flush redis".to_owned());
                self.backend.flush_redis().await?;
            }
            RedisAction::Replica => {
                self.record_action("redis becomes a replica without a primary".to_owned());
                self.backend.set_redis_replica(true).await?;
                self.redis_refuses = true;
            }
            RedisAction::Promote => {
                self.record_action("redis is a primary again".to_owned());
                self.backend.set_redis_replica(false).await?;
                self.redis_refuses = false;
            }
        }
        Ok(())
    }
}
