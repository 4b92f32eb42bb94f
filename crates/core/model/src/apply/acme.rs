//! Commands of automatic HTTPS.
//!
//! A certificate is identified by its host names, and is wanted while the specification asks for
//! exactly those names.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::acme::{AcmeCommand, HostNames, ManagedCertificate};
use crate::event::Event;
use crate::ids::{NodeId, Revision};
use crate::spec::{AcmeSpec, ClusterSpec};
use crate::state::State;
use std::sync::Arc;

const UNCHANGED: HandlerResult = Ok((Effect::Unchanged, Vec::new()));

impl State {
    /// Applies a command about ACME accounts or certificates. Only the appointed issuer, the node
    /// that talks to the authorities, may change accounts and orders. `Renew` and `Import` need no
    /// issuer: `Renew` marks certificates for a new order, and `Import` installs a certificate from
    /// elsewhere.
    pub(super) fn apply_acme(
        &mut self,
        revision: Revision,
        command: &AcmeCommand,
    ) -> HandlerResult {
        let spec = self.spec.clone().ok_or(Refusal::NoSpec)?;
        let wanted = spec.acme_certificates();
        let check_wanted = |hosts: &HostNames| {
            if !wanted.contains(hosts) {
                return Err(Refusal::UnknownCertificate(hosts.clone()));
            }
            Ok(())
        };

        let mut events = Vec::new();
        match command {
            AcmeCommand::AppointIssuer { node } => {
                // Only a node that proxies requests can be the issuer. Any other counts as unknown.
                if !spec.node(*node).is_some_and(|node| node.kind.serves()) {
                    return Err(Refusal::UnknownNode(*node));
                }
                if self.acme.issuer.replace(*node) == Some(*node) {
                    return UNCHANGED;
                }
            }
            AcmeCommand::SetAccount {
                issuer,
                authority,
                account,
            } => {
                self.check_issuer(*issuer)?;
                match account {
                    Some(account) => self
                        .acme
                        .accounts
                        .insert(authority.clone(), account.clone()),
                    None => self.acme.accounts.remove(authority),
                };
            }
            AcmeCommand::SetAuthorityError {
                issuer,
                authority,
                error,
            } => {
                self.check_issuer(*issuer)?;
                let former = match error {
                    Some(error) => self
                        .acme
                        .authority_errors
                        .insert(authority.clone(), error.clone()),
                    None => self.acme.authority_errors.remove(authority),
                };
                if former == *error {
                    return UNCHANGED;
                }
            }
            AcmeCommand::Update {
                issuer,
                hosts,
                record,
            } => {
                self.check_issuer(*issuer)?;
                check_wanted(hosts)?;

                // The issuer sends the whole record, with the revision at which it was read. An
                // update that rests on an older record would undo a newer step.
                let expected = record.revision;
                let actual = self.managed_certificate(hosts).revision;
                if expected != actual {
                    return Err(Refusal::RevisionMismatch { expected, actual });
                }

                events.push(self.put_certificate(
                    revision,
                    hosts,
                    ManagedCertificate::clone(record),
                ));
            }
            AcmeCommand::Renew { certificates } => {
                certificates.iter().try_for_each(check_wanted)?;
                events.extend(
                    certificates
                        .iter()
                        .filter_map(|hosts| self.request_renewal(revision, hosts)),
                );
                if events.is_empty() {
                    return UNCHANGED;
                }
            }
            AcmeCommand::Import { hosts, certificate } => {
                // An imported certificate replaces each wanted one whose host names it covers.
                let covered: Vec<_> = wanted
                    .iter()
                    .filter(|wanted| hosts.covers_all(wanted))
                    .collect();
                if covered.is_empty() {
                    return Err(Refusal::UnknownCertificate(hosts.clone()));
                }

                for hosts in covered {
                    let mut record = self.managed_certificate(hosts);

                    // The revision stands in for a random number that spreads the renewals, because
                    // all nodes must compute the same state.
                    record.install((**certificate).clone(), self.wall, revision.0);
                    events.push(self.put_certificate(revision, hosts, record));
                }
            }
        }

        self.prune_acme(&spec);
        Ok((Effect::Done, events))
    }

    /// Returns the record of a certificate, which is empty before the first order.
    pub fn managed_certificate(&self, hosts: &HostNames) -> ManagedCertificate {
        self.acme
            .certificates
            .get(hosts)
            .map(|record| ManagedCertificate::clone(record))
            .unwrap_or_default()
    }

    fn check_issuer(&self, node: NodeId) -> Result<(), Refusal> {
        if self.acme.issuer == Some(node) {
            Ok(())
        } else {
            Err(Refusal::NotIssuer(node))
        }
    }

    /// Marks a certificate for renewal. Returns `None` if a renewal is due or runs without
    /// failures.
    fn request_renewal(&mut self, revision: Revision, hosts: &HostNames) -> Option<Event> {
        let mut record = self.managed_certificate(hosts);
        if record.failure.is_none() && (record.order.is_some() || record.is_requested) {
            return None;
        }
        record.is_requested = true;
        record.failure = None;
        Some(self.put_certificate(revision, hosts, record))
    }

    fn put_certificate(
        &mut self,
        revision: Revision,
        names: &HostNames,
        record: ManagedCertificate,
    ) -> Event {
        let before = self.managed_certificate(names);
        let hosts = names.clone();
        let event = match (&record.current, &record.failure) {
            (Some(new), _) if record.current != before.current => Event::CertificateIssued {
                hosts,
                serial: new.serial.clone(),
                expires: new.expires,
            },
            (_, Some(new)) if record.failure != before.failure => Event::CertificateOrderFailed {
                hosts,
                error: new.error.clone(),
            },
            _ => Event::CertificateUpdated {
                hosts,
                status: record.status(),
            },
        };

        self.acme.certificates.insert(
            names.clone(),
            Arc::new(ManagedCertificate { revision, ..record }),
        );
        event
    }

    /// Drops the records that a specification does not need. A valid certificate stays in use until
    /// it expires, so that a change to files or to other names interrupts no client.
    pub(super) fn prune_acme(&mut self, spec: &ClusterSpec) {
        let wanted = spec.acme_certificates();
        let now = self.wall;
        self.acme.certificates.retain(|hosts, record| {
            if !wanted.contains(hosts) && (record.order.is_some() || record.failure.is_some()) {
                let record = Arc::make_mut(record);
                record.order = None;
                record.failure = None;
            }
            wanted.contains(hosts) || record.is_available(now)
        });

        let authorities = spec
            .acme
            .as_ref()
            .map(AcmeSpec::authorities)
            .unwrap_or_default();
        self.acme
            .authority_errors
            .retain(|url, _| authorities.iter().any(|it| it.directory == *url));
        self.acme.issuer = self
            .acme
            .issuer
            .filter(|issuer| spec.acme.is_some() && spec.node(*issuer).is_some());
    }
}
