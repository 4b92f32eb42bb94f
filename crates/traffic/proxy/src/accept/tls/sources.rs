//! The certificates that a node must present, according to the replicated state.
//!
//! A certificate is either a file that the specification names, or *automatic*: the cluster orders
//! it through ACME, and records its chain in the state. Its key is lost if no reachable node has
//! it.
//!
//! A *leftover* certificate is an automatic one that the specification no longer names. The state
//! keeps it until it expires.

use twinsite_model::acme::{HostNames, IssuedCertificate};
use twinsite_model::spec::CertificateSpec;
use twinsite_model::{State, WallTime};

/// The sources of a node's certificates, in order of precedence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CertificateSources {
    pub(super) files: Vec<CertificateSpec>,
    /// The certificates of automatic HTTPS, and then the files that they replace.
    pub(super) automatic: Vec<AutomaticSource>,
    /// With `[acme]`: the time from which the cluster has no valid certificate of its own. A node
    /// without a valid certificate may then serve a floating IP. Otherwise no node would answer the
    /// ACME challenges at that address.
    pub(super) available_until: Option<WallTime>,
}

/// A certificate that the specification does not name as a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AutomaticSource {
    Issued(HostNames, IssuedCertificate),
    /// Files of an earlier specification. They stay in use until all first orders have succeeded.
    FormerFile(CertificateSpec),
}

impl CertificateSources {
    /// Returns the certificates that this state makes a node load.
    pub(crate) fn of(state: &State) -> Self {
        let Some(spec) = &state.spec else {
            return Self::default();
        };

        // Certificates that the specification still wants take precedence over leftover ones.
        let wanted = spec.acme_certificates();
        let mut records: Vec<_> = state.acme.certificates.iter().collect();
        records.sort_by_key(|(hosts, _)| !wanted.contains(hosts));
        // A record yields its current certificate, and then the previous one for a node that lacks
        // the newest key.
        let issued = records.iter().flat_map(|(hosts, record)| {
            record
                .issued()
                .map(|issued| AutomaticSource::Issued(HostNames::clone(hosts), issued.clone()))
        });
        let mut automatic: Vec<_> = issued.collect();

        // After a change from files to ACME, clients need a certificate until each wanted one is
        // issued. So the newest former file of each name stays.
        let is_unissued = |hosts| {
            state
                .acme
                .certificates
                .get(hosts)
                .is_none_or(|record| record.current.is_none())
        };
        if wanted.iter().any(is_unissued) {
            let earlier = state
                .earlier_specs
                .iter()
                .rev()
                .flat_map(|earlier| &earlier.spec.certificates);
            let mut names: Vec<_> = spec.certificates.iter().map(|file| &file.name).collect();
            for file in earlier {
                if !names.contains(&&file.name) {
                    names.push(&file.name);
                    automatic.push(AutomaticSource::FormerFile(file.clone()));
                }
            }
        }

        // Automatic HTTPS is available until the last wanted certificate with a key expires.
        // Without such a certificate, the time is zero, which has always passed.
        let available = records
            .iter()
            .filter(|(hosts, record)| wanted.contains(hosts) && !record.is_key_lost);
        let last_expiry = available
            .filter_map(|(_, record)| Some(record.current.as_ref()?.expires))
            .max();
        let available_until = spec.acme.is_some().then(|| last_expiry.unwrap_or_default());
        Self {
            files: spec.certificates.clone(),
            automatic,
            available_until,
        }
    }
}
