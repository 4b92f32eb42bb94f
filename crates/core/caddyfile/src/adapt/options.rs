//! Global options.

use super::acme::IssuerSettings;
use super::diagnostics::{Diagnostics, shown};
use super::directives::response;
use super::values::{line, ranges};
use crate::adapt_options::AdaptOptions;
use crate::document::{Directive, Word};
use twinsite_model::spec::Cidr;

/// The global options that affect the translation.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) trusted_proxies: Vec<Cidr>,
    pub(super) head_bytes_max: Option<u32>,
    /// Whether HTTP clients are redirected to HTTPS.
    pub(super) redirects: bool,
    pub(super) orders_certificates: bool,
    /// Whether the cluster has certificate files, which take the place of ordered ones.
    pub(super) has_certificates: bool,
    pub(super) issuer: IssuerSettings,
}

pub(super) fn read(
    options: &[Directive],
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) -> Options {
    let mut read = Options {
        trusted_proxies: Vec::new(),
        head_bytes_max: None,
        redirects: true,
        orders_certificates: true,
        has_certificates: adapt_options.has_certificates,
        issuer: IssuerSettings::default(),
    };
    for option in options {
        read.option(option, notes);
    }
    read
}

impl Options {
    fn option(&mut self, option: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let place = &option.name.place;
        let name = option.name.text.as_str();

        match name {
            "email" | "acme_ca" | "acme_ca_root" | "acme_eab" | "acme_dns" | "cert_issuer"
            | "local_certs" | "key_type" | "preferred_chains" => {
                self.issuer.line(option, notes);
            }
            "skip_install_trust" | "ocsp_stapling" | "ocsp_interval" | "renew_interval"
            | "on_demand_tls" | "cert_lifetime" => {
                let what = format!("`{name}` has no meaning here");
                notes.warn(
                    place,
                    what,
                    "remove it; [acme] in cluster.toml has the settings of automatic HTTPS",
                );
            }
            "debug"
            | "admin"
            | "log"
            | "grace_period"
            | "shutdown_delay"
            | "persist_config"
            | "storage"
            | "storage_clean_interval"
            | "storage_check"
            | "metrics" => {
                let what = format!("`{name}` has no meaning here");
                notes.note(
                    place,
                    what,
                    "remove it; a node's own settings are in its node.toml",
                );
            }
            "auto_https" => {
                let word = line::one(option, "auto_https off", notes)?;
                match word.text.as_str() {
                    "off" => (self.redirects, self.orders_certificates) = (false, false),
                    "disable_redirects" => self.redirects = false,
                    "disable_certs" => self.orders_certificates = false,
                    "ignore_loaded_certs" | "prefer_wildcard" => {}
                    _ => {
                        return line::unknown(
                            "value",
                            word,
                            "write `off` or `disable_redirects`",
                            notes,
                        );
                    }
                }
            }
            "servers" => {
                if !option.arguments.is_empty() {
                    let what = "the options of this listener apply to all listeners here";
                    notes.warn(
                        place,
                        what,
                        "write `servers {`, and check that they suit every port",
                    );
                }

                for one in option.block.iter().flatten() {
                    self.server(one, notes);
                }

                let find = |name: &str| {
                    option
                        .block
                        .iter()
                        .flatten()
                        .find(|one| one.name.text == name)
                };

                if let (Some(trusted), None) =
                    (find("trusted_proxies"), find("trusted_proxies_strict"))
                {
                    let what = "twinsite takes the right-most untrusted address of \
                         X-Forwarded-For; Caddy takes the left-most, which a client can forge";
                    notes.warn(
                        &trusted.name.place,
                        what,
                        "add `trusted_proxies_strict`, and list every proxy in front",
                    );
                }
            }
            "http_port" if line::one(option, "http_port 80", notes)?.text == "80" => {}
            "https_port" if line::one(option, "https_port 443", notes)?.text == "443" => {}
            "http_port" | "https_port" | "default_bind" => {
                let what = format!("the option `{name}` is not supported");
                return notes.error(
                    place,
                    what,
                    "remove it: the [[floating_ip]] in cluster.toml sets the ports",
                );
            }
            "order" => {
                let what = "changing the order of directives is not supported";
                return notes.error(
                    place,
                    what,
                    "remove it, and write the directives in `route { ... }` in the required order",
                );
            }
            _ => {
                let remedy = "remove it; auto_https, servers, email, key_type and the acme_ \
                     options are supported, and some (admin, log, ...) are ignored";
                return line::unknown("option", &option.name, remedy, notes);
            }
        }
        Some(())
    }

