//! `tls`: the certificate of a site.

use super::acme::Orders;
use super::diagnostics::Diagnostics;
use super::names::Names;
use super::options::Options;
use super::values::line;
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use twinsite_model::CertificateName;
use twinsite_model::spec::CertificateSpec;

/// The certificates of all sites.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    /// The files that sites name, without duplicates.
    pub(super) list: Vec<(CertificateSpec, SourceLocation)>,
    pub(super) orders: Orders,
    names: Names,
}

impl Certificates {
    /// Finds the certificates for the HTTPS hosts of a site. `None` stands for any host.
    pub(super) fn add_site(
        &mut self,
        directives: &[Directive],
        hosts: &[(Option<String>, &SourceLocation)],
        options: &Options,
        notes: &mut Diagnostics,
    ) {
        let mut settings = options.issuer.inherited();
        let mut has_files = false;

        for directive in directives
            .iter()
            .filter(|directive| directive.name.text == "tls")
        {
            match directive.arguments.as_slice() {
                [] => {}
                [word] if word.text == "internal" => settings.is_internal = true,
                [word] if word.text == "force_automate" => {}
                [email] => settings.set_email(email, notes),
                [chain, key] => {
                    let host = hosts
                        .iter()
                        .find_map(|(host, _)| host.as_deref())
                        .unwrap_or_default();
                    self.add_files([chain, key], host, &directive.name.place, notes);
                    has_files = true;
                }
                _ => drop(line::usage_error::<()>(
                    directive,
                    "tls /CERTIFICATE.pem /KEY.pem",
                    notes,
                )),
            }

            for one in directive.block.iter().flatten() {
                if !settings.line(one, notes) {
                    handshake_option(one, notes);
                }
            }
        }

        if !has_files {
            for (host, place) in hosts {
                let ordered = match host {
                    _ if options.has_certificates => {
                        let what = "this site keeps the [[certificate]] files of the cluster, \
                             so no certificate is ordered for it";
                        notes.warn(
                            place,
                            what,
                            "for automatic HTTPS, remove them from the cluster's file and convert \
                             again",
                        );
                        Ok(())
                    }
                    _ if !options.orders_certificates => Err("`auto_https` disables that"),
                    None => Err("it names no host"),
                    Some(host) => self.orders.add(host, &settings, place, notes),
                };

                if let Err(reason) = ordered {
                    let remedy = "write `tls /CERTIFICATE.pem /KEY.pem` here, or a \
                         [[certificate]] in cluster.toml";
                    notes.warn(
                        place,
                        format!("no certificate is ordered for this HTTPS site: {reason}"),
                        remedy,
                    );
                }
            }
        }
    }

    fn add_files(
        &mut self,
        files: [&Word; 2],
        host: &str,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) {
        let [Some(chain), Some(key)] = files.map(|file| line::absolute_path(file, notes)) else {
            return;
        };

        if !self
            .list
            .iter()
            .any(|(other, _)| other.chain == chain && other.key == key)
            && let Ok(name) = CertificateName::new(self.names.free(host, "certificate"))
        {
            self.list
                .push((CertificateSpec { name, chain, key }, place.clone()));
        }
    }
}

/// Checks an option of `tls` that does not concern the issuer.
fn handshake_option(one: &Directive, notes: &mut Diagnostics) -> Option<()> {
    let name = one.name.text.as_str();
    let place = &one.name.place;

    let remedy = match name {
        "protocols" => {
            let versions = line::some(one, "protocols tls1.2 tls1.3", notes)?;
            if let Some(other) = versions
                .iter()
                .find(|word| !matches!(word.text.as_str(), "tls1.2" | "tls1.3"))
            {
                return line::unknown("protocol", other, "write `tls1.2` and `tls1.3`", notes);
            }

            if versions[0].text != "tls1.2"
                || versions.get(1).is_some_and(|max| max.text != "tls1.3")
            {
                let what = "twinsite offers both TLS 1.2 and TLS 1.3 to all clients";
                notes.warn(
                    place,
                    what,
                    "remove it, unless a policy of yours forbids one of them",
                );
            }
            return Some(());
        }
        "ciphers" | "curves" | "alpn" => {
            let what = format!(
                "`{name}` has no meaning here: twinsite offers h2 and http/1.1, and only AEAD \
                 ciphers with forward secrecy"
            );
            notes.note(place, what, "remove it");
            return Some(());
        }
        "on_demand" => {
            "remove it, and list the hosts as addresses of the site; each gets a certificate in \
             advance"
        }
        "client_auth" => {
            "check client certificates in a proxy in front, or authenticate users in the upstream"
        }
        "load" | "get_certificate" => "write `tls /CERTIFICATE.pem /KEY.pem`",
        _ => {
            "remove it; the supported options are ca, ca_root, key_type, eab, dns, issuer, \
             propagation_delay and protocols"
        }
    };
    line::unknown("option", &one.name, remedy, notes)
}
