//! Caddy's automatic HTTPS, which becomes `[acme]`. No message quotes a credential.

use super::diagnostics::{Diagnostics, shown};
use super::values::{duration, line, template};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use twinsite_model::spec::validate::is_email_address;
use twinsite_model::spec::{
    AcmeCertificateSpec, AcmeSpec, AuthoritySpec, ChallengeKind, DnsProviderKind,
    ExternalAccountSpec, HumanDuration, KeyType, LETS_ENCRYPT, is_public_host,
};

/// The files for the keys of external accounts: that of the authority, and that of its fallback.
const ACCOUNT_KEY_FILES: [&str; 2] = [
    "/etc/twinsite/acme-account.key",
    "/etc/twinsite/acme-fallback.key",
];

/// The settings of the global options, or of one site.
#[derive(Debug, Clone, Default)]
pub(super) struct IssuerSettings {
    /// Whether Caddy's own authority signs the certificates.
    pub(super) is_internal: bool,
    email: Option<String>,
    directory: Option<String>,
    account: Option<ExternalAccountSpec>,
    ca_file: Option<PathBuf>,
    key_type: Option<KeyType>,
    profile: Option<String>,
    dns: Option<DnsProviderKind>,
    dns_delay: Option<HumanDuration>,
    disabled: Vec<ChallengeKind>,
    fallback: Option<AuthoritySpec>,
    /// Number of ACME issuers read so far. The second is the fallback.
    issuers: usize,
}

impl IssuerSettings {
    /// Returns the settings with which a site begins.
    pub(super) fn inherited(&self) -> Self {
        Self {
            issuers: 0,
            ..self.clone()
        }
    }

    /// Parses a global option or an option of `tls`, and returns whether it concerns the issuer.
    pub(super) fn line(&mut self, one: &Directive, notes: &mut Diagnostics) -> bool {
        let name = one.name.text.as_str();
        let word = |value: &str, notes: &mut Diagnostics| {
            line::one(one, &format!("{name} {value}"), notes)
        };

        match name {
            "email" => {
                if let Some(address) = one.arguments.first() {
                    self.set_email(address, notes);
                }
            }
            "ca" | "acme_ca" | "dir" => {
                self.directory = word("URL", notes).and_then(|url| template::literal(url, notes));
            }
            "ca_root" | "acme_ca_root" | "trusted_roots" => {
                self.ca_file =
                    word("/FILE.pem", notes).and_then(|file| line::absolute_path(file, notes));
            }
            "key_type" => {
                self.key_type = word("p256", notes).and_then(|kind| key_type(kind, notes));
            }
            "profile" => self.profile = word("NAME", notes).map(|profile| profile.text.clone()),
            "eab" | "acme_eab" => self.account = self.external_account(one, notes),
            "dns" | "acme_dns" => self.dns = dns_provider(one, notes),
            "propagation_delay" => {
                let allowed = Duration::ZERO..=Duration::from_hours(1);
                self.dns_delay = duration::of_line(one, allowed, notes).map(HumanDuration);
            }
            "disable_http_challenge" => self.disabled.push(ChallengeKind::Http),
            "disable_tlsalpn_challenge" => self.disabled.push(ChallengeKind::TlsAlpn),
            "issuer" | "cert_issuer" => self.issuer(one, notes),
            "local_certs" => self.is_internal = true,
            "resolvers" | "propagation_timeout" | "dns_ttl" => {
                let what = format!(
                    "`{name}` has no meaning here: twinsite waits a fixed time for a DNS record"
                );
                notes.note(
                    &one.name.place,
                    what,
                    "remove it; `dns_delay` under [acme] sets that time",
                );
            }
            "test_dir" | "timeout" | "preferred_chains" | "reuse_private_keys" => {
                notes.note(
                    &one.name.place,
                    format!("`{name}` has no meaning here"),
                    "remove it",
                );
            }
            _ => return false,
        }
        true
    }

    pub(super) fn set_email(&mut self, address: &Word, notes: &mut Diagnostics) {
        if is_email_address(&address.text) && !address.text.contains('{') {
            self.email = Some(address.text.clone());
        } else {
            let what = format!(
                "`{}` is not an email address, and was omitted",
                shown(&address.text)
            );
            notes.warn(
                &address.place,
                what,
                "write the address, or `{$NAME}` for an environment variable",
            );
        }
    }

