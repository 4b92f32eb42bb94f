//! Checks the announcements of meeting instances:
//!
//! * A floating address is announced only at a site that answered for it, under a token as new as
//!   the agreed one.
//! * An older announcement never follows a newer one.
//! * The final announcements match the agreed owners.

use super::oracle::Oracle;
use crate::clock::{TrueTime, nanos};
use crate::cluster::world::instances::{Files, WriteRecord};
use crate::cluster::world::probe_model::ProbeModel;
use crate::cluster::world::provider::SimProvider;
use crate::violation::Rule;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::spec::AnnounceMode;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, SiteName, State, Timing};

/// Maximum age of the routing behind an announcement: its validity at the observer, plus its
/// delivery through the leader.
fn routing_age_max(timing: &Timing) -> TrueTime {
    nanos(4 * timing.provider_call + 2 * timing.lease + Duration::from_secs(3))
}

/// Checks a write. `clock_gap`: longest time for which a clock was stopped, which its node cannot
/// measure.
pub(crate) fn check(
    written: &WriteRecord,
    spec: &ClusterSpec,
    (provider, sight): (&SimProvider, &ProbeModel),
    clock_gap: TrueTime,
    now: TrueTime,
    oracle: &mut Oracle,
) {
    let WriteRecord {
        upstream,
        site,
        by,
        wanted,
        decided,
        newest,
        answered,
    } = written;

    if let Some(newest) = newest.filter(|newest| *newest > wanted.token) {
        let detail = format!(
            "{upstream}: {by} writes under {} after {newest}",
            wanted.token
        );
        oracle.report(Rule::AnnouncedGrows, now, detail);
    }

    let Some(ip) = spec
        .first_entrances()
        .find(|ip| ip.address == Some(wanted.address))
    else {
        return;
    };
    if provider.routes(&ip.name) {
        let is_there = |node: NodeId| sight.is_at(node, site);
        if !provider.has_routed(
            &ip.name,
            decided.saturating_sub(routing_age_max(&spec.timing()) + clock_gap),
            is_there,
        ) {
            let detail = format!(
                "{upstream} is given {} by {by}, but that address was not routed to {site}",
                ip.name
            );
            oracle.report(Rule::AnnouncedFollows, now, detail);
        }
        return;
    }

    let agreed = oracle.agreed.at(wanted.token, &ip.name);
    if answered.is_none() || *answered < agreed {
        let detail = format!(
            "{upstream} is given {} by {by} under {}; the address was owned under {agreed:?}, \
             but last served at {site} under {answered:?}",
            ip.name, wanted.token
        );
        oracle.report(Rule::AnnouncedFollows, now, detail);
    }
}

/// Describes the first instance of these sites whose announced or agreed address is wrong.
pub(crate) fn misannounced(
    files: &Files,
    state: &State,
    sites: &BTreeSet<SiteName>,
) -> Option<String> {
    let spec = state.spec.as_ref()?;
    let mut tended = files
        .announced()
        .into_iter()
        .filter(|(_, site, _)| sites.contains(site));
    tended.find_map(|(upstream, site, address)| {
        let expected = expected(state, spec, &site);
        let agreed = state.announced.get(&upstream).map(|record| record.address);
        (address != expected || agreed != expected).then(|| {
            format!(
                "{upstream} announces {address:?} and the agreed address is {agreed:?}; \
                 expected {expected:?}"
            )
        })
    })
}

fn expected(state: &State, spec: &ClusterSpec, site: &SiteName) -> Option<IpAddr> {
    let site = spec.site(site)?;
    let owned = |ip: &FloatingIpName| state.owner_site(ip) == Some(&site.name);
    let floating = spec
        .first_entrances()
        .filter(|ip| owned(&ip.name))
        .find_map(|ip| ip.address);
    if site.announce == AnnounceMode::Floating {
        floating.or(site.announced_ip)
    } else {
        site.announced_ip
    }
}
