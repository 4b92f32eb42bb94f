//! Generates a readable initial specification from the options of `init`.

mod name;
#[cfg(test)]
mod tests;

pub(crate) use name::NameDraft;

use super::service::{ONE_SITE, ServiceKind, tcp_upstreams, write_turn};
use std::fmt::{Display, Write};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use twinsite_model::spec::{ProviderKind, ServerName, is_public_host};
use twinsite_model::{ClusterName, InterfaceName, Profile, SiteName};

/// Default ports: peer traffic, the operator API, and the proxy on the node's own address.
const PORTS: [(&str, u16); 3] = [("peer", 7_100), ("api", 7_101), ("http", 8_080)];

/// Port at which a cluster without HTTP verifies its addresses. The service may need 80 and 8080.
const SPARE_HTTP_PORT: u16 = 7_180;

/// A site with a list of values: `gra=10.1.0.1,10.1.0.2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteValues<T> {
    pub site: SiteName,
    /// The values, in the given order.
    pub members: Vec<T>,
}

impl<T: FromStr<Err: Display>> FromStr for SiteValues<T> {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (site, members) = text
            .split_once('=')
            .ok_or("write SITE=ADDRESS; separate several addresses with commas")?;
        let site = site.parse().map_err(|error| format!("{error}"))?;
        let member = |member: &str| {
            let member = member.trim();
            let bare = member
                .strip_prefix('[')
                .and_then(|rest| rest.strip_suffix(']'))
                .unwrap_or(member);
            bare.parse().map_err(|error| format!("`{member}`: {error}"))
        };

        Ok(Self {
            site,
            members: members.split(',').map(member).collect::<Result<_, _>>()?,
        })
    }
}

/// Settings of a new cluster.
#[derive(Debug, Clone)]
pub(crate) struct SpecDraft {
    pub cluster: ClusterName,
    /// The timing profile; `None` leaves the choice to `deploy`.
    pub profile: Option<Profile>,
    /// Hosts of the serving sites, the preferred site first.
    pub sites: Vec<SiteValues<IpAddr>>,
    pub witness: Option<SiteValues<IpAddr>>,
    /// Meeting instances.
    pub instances: Vec<SiteValues<SocketAddr>>,
    /// The media nodes of edumeet 4.
    pub media_nodes: Vec<SiteValues<SocketAddr>>,
    /// Media address that each site's instances announce.
    pub announced: Vec<SiteValues<IpAddr>>,
    pub floating: Option<FloatingIpDraft>,
    /// The name that takes the place of a floating IP.
    pub name: Option<NameDraft>,
    /// URL of the Redis for room placement. Without one, placement is kept in the replicated state.
    pub redis: Option<String>,
    pub service: ServiceKind,
    /// Whether a web service may have clients at both sites at once.
    pub is_active_active: bool,
    /// Host names that get automatic certificates.
    pub https: Vec<String>,
    /// Host name under which TURN shares port 443.
    pub turn: Option<String>,
    /// URL of the ACME directory, if it is not that of Let's Encrypt.
    pub acme_directory: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct FloatingIpDraft {
    pub address: IpAddr,
    /// The address of a second entrance.
    pub second: Option<IpAddr>,
    /// The address that rehearses the failover.
    pub spare: Option<IpAddr>,
    /// Provider that moves the address.
    pub provider: ProviderKind,
    /// Network interface for the address.
    pub interface: Option<InterfaceName>,
    /// The routing provider's names for each site's hosts, in host order.
    pub servers: Vec<SiteValues<ServerName>>,
}

impl FloatingIpDraft {
    fn write_spare(&self, text: &mut String) -> std::fmt::Result {
        let Some(address) = self.spare else {
            return Ok(());
        };
        write!(
            text,
            "\n\
             # The cluster rehearses the failover with this address. Point no DNS record to it.\n\
             [[floating_ip]]\n\
             name = \"spare\"\n\
             spare_of = \"public\"\n\
             address = \"{address}\"\n"
        )
    }
}

/// Why the specification cannot be generated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DraftError {
    #[error("{0}")]
    Name(String),
    /// A second entrance has no site.
    #[error("--second-address belongs to the second site; add another --site")]
    NoSecondSite,
    #[error(
        "--second-address {0}: clients cannot reach it; write a public address of the second site"
    )]
    LocalSecondAddress(IpAddr),
    /// An option names an unknown site.
    #[error("--{option} {site}=...: there is no --site {site}")]
    UnknownSite {
        option: &'static str,
        /// The unknown site.
        site: SiteName,
    },
    /// A site has instances but no address to announce.
    #[error(
        "--instance {0}=...: the site has no media address; add --announce {0}=ADDRESS with the \
         site's public address, or --service web if the service has no media"
    )]
    NothingAnnounced(SiteName),
    #[error("--announce: a service without media announces no address; omit the option")]
    NeedlessAnnouncement,
    #[error(
        "--media-node {0}=...: only a room server of edumeet 4 uses one; add --service edumeet-4 \
         and --instance {0}=..."
    )]
    NeedlessMediaNode(SiteName),
    #[error("--service tcp: the service has no HTTP and no rooms; omit --https and --redis")]
    NeedlessHttp,
    #[error("--active-active: only a web service has this choice; add --service web, or omit it")]
    ActiveActiveWithoutWeb,
    #[error("--service tcp: the clients have no address; add --floating-ip IP")]
    NoFloatingIp,
    #[error("--acme-directory: write `staging`, or a URL like https://acme.example.org/directory")]
    AcmeDirectory,
    /// The floating IP has no interface.
    #[error(
        "--floating-ip: no interface given; add --interface NAME, the interface on which the \
         owner adds the address"
    )]
    NoInterface,
    /// The provider's server names are missing for a site.
    #[error(
        "--provider {provider}: add --server {site}=NAME,... with the provider's name for each \
         of the site's {hosts} hosts"
    )]
    UnnamedServers {
        provider: &'static str,
        site: SiteName,
        /// Number of hosts at the site.
        hosts: usize,
    },
    /// The Redis URL contains characters that a TOML string would need to escape.
    #[error(
        "--redis: write a URL like redis://10.3.0.9:6379/0, without quotes, backslashes or spaces"
    )]
    Redis,
    /// No public authority issues certificates for this name.
    #[error(
        "--https {}: write a public host name like meet.example.org, without scheme, port or \
         wildcard",
        twinsite_diagnostics::one_line(.0)
    )]
    HttpsHost(String),
    #[error(
        "--turn: write a public host name like turn.example.org, which is not among those of \
         --https"
    )]
    TurnHost,
}

