//! A cluster with many edge nodes. As real processes, a hundred of them need more than a small
//! machine.

use super::report::Run;
use super::run_seed::SimulationRun;
use crate::clock::{MS, TrueTime};
use crate::runtime::Executor;
use std::time::Duration;
use twinsite_model::NodeId;
use twinsite_model::spec::{NodeKind, NodeSpec};

/// Simulated time after which a wait fails.
const TIMEOUT: TrueTime = 300_000 * MS;

/// The simulated times of a cluster with edge nodes.
#[derive(Debug, Clone, Copy)]
pub struct EdgeTimes {
    /// Time from the start until every node has the state.
    pub start: Duration,
    /// Time from a kill of the owner until another node answers.
    pub takeover: Duration,
}

/// Starts five voters and `edges` edge nodes, and kills the owner. Before the kill, the cluster is
/// idle for `idle`, and `observe` is called at the start and the end of that time.
pub fn simulate_edges(
    edges: u16,
    idle: Duration,
    mut observe: impl FnMut(),
) -> Result<EdgeTimes, String> {
    let mut spec = super::plan::base();
    let first = spec.nodes[0].clone();
    let voters = spec.nodes.len() as u64;
    spec.nodes.extend((1..=edges).map(|number| {
        let mut node = NodeSpec {
            id: NodeId(voters + u64::from(number)),
            kind: NodeKind::Edge,
            ..first.clone()
        };
        node.name = format!("edge-{number}").parse().expect("the name is valid");
        node.peer.set_port(10_000 + number);
        node.api.set_port(20_000 + number);
        node.http
            .iter_mut()
            .for_each(|address| address.set_port(30_000 + number));
        node
    }));

    let run = Run::of(1);
    run.inside(|| {
        let mut cluster = SimulationRun::calm(&run, spec);
        let all_know_the_owner = |cluster: &SimulationRun| {
            let ip = &cluster.plan.spec.floating_ips[0].name;
            let knows = |node: &super::world::node::Node| {
                node.peek(|raft| raft.state().owner(ip).is_some()) == Some(true)
            };
            cluster.answering().is_some() && cluster.nodes.iter().all(knows)
        };
        wait(&mut cluster, "the start", all_know_the_owner)?;

        let start = Duration::from_nanos(Executor::now());
        // The leadership moves away from the owner's site.
        cluster.pass(TIMEOUT / 20)?;
        observe();
        cluster.pass(idle.as_secs() * 1_000 * MS)?;
        observe();

        let killed = cluster
            .kill_owner()
            .ok_or("the idle cluster lost its owner")?;
        let takeover = wait(&mut cluster, "the takeover", |cluster| {
            cluster.answering().is_some_and(|node| node != killed)
        })?;
        cluster.net.close();
        Ok(EdgeTimes { start, takeover })
    })
}

fn wait(
    cluster: &mut SimulationRun,
    what: &str,
    is_done: impl Fn(&SimulationRun) -> bool,
) -> Result<Duration, String> {
    let began = Executor::now();
    while !is_done(cluster) {
        if Executor::now() - began > TIMEOUT {
            return Err(format!("{what} timed out"));
        }
        cluster.pass(MS)?;
    }
    Ok(Duration::from_nanos(Executor::now() - began))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edge_nodes_join_and_do_not_delay_a_takeover() {
        let times = simulate_edges(10, Duration::from_secs(1), || ()).unwrap();
        assert!(
            times.start < Duration::from_secs(5),
            "one round adds all edge nodes: {times:?}"
        );
        assert!(times.takeover < Duration::from_secs(1), "{times:?}");
    }
}
