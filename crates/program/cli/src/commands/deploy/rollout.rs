//! Carries out the hosts' plans. Stopped hosts are set up together, and running hosts one at a
//! time.

use super::cluster::Cluster;
use super::host::Host;
use crate::error::CliError;
use crate::output;
use twinsite_diagnostics::printable_document;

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
        (host.plan.overdue.is_none(), is_owner)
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