    /// `issuer acme [DIRECTORY] { ... }`, or `issuer internal`.
    fn issuer(&mut self, one: &Directive, notes: &mut Diagnostics) {
        let place = &one.name.place;
        match (
            one.arguments.first().map(|kind| kind.text.as_str()),
            self.issuers,
        ) {
            (Some("internal"), 0) => self.is_internal = true,
            (Some("acme"), 0) => self.acme_issuer(one, notes),
            (Some("acme"), 1) => {
                let mut second = Self {
                    issuers: 1,
                    ..Self::default()
                };
                second.acme_issuer(one, notes);

                let directory = second.directory.unwrap_or_else(|| LETS_ENCRYPT.to_owned());
                self.fallback = Some(AuthoritySpec {
                    directory,
                    profile: second.profile,
                    external_account: second.account,
                });
                self.issuers += 1;
            }
            (_, 0) => {
                let remedy = "write `issuer acme URL`, with `eab KEY_ID KEY` in its block if the \
                     authority gives you one";
                notes.error::<()>(
                    place,
                    "only the issuers `acme` and `internal` are supported",
                    remedy,
                );
            }
            _ => {
                let what =
                    "this issuer was omitted: twinsite uses at most two, both of the kind `acme`";
                notes.warn(
                    place,
                    what,
                    "remove it, or write it as the second `issuer acme URL`",
                );
            }
        }
    }

    fn acme_issuer(&mut self, one: &Directive, notes: &mut Diagnostics) {
        self.is_internal = false;
        if let Some(url) = one.arguments.get(1) {
            self.directory = template::literal(url, notes);
        }

        for option in one.block.iter().flatten() {
            if option.name.text.ends_with("issuer") || !self.line(option, notes) {
                let remedy = "remove it; the supported options are dir, email, eab, trusted_roots, \
                     profile, dns, propagation_delay, disable_http_challenge and \
                     disable_tlsalpn_challenge";
                line::unknown::<()>("option", &option.name, remedy, notes);
            }
        }
        self.issuers += 1;
    }

    /// `eab KEY_ID KEY`, or `acme_eab { key_id ...; mac_key ... }`.
    fn external_account(
        &self,
        one: &Directive,
        notes: &mut Diagnostics,
    ) -> Option<ExternalAccountSpec> {
        let in_block = one
            .block
            .iter()
            .flatten()
            .find(|line| line.name.text == "key_id");
        let key_id = match (
            one.arguments.as_slice(),
            in_block.map(|line| line.arguments.as_slice()),
        ) {
            ([key_id, _], None) | ([], Some([key_id])) => template::literal(key_id, notes)?,
            _ => return line::usage_error(one, &format!("{} KEY_ID KEY", one.name.text), notes),
        };

        let file = ACCOUNT_KEY_FILES[self.issuers.min(1)];
        let what = "the key of the external account is a secret, and was not copied";
        notes.warn(
            &one.name.place,
            what,
            format!(
                "put it into {file} on every serving node, readable by the user `twinsite` alone"
            ),
        );
        Some(ExternalAccountSpec {
            key_id,
            key_file: file.into(),
        })
    }
}

fn key_type(word: &Word, notes: &mut Diagnostics) -> Option<KeyType> {
    Some(match word.text.as_str() {
        "p256" => KeyType::P256,
        "p384" => KeyType::P384,
        "rsa2048" => KeyType::Rsa2048,
        "rsa4096" => KeyType::Rsa4096,
        other => {
            let what = format!(
                "twinsite has no keys of the type `{}`, and uses `p256`",
                shown(other)
            );
            notes.warn(&word.place, what, "write p256, p384, rsa2048 or rsa4096");
            return None;
        }
    })
}

/// `dns PROVIDER ...`. All that follows the provider's name may be secret.
fn dns_provider(one: &Directive, notes: &mut Diagnostics) -> Option<DnsProviderKind> {
    let Some(provider) = one.arguments.first() else {
        return line::usage_error(one, &format!("{} PROVIDER", one.name.text), notes);
    };
    let built_in = match provider.text.as_str() {
        "ovh" => Some((DnsProviderKind::Ovh, "OVH's DNS")),
        "cloudflare" => Some((DnsProviderKind::Cloudflare, "Cloudflare's DNS")),
        "hetzner" => Some((DnsProviderKind::HetznerCloud, "Hetzner's DNS")),
        "rfc2136" => Some((DnsProviderKind::Rfc2136, "the name server")),
        _ => None,
    };
    if let Some((service, label)) = built_in {
        let table = service.table();
        notes.warn(
            &provider.place,
            format!("the credentials for {label} are secrets, and were not copied"),
            format!("give them to `[provider.{table}]` in the node.toml of the serving nodes"),
        );
        return Some(service);
    }

    let what = "twinsite has no client for this DNS provider, so [acme] got `dns = \"exec\"`, \
         without the credentials";
    let remedy = "name a program that sets the TXT records under `[provider.dns]` in the \
         node.toml of the serving nodes";
    notes.warn(&provider.place, what, remedy);
    Some(DnsProviderKind::Exec)
}

