//! Moves an application with `policy.one_site` to another site.
//!
//! A move closes the clients' connections, and loses what the application keeps in memory. So the
//! application stays for as long as its site serves, and never returns by itself.

use crate::evidence::application::{better_site, deciding_node, upstreams_in_use};
use crate::evidence::view::View;
use crate::report::ProbeReply;
use twinsite_model::{BootTime, Command, SiteName, UpstreamName};

#[derive(Debug)]
pub(crate) enum ApplicationDecision {
    Stay,
    /// Another site has been better since this time, but the fault may still pass.
    Wait {
        since: BootTime,
        until: BootTime,
    },
    Move(Box<Command>),
}

/// `worse_since` is the `since` of the previous decision, if that was to wait.
pub(crate) fn decide(view: &View<'_>, worse_since: Option<BootTime>) -> ApplicationDecision {
    let (Some(site), Some(owner)) = (&view.state.application_site, deciding_node(view)) else {
        return ApplicationDecision::Stay;
    };

    // Without a quorum, the owner has already taken its clients elsewhere.
    let report = view.contact(owner).heard();
    let own_site = report.and_then(|report| report.application_site.as_ref());
    if let Some(to) = own_site.filter(|own_site| *own_site != site) {
        let owner = view.name(owner);
        return ApplicationDecision::Move(Box::new(Command::MoveApplication {
            to: to.clone(),
            why: format!("upstreams at {site} failed the probes of {owner} without a quorum"),
        }));
    }

    let Some(better) = better_site(view, owner) else {
        return ApplicationDecision::Stay;
    };

    // A cut between the sites may be short. And a fault of a shared database makes the probes of
    // all sites fail and recover, one after the other.
    // The wait ends before the long delay, after which the address would leave this owner too.
    let since = worse_since.unwrap_or(view.now);
    let until = since + view.long_delay() / 2;
    if better.repairs_failure && view.now < until && !is_gone(view, site) {
        return ApplicationDecision::Wait { since, until };
    }

    let why = if better.repairs_failure {
        format!(
            "upstreams at {site} fail the probes of {}",
            view.name(owner)
        )
    } else {
        format!("the upstreams at {site} are drained")
    };
    ApplicationDecision::Move(Box::new(Command::MoveApplication {
        to: better.name.clone(),
        why,
    }))
}

/// Whether a pool has no upstream at the site that accepts a connection from any node.
fn is_gone(view: &View<'_>, site: &SiteName) -> bool {
    // A node whose first report is still on its way may reach them.
    if view.awaits_first_reports(view.serving_nodes()).is_some() {
        return false;
    }

    let observers = view.observers();
    let is_unreached = |upstream: &UpstreamName| {
        observers.iter().all(|node| {
            let vote = view.leader_term.health_votes.get(*node, upstream);
            vote.is_some_and(|it| !it.healthy && it.failed.reply == ProbeReply::Unreached)
        })
    };

    let mut pools = view.index.routes.pools_at_one_site();
    pools.any(|pool| {
        let in_use = upstreams_in_use(view, pool, site);
        let is_here = in_use
            .clone()
            .all(|it| view.index.upstream_site(it) == Some(site));
        let can_move = in_use.clone().count() < pool.upstreams.len();
        is_here && can_move && in_use.into_iter().all(is_unreached)
    })
}
