//! HAProxy and keepalived on the hosts of a lab, in place of its nodes and guardians.

use crate::error::BenchError;
use crate::rig::Rig;
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;
use twinsite_drill::process_name::ProcessName;
use twinsite_lab::lab::{INTERFACE, on_host};
use twinsite_lab::layout::{HTTPS_PORT, Layout};
use twinsite_lab::process::Children;
use twinsite_model::NodeName;

/// Time in which the host with the higher priority wins.
const ELECTION: Duration = Duration::from_secs(2);

pub(super) struct HaproxyPair(Children);

impl HaproxyPair {
    /// `owner` gets the address.
    pub(super) async fn replace_nodes(
        rig: &mut Rig,
        program: &Path,
        owner: &NodeName,
    ) -> Result<Self, BenchError> {
        let layout = rig.cluster.layout().clone();
        let folder = rig.cluster.directory().to_owned();
        let mut replaced = rig.cluster.processes();
        replaced.retain(|process| !matches!(process, ProcessName::Instance(_)));
        rig.cluster.kill_all(&replaced).await?;
        rig.lab
            .iter()
            .try_for_each(|lab| lab.clear_hosts(layout.floating.ip()))?;

        let write = |name: &str, text: String| {
            fs::write(folder.join(name), text)
                .map(|()| folder.join(name))
                .map_err(BenchError::io(name))
        };
        fs::copy(folder.join("tls.key"), folder.join("tls.pem.key"))
            .map_err(BenchError::io("tls.key"))?;

        // Three keys of 48 bytes, in base64.
        write(
            "tickets",
            ["A", "B", "C"]
                .map(|digit| digit.repeat(64) + "\n")
                .concat(),
        )?;

        let config = write("haproxy.cfg", haproxy_config(&layout, owner, &folder))?;
        let mut children = Children::new().map_err(BenchError::io("the peers' processes"))?;

        for host in layout
            .nodes
            .iter()
            .filter(|node| node.kind.may_own())
            .map(|node| &node.name)
        {
            let mut haproxy = Command::new(program);
            let mut keepalived = Command::new("keepalived");
            haproxy.args(["-db", "-f"]).arg(&config);
            let vrrp = write(
                &format!("{host}.conf"),
                keepalived_config(&layout, host == owner),
            )?;
            keepalived
                .args(["--dont-fork", "--log-console", "--vrrp", "--use-file"])
                .arg(&vrrp);
            keepalived
                .arg("--pid")
                .arg(vrrp.with_extension("pid"))
                .arg("--vrrp_pid")
                .arg(vrrp.with_extension("vrrp"));

            for (name, command) in [
                (ProcessName::Node(host.clone()), haproxy),
                (ProcessName::Guardian(host.clone()), keepalived),
            ] {
                children.spawn(
                    &name,
                    on_host(host.as_str(), &command),
                    &rig.cluster.log(&name),
                    false,
                )?;
            }
        }

        tokio::time::sleep(ELECTION).await;
        Ok(Self(children))
    }

    pub(super) fn processes(&self) -> Vec<(ProcessName, u32)> {
        self.0.pids().all()
    }

    /// Kills HAProxy, and stops keepalived after its exit, as `BindsTo=` in a unit does. A check
    /// script would be slower.
    pub(super) async fn kill(&mut self, host: &NodeName) -> Result<(), BenchError> {
        self.0.kill(&ProcessName::Node(host.clone())).await?;
        Ok(self
            .0
            .signal(&ProcessName::Guardian(host.clone()), Signal::TERM)?)
    }

    pub(super) async fn stop(mut self) {
        self.0.end_all().await;
    }
}

/// The rooms are at the first owner's site, as with twinsite.
fn haproxy_config(layout: &Layout, owner: &NodeName, folder: &Path) -> String {
    let folder = folder.display();
    let mut text = format!(
        "global
  maxconn 9500
listen meeting
  mode http
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  timeout tunnel 600s
  bind :{HTTPS_PORT} ssl crt {folder}/tls.pem tls-ticket-keys {folder}/tickets
  balance url_param roomId
  hash-type consistent
  option forwardfor
  option httpchk GET /health
"
    );

    for instance in &layout.instances {
        let role = if layout
            .node(owner)
            .is_some_and(|node| node.site == instance.site)
        {
            ""
        } else {
            " backup"
        };
        text += &format!(
            "  server {} {} check{role}\n",
            instance.name, instance.address
        );
    }
    text
}

fn keepalived_config(layout: &Layout, is_first: bool) -> String {
    format!(
        "global_defs {{\n\
         vrrp_version 3\n\
         }}\n\
         vrrp_instance floating {{\n\
         interface {INTERFACE}\n\
         virtual_router_id 51\n\
         priority {}\n\
         advert_int 0.1\n\
         virtual_ipaddress {{\n\
         {}/32\n\
         }}\n\
         }}\n",
        if is_first { 250 } else { 200 },
        layout.floating.ip()
    )
}