impl SpecDraft {
    /// Returns the text of `cluster.toml`.
    pub(crate) fn to_toml(&self) -> Result<String, DraftError> {
        self.check()?;
        let mut text = format!(
            "# Specification of the cluster `{0}`.\n\
             # Check an edit with `twinsite check {0}/cluster.toml`.\n\
             # Before the first start, `twinsite deploy` or `twinsite init --spec \
             {0}/cluster.toml` takes it up.\n\
             # After the first start, run `twinsite apply {0}/cluster.toml`.\n\
             version = 1\n\
             cluster = \"{0}\"\n\
             {1}\n",
            self.cluster,
            super::profile_line::initial(self.profile)
        );

        // Writing to memory cannot fail.
        let _written = self.write_parts(&mut text);
        Ok(text)
    }

    fn check(&self) -> Result<(), DraftError> {
        let exists = |site: &SiteName| self.sites.iter().any(|known| known.site == *site);
        let unknown = |option, site: &SiteName| DraftError::UnknownSite {
            option,
            site: site.clone(),
        };

        let is_tcp = self.service == ServiceKind::Tcp;
        if is_tcp && self.floating.is_none() && self.name.is_none() {
            return Err(DraftError::NoFloatingIp);
        }
        if is_tcp && (!self.https.is_empty() || self.redis.is_some()) {
            return Err(DraftError::NeedlessHttp);
        }

        for group in &self.instances {
            let is_at_witness = self.witness.iter().any(|it| it.site == group.site);
            let is_known = exists(&group.site) || (is_at_witness && !self.service.has_meetings());
            if !is_known {
                return Err(unknown("instance", &group.site));
            }
            if self.service.has_meetings()
                && !self
                    .announced
                    .iter()
                    .any(|announced| announced.site == group.site)
            {
                return Err(DraftError::NothingAnnounced(group.site.clone()));
            }
        }

        if let Some(group) = self.announced.iter().find(|group| !exists(&group.site)) {
            return Err(unknown("announce", &group.site));
        }
        if self.is_active_active && self.service != ServiceKind::Web {
            return Err(DraftError::ActiveActiveWithoutWeb);
        }
        if !self.service.has_meetings() && !self.announced.is_empty() {
            return Err(DraftError::NeedlessAnnouncement);
        }

        for group in &self.media_nodes {
            let has_instances = self.instances.iter().any(|it| it.site == group.site);
            if !has_instances || self.service != ServiceKind::Edumeet4 {
                return Err(DraftError::NeedlessMediaNode(group.site.clone()));
            }
        }

        if let Some(floating) = &self.floating {
            self.check_floating(floating)?;
        }
        if let Some(name) = &self.name {
            name.check(&self.sites).map_err(DraftError::Name)?;
        }

        if let Some(host) = self
            .https
            .iter()
            .find(|host| !is_public_host(host) || host.starts_with('*'))
        {
            return Err(DraftError::HttpsHost(host.clone()));
        }
        if self.turn.as_ref().is_some_and(|host| {
            !is_public_host(host)
                || host.starts_with('*')
                || self.https.iter().any(|web| web.eq_ignore_ascii_case(host))
        }) {
            return Err(DraftError::TurnHost);
        }

        let is_plain = |url: &String| {
            url.chars()
                .all(|c| c.is_ascii_graphic() && c != '"' && c != '\\')
        };
        if self
            .acme_directory
            .as_ref()
            .is_some_and(|url| !is_plain(url) || !url.starts_with("https://"))
        {
            return Err(DraftError::AcmeDirectory);
        }

        if self.redis.as_ref().is_some_and(|url| !is_plain(url)) {
            Err(DraftError::Redis)
        } else {
            Ok(())
        }
    }

