//! Tests whether the media ports of a candidate's site answer the nodes at other sites.
//!
//! A firewall may hide a closed port, so silence alone proves no fault. It does if another site
//! answers, or if this site once did.

use super::{Candidate, Gap, Test};
use crate::evidence::view::View;
use crate::report::MediaReply;
use std::collections::BTreeMap;
use twinsite_model::spec::{AnnounceMode, SiteSpec};
use twinsite_model::{SiteName, Verdict};

fn site<'a>(candidate: &Candidate<'a>) -> Option<&'a SiteSpec> {
    let view = &candidate.view;
    view.spec.site(view.site_of(candidate.node())?)
}

pub(super) fn is_part(candidate: &Candidate<'_>) -> bool {
    candidate.view.spec.media.enabled && site(candidate).is_some_and(|it| it.announced_ip.is_some())
}

pub(super) fn test(candidate: &Candidate<'_>) -> Test {
    let view = &candidate.view;
    let Some((site, address)) = site(candidate).and_then(|it| Some((it, it.announced_ip?))) else {
        return Test::pending("the site announces no address");
    };

    let uses_floating_ip = view.spec.media.forward || site.announce == AnnounceMode::Floating;
    if uses_floating_ip && candidate.is_owner() {
        return at_floating_ip(candidate);
    }
    if view.spec.media.forward {
        return Test::Untestable(Gap::new(
            "only the owner forwards media",
            "move the address there once",
        ));
    }

    let Some(reply) = reply_of(view, &site.name) else {
        return Test::pending("no node at another site has probed a healthy instance");
    };
    let sites = view.spec.sites.iter();
    let better = sites
        .filter(|other| other.name != site.name)
        .find(|other| reply_of(view, &other.name) > Some(reply));

    // The configuration that twinsite gives an instance always answers.
    let must_answer = view.spec.media.server.is_some();
    let ports = view.spec.media.ports;
    match (reply, better) {
        (MediaReply::Answered, _) => candidate.probed(),
        (_, Some(better)) => Test::Fails(format!(
            "the media ports of {} do not answer at {address}, while those of {} do; open UDP \
             {ports} there, and check `announced_ip` and the instances' config.js",
            site.name, better.name
        )),
        (MediaReply::Closed, None) if !must_answer => candidate.probed(),
        (MediaReply::Closed | MediaReply::Missing, None) => Test::Unanswered(Gap::new(
            format!("no probe gets an answer at {address}"),
            "let UDP and its ICMP errors pass at `media.ports`, and use the rendered config.js",
        )),
    }
}

/// The alarm `media-lost` judges these probes.
fn at_floating_ip(candidate: &Candidate<'_>) -> Test {
    let view = &candidate.view;
    let far = view
        .heard_reports()
        .filter(|report| view.site_of(report.node) != view.site_of(candidate.node()));
    let results: Vec<_> = far
        .filter_map(|report| report.floating_ips.get(&candidate.ip.name)?.media.as_ref())
        .collect();

    let mut lost = results.iter().flat_map(|media| media.lost.keys());
    if lost.any(|upstream| view.state.verdict(upstream) != Verdict::Unhealthy) {
        Test::Down("media to the floating IP is lost; `twinsite status` names the instances")
    } else if results.iter().any(|media| media.reached > 0) {
        candidate.probed()
    } else {
        Test::Untestable(Gap::new(
            "no instance answers at the floating IP",
            "use the rendered config.js",
        ))
    }
}

/// Returns the worst reply among a site's healthy instances. For each instance, the best prober
/// counts, because a prober may have a fault itself.
fn reply_of(view: &View<'_>, site: &SiteName) -> Option<MediaReply> {
    let mut best = BTreeMap::new();
    let replies = view
        .heard_reports()
        .filter_map(|report| report.parts.as_ref())
        .flat_map(|parts| &parts.media);
    for (upstream, reply) in replies {
        let is_at_site = view.index.upstream_site(upstream) == Some(site);
        if is_at_site && view.state.verdict(upstream) == Verdict::Healthy {
            let known = best.entry(upstream).or_insert(*reply);
            *known = (*known).max(*reply);
        }
    }

    // A host limits the rate of its ICMP errors, so one of them speaks for all its ports.
    if best.values().any(|reply| *reply == MediaReply::Closed) {
        return Some(MediaReply::Closed);
    }
    best.into_values().min()
}
