//! Lists the untested parts of the clients' path. Such a part is no fault, so it changes no grade.

use crate::evidence::grade;
use crate::evidence::proofs::{self, Finding};
use crate::evidence::view::View;
use twinsite_model::spec::FloatingIpSpec;

/// Returns one line for each untested part of an address.
pub(super) fn lines(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<String> {
    // A silent or faulty node has a problem that says more.
    let nodes = view.spec.candidates(ip).map(|node| node.id);
    let sound = nodes
        .filter(|node| view.contact(*node).is_heard() && grade::fault(view, ip, *node).is_none());

    let proofs = sound.flat_map(|node| proofs::at(view, ip, node));
    let lines = proofs.filter_map(|proof| {
        let Finding::Untested(gap) = proof.finding else {
            return None;
        };
        let node = view.name(proof.node);
        Some(format!("{} at {node}: {}", proof.part, gap.why))
    });
    lines.collect()
}