    fn check_floating(&self, floating: &FloatingIpDraft) -> Result<(), DraftError> {
        if floating.second.is_some() && self.sites.len() < 2 {
            return Err(DraftError::NoSecondSite);
        }

        let is_local = |address: &IpAddr| match address {
            IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
            IpAddr::V6(v6) => {
                v6.is_loopback() || v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some()
            }
        };
        if let Some(address) = floating.second.filter(is_local) {
            return Err(DraftError::LocalSecondAddress(address));
        }

        if !floating.provider.reach().is_routed() {
            return floating
                .interface
                .as_ref()
                .map(|_| ())
                .ok_or(DraftError::NoInterface);
        }

        let unnamed = self.sites.iter().find(|site| {
            let named = floating
                .servers
                .iter()
                .find(|servers| servers.site == site.site);
            named.is_none_or(|named| named.members.len() != site.members.len())
        });

        unnamed.map_or(Ok(()), |site| {
            let provider = floating.provider.as_str();
            let hosts = site.members.len();
            Err(DraftError::UnnamedServers {
                provider,
                site: site.site.clone(),
                hosts,
            })
        })
    }

    /// Returns the routing provider's name for a host.
    fn server(&self, site: &SiteName, number: usize) -> Option<&ServerName> {
        let floating = self
            .floating
            .as_ref()
            .filter(|floating| floating.provider.reach().is_routed())?;
        floating
            .servers
            .iter()
            .find(|servers| servers.site == *site)?
            .members
            .get(number)
    }

