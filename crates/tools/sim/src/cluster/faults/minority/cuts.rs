//! Every way to cut the links between three or five voters, and to close their peer ports.

use super::{Case, FIVE_VOTERS, Impairment, THREE_VOTERS};
use crate::cluster::report::{Run, SeedReport};
use std::collections::BTreeSet;
use std::fmt;

/// A cut link, as the indexes of its sender and its receiver.
type Link = (usize, usize);

/// The indexes of the two standbys at the second site of five voters. They can swap their roles.
const TWINS: [usize; 2] = [2, 3];

/// One set of cut links, with one place of the leader and one kind of address.
#[derive(Debug, Clone)]
pub struct CutCase(Case);

impl CutCase {
    /// Runs the case with the timing that `run` draws.
    pub fn execute(&self, run: &Run) -> SeedReport {
        run.guarded(|| self.0.execute(run))
    }
}

impl fmt::Display for CutCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(case) = self;
        let kind = if case.is_routed { "routed" } else { "shared" };
        let leader = case.voters[case.leader];
        write!(
            f,
            "{} voters, {kind}, leader {leader}, cut",
            case.voters.len()
        )?;

        for (from, impairment) in &case.impairments {
            let from = case.voters[*from];
            match impairment {
                Impairment::CutTo(to) => write!(f, " {from}>{}", case.voters[*to])?,
                Impairment::ClosedTo(to) => write!(f, " calls {}>{from}", case.voters[*to])?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns all cases. Three voters lose each direction of a link separately, and five voters lose
/// both together. Of two cases that differ only by a swap of the twins, one is left out.
pub fn cut_cases() -> Vec<CutCase> {
    let three = subsets(&links(3)).flat_map(|cut| (0..3).map(move |leader| (leader, cut.clone())));
    let three = three.map(|(leader, cut)| (THREE_VOTERS, leader, cut));

    let mut pairs = links(5);
    pairs.retain(|(from, to)| from < to);
    let five = subsets(&pairs)
        .map(|cut| cut.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect())
        .flat_map(|cut: BTreeSet<_>| (0..5).map(move |leader| (leader, cut.clone())))
        .filter(|case| *case <= with_twins_swapped(case))
        .map(|(leader, cut)| (FIVE_VOTERS, leader, cut));

    let cuts = three.chain(five).map(|(voters, leader, cut)| {
        let impairments = cut.iter().map(|(from, to)| (*from, Impairment::CutTo(*to)));
        (voters, leader, impairments.collect())
    });

    let mut cases = Vec::new();
    for (voters, leader, impairments) in cuts.chain(closed_ports()) {
        cases.extend([false, true].map(|is_routed| {
            CutCase(Case {
                is_routed,
                leader,
                impairments: impairments.clone(),
                ..Case::healthy(voters)
            })
        }));
    }
    cases
}

/// Returns the voters, the leader and the impairments of each case with closed ports. Each of three
/// voters is closed to each other one separately. Of five voters, any group is closed to the rest, as
/// behind one firewall or NAT.
fn closed_ports() -> impl Iterator<Item = (&'static [u64], usize, Vec<(usize, Impairment)>)> {
    let three = subsets(&links(3))
        .skip(1)
        .map(|closed| (THREE_VOTERS, closed));
    let five = (1..31_u32).map(|group| {
        let is_inside = |node: usize| group >> node & 1 == 1;
        let inwards = links(5).into_iter();
        let inwards = inwards.filter(|(server, caller)| is_inside(*server) && !is_inside(*caller));
        (FIVE_VOTERS, inwards.collect())
    });

    three.chain(five).flat_map(|(voters, closed)| {
        let closed = closed.into_iter();
        let impairments: Vec<_> = closed
            .map(|(server, caller)| (server, Impairment::ClosedTo(caller)))
            .collect();
        (0..voters.len()).map(move |leader| (voters, leader, impairments.clone()))
    })
}

/// Returns both directions of each link between this many nodes.
fn links(nodes: usize) -> Vec<Link> {
    let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to).collect()
}

fn subsets(links: &[Link]) -> impl Iterator<Item = BTreeSet<Link>> + use<> {
    let links = links.to_vec();
    (0..1_u32 << links.len()).map(move |bits| {
        let chosen = links
            .iter()
            .enumerate()
            .filter(|(bit, _)| bits >> bit & 1 == 1);
        chosen.map(|(_, link)| *link).collect()
    })
}

fn with_twins_swapped((leader, cut): &(usize, BTreeSet<Link>)) -> (usize, BTreeSet<Link>) {
    let [one, other] = TWINS;
    let swap = |node: usize| match node {
        _ if node == one => other,
        _ if node == other => one,
        _ => node,
    };
    let swapped = cut.iter().map(|(from, to)| (swap(*from), swap(*to)));
    (swap(*leader), swapped.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_swap_of_the_twins_is_the_only_reduction() {
        let of_three = 64 * 3;
        // A swap leaves 128 sets and three places of the leader as they are.
        let of_five = 1_024 * 5 / 2 + 128 * 3 / 2;
        let closed = 63 * 3 + 30 * 5;
        assert_eq!(cut_cases().len(), 2 * (of_three + of_five + closed));
    }
}