/// The certificates that Caddy would order, and their common settings.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// The settings so far, and the first site that orders.
    first: Option<(AcmeSpec, SourceLocation)>,
    hosts: BTreeSet<String>,
    /// The challenge types that some site uses.
    challenges: Vec<ChallengeKind>,
}

impl Orders {
    /// Returns the source location of the first site that orders a certificate.
    pub(super) fn place(&self) -> Option<&SourceLocation> {
        self.first.as_ref().map(|(_, place)| place)
    }

    /// Adds a host, or returns the reason why it gets no certificate.
    pub(super) fn add(
        &mut self,
        host: &str,
        settings: &IssuerSettings,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) -> Result<(), &'static str> {
        if settings.is_internal || !is_public_host(host) {
            return Err("Caddy signs its certificate itself, and twinsite has no such authority");
        }
        if host.starts_with('*') && settings.dns.is_none() {
            return Err("a wildcard needs `dns` in the block of `tls`");
        }

        self.hosts.insert(host.to_owned());
        let usable = if settings.dns.is_some() {
            &[ChallengeKind::Dns][..]
        } else {
            &[ChallengeKind::Http, ChallengeKind::TlsAlpn]
        };

        for kind in usable
            .iter()
            .filter(|kind| !settings.disabled.contains(kind))
        {
            if !self.challenges.contains(kind) {
                self.challenges.push(*kind);
            }
        }
        self.merge(settings.clone(), place, notes);
        Ok(())
    }

    fn merge(&mut self, settings: IssuerSettings, place: &SourceLocation, notes: &mut Diagnostics) {
        let default = AcmeSpec::default();
        let own = AcmeSpec {
            directory: settings.directory.unwrap_or(default.directory),
            accept_terms: true,
            key_type: settings.key_type.unwrap_or_default(),
            profile: settings.profile,
            dns_delay: settings.dns_delay.unwrap_or(default.dns_delay),
            ca_file: settings.ca_file,
            external_account: settings.account,
            fallback: settings.fallback,
            ..default
        };

        let (first, first_place) = self
            .first
            .get_or_insert_with(|| (own.clone(), place.clone()));
        let has_other_dns = first
            .dns
            .zip(settings.dns)
            .is_some_and(|(first, own)| first != own);

        if first.authorities() != own.authorities() || first.ca_file != own.ca_file || has_other_dns
        {
            let what = format!(
                "a cluster has one authority and one DNS provider, and the site at line {} \
                 names others",
                first_place.line
            );
            notes.error::<()>(
                place,
                what,
                "use the same for all sites, or give one site `tls /CERTIFICATE.pem /KEY.pem`",
            );
        } else if first.key_type != own.key_type {
            let what = format!(
                "a cluster has one key type, and that of the site at line {} applies",
                first_place.line
            );
            notes.warn(place, what, "write `key_type` in the global options");
        }

        first.dns = first.dns.or(settings.dns);
        if let Some(delay) = settings.dns_delay {
            first.dns_delay = delay;
        }

        if let Some(email) = settings
            .email
            .filter(|email| !first.contact.contains(email))
        {
            first.contact.push(email);
        }
    }

    /// Returns `[acme]`, with a certificate for each host.
    pub(super) fn spec(&self, notes: &mut Diagnostics) -> Option<AcmeSpec> {
        let (mut spec, place) = self.first.clone()?;
        let what = format!(
            "automatic HTTPS became [acme]; `accept_terms = true` accepts the terms of service \
             of {}, as Caddy does without asking",
            if spec.directory == LETS_ENCRYPT {
                "Let's Encrypt".to_owned()
            } else {
                shown(&spec.directory)
            }
        );

        notes.note(
            &place,
            what,
            "read them, and serve the ports 80 and 443 at the [[floating_ip]] (`--cluster` adds \
             them)",
        );

        if self.challenges.is_empty() {
            return notes.error(
                &place,
                "all challenges are disabled",
                "enable one, or write `dns PROVIDER`",
            );
        }

        if self.challenges != [ChallengeKind::Dns]
            && self.challenges != [ChallengeKind::Http, ChallengeKind::TlsAlpn]
        {
            spec.challenges.clone_from(&self.challenges);
        }
        spec.certificates = self
            .hosts
            .iter()
            .map(|host| AcmeCertificateSpec {
                hosts: vec![host.clone()],
            })
            .collect();
        Some(spec)
    }
}