    fn server(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let place = &one.name.place;
        match one.name.text.as_str() {
            "trusted_proxies" => self.trust(one, notes)?,
            // twinsite always reads the header from the right, as this option requests.
            "trusted_proxies_strict" => line::no_arguments(one, notes)?,
            "protocols" => {
                let versions = line::some(one, "protocols h1 h2", notes)?;
                if let Some(h3) = versions.iter().find(|version| version.text == "h3") {
                    notes.note(
                        &h3.place,
                        "twinsite supports no HTTP/3; clients use HTTP/2",
                        "remove `h3`",
                    );
                }

                if versions
                    .iter()
                    .all(|version| !version.text.starts_with("h2"))
                {
                    notes.note(place, "twinsite always offers HTTP/2 too", "add `h2`");
                }

                let known =
                    |version: &&Word| !matches!(version.text.as_str(), "h1" | "h2" | "h2c" | "h3");
                if let Some(other) = versions.iter().find(known) {
                    return line::unknown("protocol", other, "write `h1` and `h2`", notes);
                }
            }
            "client_ip_headers" => {
                let headers = line::some(one, "client_ip_headers X-Forwarded-For", notes)?;
                for (position, header) in headers.iter().enumerate() {
                    if !header.text.eq_ignore_ascii_case("x-forwarded-for") {
                        let what = format!(
                            "the client's address cannot be read from `{}`",
                            shown(&header.text)
                        );
                        let remedy = "let the proxy in front send X-Forwarded-For";
                        // Caddy reads a later header only if the first is absent.
                        if position == 0 {
                            return notes.error(&header.place, what, remedy);
                        }
                        notes.warn(&header.place, what, remedy);
                    }
                }
            }
            "metrics" | "name" | "log_credentials" | "trace" | "enable_full_duplex"
            | "keepalive_interval" | "keepalive_idle" | "keepalive_count" | "0rtt" => {
                let what = format!("`{}` has no meaning here", one.name.text);
                notes.note(place, what, "remove it");
            }
            "timeouts" => {
                let remedy = "remove it; `head_timeout` and `keep_alive_timeout` under [proxy] \
                     set the timeouts for clients";
                notes.warn(
                    place,
                    "`timeouts` is not translated, so twinsite's own apply",
                    remedy,
                );
            }
            "max_header_size" => {
                let size = line::one(one, "max_header_size 128KB", notes)?;
                let wanted = response::bytes(&size.text)
                    .or_else(|| line::unknown("size", size, "write it as in `128KB`", notes))?;
                let bytes = wanted.clamp(8 << 10, 1 << 20);
                if bytes != wanted {
                    notes.warn(
                        &size.place,
                        format!("the limit becomes {bytes} bytes"),
                        "write 8KiB to 1MiB",
                    );
                }
                self.head_bytes_max = self.head_bytes_max.max(bytes.try_into().ok());
            }
            "listener_wrappers" => {
                let remedy =
                    "remove it; `proxy_protocol_from` under [proxy] accepts the PROXY protocol";
                return line::unknown("option", &one.name, remedy, notes);
            }
            _ => {
                let remedy = "remove it; the supported options are trusted_proxies, \
                     trusted_proxies_strict, client_ip_headers, max_header_size and protocols";
                return line::unknown("option", &one.name, remedy, notes);
            }
        }
        Some(())
    }

    /// `trusted_proxies static private_ranges 192.0.2.0/24`.
    fn trust(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        const FORM: &str = "trusted_proxies static 192.0.2.0/24 ...";

        let [source, ranges @ ..] = line::some(one, FORM, notes)? else {
            return None;
        };
        if source.text != "static" {
            return line::unknown(
                "source",
                source,
                "write `trusted_proxies static` and the ranges",
                notes,
            );
        }

        if ranges.is_empty() {
            return line::usage_error(one, FORM, notes);
        }

        ranges::add(ranges, &mut self.trusted_proxies, notes);
        let what = "behind these proxies, `ip_hash`, `protocol` and `{scheme}` follow their \
             headers; in Caddy they follow the connection";
        notes.warn(&one.name.place, what, "check the lines that use them");
        Some(())
    }
}
