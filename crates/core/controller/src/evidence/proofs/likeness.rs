//! Compares a standby with the owner where their hosts must be alike: the certificates, the static
//! files, and the secret of the cookies.

use super::{Candidate, Gap, Part, Test};
use crate::report::{ChainView, PartsView, REPORT_PARTS_MAX};
use std::collections::BTreeSet;

const NOT_REPORTED: &str = "a node has not reported it yet";

/// Returns the names at which clients expect a certificate: those of the routes, and those that the
/// owner's certificates have.
pub(super) fn names(candidate: &Candidate<'_>) -> BTreeSet<String> {
    if candidate.ip.tls_ports.is_empty() {
        return BTreeSet::new();
    }

    let of_routes = candidate.view.spec.https_hosts().take(REPORT_PARTS_MAX);
    let of_owner = candidate.owner().and_then(|owner| owner.parts());
    let of_owner = of_owner.into_iter().flat_map(|parts| parts.chains.keys());
    of_routes
        .chain(of_owner)
        .map(|name| name.to_ascii_lowercase())
        .collect()
}

/// Returns the chain that a client gets for a name. A `*` matches one label.
fn chain<'a>(parts: &'a PartsView, name: &str) -> Option<&'a ChainView> {
    parts.chains.get(name).or_else(|| {
        let (_, parent) = name.split_once('.')?;
        parts.chains.get(&format!("*.{parent}"))
    })
}

pub(super) fn certificate(candidate: &Candidate<'_>, name: &str) -> Test {
    let Some(parts) = candidate.parts() else {
        return Test::pending(NOT_REPORTED);
    };
    let own = chain(parts, name);
    if own.is_none() && parts.chains.len() >= REPORT_PARTS_MAX {
        return Test::pending(format!("only {REPORT_PARTS_MAX} names are compared"));
    }

    // A standby must serve the owner's clients. The owner is at fault only if browsers would prefer
    // a standby, because a private authority may be on its way in or out.
    let is_owner = candidate.is_owner();
    let is_better = |other: &Candidate<'_>| {
        let theirs = other.parts().and_then(|parts| chain(parts, name));
        theirs.is_some_and(|theirs| match own {
            None => true,
            Some(own) if is_owner => theirs.is_public && !own.is_public,
            Some(own) => !own.can_replace(theirs),
        })
    };
    let mut compared = candidate.others().filter(|it| is_owner || it.is_owner());
    let better = compared.find(is_better);

    match (own, better.map(|it| candidate.view.name(it.node()))) {
        (None, Some(other)) => Test::Fails(format!(
            "it has no valid certificate for {name}; copy the chain and the key from {other}"
        )),
        (Some(_), Some(other)) if has_other_private_authority(candidate, name) => {
            Test::Fails(format!(
                "its certificate for {name} and that of {other} lead to different private \
                 authorities; give both hosts the chain that clients trust"
            ))
        }
        (Some(_), Some(other)) => Test::Fails(format!(
            "clients that accept {other} would refuse its certificate for {name}; give it the \
             whole chain of the same authority"
        )),
        (Some(_), None) => candidate.probed(),
        (None, None) => Test::Unanswered(Gap::new(
            "no node has a valid certificate with that name",
            "add the name to a certificate",
        )),
    }
}

/// Whether the chains of a candidate and the owner are private, and share no issuer. Only the clients
/// know which of them is wrong.
pub(super) fn has_other_private_authority(candidate: &Candidate<'_>, name: &str) -> bool {
    let chains = [Some(*candidate), candidate.owner()].map(|it| chain(it?.parts()?, name));
    let [Some(own), Some(of_owner)] = chains else {
        return false;
    };

    let shares_issuer = own.issuers.iter().any(|it| of_owner.issuers.contains(it));
    !own.is_public && !of_owner.is_public && !shares_issuer
}

/// Returns the digests of a part at a candidate and at the owner, if their keys are the same.
pub(super) fn compared_digests(candidate: &Candidate<'_>, part: &Part) -> [Option<u64>; 2] {
    let Some(owner) = candidate.owner() else {
        return [None; 2];
    };
    let key_id = owner.parts().map(|parts| parts.key_id);

    [candidate, &owner].map(|it| match part {
        Part::Files(root) => {
            let parts = it.parts().filter(|parts| Some(parts.key_id) == key_id)?;
            parts.files.get(root).copied()
        }
        Part::Cookies => cookie_digests(it, key_id)
            .into_iter()
            .reduce(|one, other| one ^ other),
        _ => None,
    })
}

pub(super) fn files(candidate: &Candidate<'_>, root: &str) -> Test {
    if candidate.parts().is_none() {
        return Test::pending(NOT_REPORTED);
    }

    match compared_digests(candidate, &Part::Files(root.to_owned())) {
        [Some(own), Some(of_owner)] if own == of_owner => candidate.probed(),
        [Some(_), Some(_)] => Test::Fails(format!(
            "its files in {root} and those of the owner differ; find the right ones, and give them \
             to all hosts, readable for the node"
        )),
        _ => Test::Untestable(Gap::new(
            "a host cannot read them, or has more than 5,000",
            "let the node's user list and read that directory",
        )),
    }
}

/// Returns the different digests among the instances at a candidate's site.
fn cookie_digests(candidate: &Candidate<'_>, key_id: Option<u64>) -> BTreeSet<u64> {
    let view = &candidate.view;
    let at_site = view
        .heard_reports()
        .filter(|report| view.site_of(report.node) == view.site_of(candidate.node()));
    at_site
        .filter_map(|report| report.parts.as_ref())
        .filter(|parts| Some(parts.key_id) == key_id)
        .flat_map(|parts| parts.cookies.values().copied())
        .collect()
}

pub(super) fn cookies(candidate: &Candidate<'_>) -> Test {
    const REMEDY: &str = "run `twinsite deploy`, and restart the instances";

    let Some(owner) = candidate.owner().filter(|owner| owner.parts().is_some()) else {
        return Test::pending(NOT_REPORTED);
    };
    let key_id = owner.parts().map(|parts| parts.key_id);
    let [own, of_owner] = [candidate, &owner].map(|it| cookie_digests(it, key_id));

    if own.is_empty() || of_owner.is_empty() {
        return Test::Untestable(Gap::new("an instance does not tell its digest", REMEDY));
    }
    if own.len() == 1 && own.is_subset(&of_owner) {
        return candidate.probed();
    }
    Test::Fails(format!(
        "an instance at its site has another cookie secret, so moved users lose their login; \
         {REMEDY}"
    ))
}