    fn write_parts(&self, text: &mut String) -> std::fmt::Result {
        for group in &self.sites {
            write!(text, "\n[[site]]\nname = \"{}\"\n", group.site)?;
            let announced = self
                .announced
                .iter()
                .find(|announced| announced.site == group.site);
            if let Some(address) = announced.and_then(|group| group.members.first()) {
                writeln!(
                    text,
                    "announced_ip = \"{address}\"      # the media address that its meeting \
                     instances announce"
                )?;
            }
        }

        if let Some(witness) = &self.witness {
            write!(
                text,
                "\n[[site]]\nname = \"{}\"\nwitness = true\n",
                witness.site
            )?;
        }

        let serving = self.sites.iter().map(|group| (group, false));
        let mut id = 0;

        for (group, is_witness) in serving.chain(self.witness.iter().map(|group| (group, true))) {
            for (number, host) in group.members.iter().enumerate() {
                id += 1;
                let site = &group.site;
                write!(
                    text,
                    "\n[[node]]\nid = {id}\nname = \"{site}-{}\"\nsite = \"{site}\"\n",
                    number + 1
                )?;
                if is_witness {
                    text.push_str("kind = \"witness\"\n");
                }
                if let Some(server) = self.server(site, number) {
                    writeln!(text, "provider_server = \"{server}\"")?;
                }
                if let Some(name) = self.name.as_ref().filter(|_| !is_witness) {
                    name.write_public_addresses(text, site, number)?;
                }

                for (key, port) in PORTS {
                    let at = SocketAddr::new(*host, port);
                    match key {
                        "http" if is_witness => {}
                        "http" if self.service == ServiceKind::Tcp => {
                            let spare = SocketAddr::new(*host, SPARE_HTTP_PORT);
                            writeln!(text, "http = [\"{spare}\"]")?;
                        }
                        "http" => writeln!(text, "http = [\"{at}\"]")?,
                        _ => writeln!(text, "{key} = \"{at}\"")?,
                    }
                }
            }
        }

        self.service
            .write_upstreams(text, &self.instances, &self.media_nodes)?;
        if let Some(floating) = &self.floating {
            self.write_floating(text, floating)?;
            floating.write_spare(text)?;
        }
        if let Some(name) = &self.name {
            name.write(text, &self.ports(), &self.quoted_sites())?;
        }

        if !self.https.is_empty() {
            text.push_str(
                "\n\
                 # Automatic certificates. The DNS records of these names must point to the \
                 floating IP.\n",
            );
            text.push_str("[acme]\naccept_terms = true\n");
            if let Some(url) = &self.acme_directory {
                writeln!(text, "directory = \"{url}\"")?;
            }
            for host in self.https.iter().chain(&self.turn) {
                write!(text, "\n[[acme.certificate]]\nhosts = [\"{host}\"]\n")?;
            }
            text.push_str(HTTPS_REDIRECT);
        }

        text.push_str(&self.service.routes(&self.instances));
        if self.service == ServiceKind::Web && !self.is_active_active {
            text.push_str(ONE_SITE);
        }
        if let Some(host) = &self.turn {
            write_turn(text, host, &self.instances)?;
        }

        match &self.redis {
            Some(url) => write!(text, "\n[sessions]\nstore = \"redis\"\nurl = \"{url}\"\n"),
            None if !self.service.has_meetings() => Ok(()),
            None => write!(text, "\n[sessions]\nstore = \"embedded\"\n"),
        }
    }

    /// Returns the lines with the ports of the floating IP.
    fn ports(&self) -> String {
        if self.service == ServiceKind::Tcp {
            let mut ports = vec![SPARE_HTTP_PORT];
            ports.extend(tcp_upstreams(&self.instances).keys());
            format!("ports = {ports:?}      # all nodes verify the address at the first port")
        } else if self.https.is_empty() {
            "ports = [80]".to_owned()
        } else {
            "ports = [80, 443]\ntls_ports = [443]".to_owned()
        }
    }

    fn quoted_sites(&self) -> Vec<String> {
        let sites = self.sites.iter();
        sites.map(|group| format!("\"{}\"", group.site)).collect()
    }

    fn write_floating(&self, text: &mut String, floating: &FloatingIpDraft) -> std::fmt::Result {
        let FloatingIpDraft {
            address,
            provider,
            interface,
            ..
        } = floating;
        let interface = interface.as_ref().map_or(LOOPBACK, InterfaceName::as_str);
        let ports = self.ports();
        let sites = self.quoted_sites();
        write!(
            text,
            "\n# The address that clients use. Do not add it to any host's network configuration.\n\
             [[floating_ip]]\n\
             name = \"public\"\n\
             address = \"{address}\"\n\
             {ports}\n\
             provider = \"{}\"\n\
             interface = \"{interface}\"\n\
             sites = [{}]\n",
            provider.as_str(),
            sites.join(", ")
        )?;
        let (Some(second), Some(standby)) = (floating.second, self.sites.get(1)) else {
            return Ok(());
        };

        write!(
            text,
            "\n\
             # A second entrance to the same service. Clients take it while the first is \
             silent.\n\
             [[floating_ip]]\n\
             name = \"second\"\n\
             joins = \"public\"\n\
             address = \"{second}\"\n"
        )?;

        if second.is_ipv6() || !provider.reach().is_routed() {
            return writeln!(
                text,
                "provider = \"fixed\"\nnode = \"{}-1\"      # its host has this address",
                standby.site
            );
        }

        let sites: Vec<_> = sites
            .iter()
            .cycle()
            .skip(1)
            .take(sites.len())
            .cloned()
            .collect();
        let provider = provider.as_str();
        let sites = sites.join(", ");
        writeln!(
            text,
            "provider = \"{provider}\"\ninterface = \"{interface}\"\nsites = [{sites}]"
        )
    }
}

/// Default interface for an address that a provider routes.
const LOOPBACK: &str = "lo";

/// The first route of a cluster with HTTPS.
const HTTPS_REDIRECT: &str = r#"
[[route]]
name = "to-https"
match.scheme = "http"
redirect.to = "https://{host}{uri}"
"#;
