//! The options of `init` for failover by DNS.

use crate::bootstrap::{NameDraft, ProviderAccount, SiteValues};
use crate::error::CliError;
use clap::{Args, ValueEnum};
use std::net::IpAddr;
use std::path::PathBuf;
use twinsite_model::spec::ProviderKind;

/// Maximum size of the file with the credentials.
pub(super) const KEY_BYTES_MAX: usize = 65_536;

#[derive(Debug, Args)]
#[command(next_help_heading = "Failover by DNS")]
pub struct NameArguments {
    /// Instead of a floating IP: host names whose DNS records the cluster points to the owner
    #[arg(
        long,
        value_name = "HOST,...",
        value_delimiter = ',',
        group = "entrance",
        requires = "dns_service",
        conflicts_with_all = ["spec", "floating_ip", "provider"]
    )]
    pub dns_name: Vec<String>,
    /// Service that has the zone
    #[arg(long, value_enum, value_name = "SERVICE", requires = "dns_name")]
    pub dns_service: Option<DnsServiceArgument>,
    /// File with the service's credentials: an API token, a TSIG key, or an ovh.conf
    #[arg(long, value_name = "FILE", requires = "dns_name")]
    pub dns_key_file: Option<PathBuf>,
    /// The zone's primary name server, for rfc2136
    #[arg(long, value_name = "HOST[:PORT]", requires = "dns_key_file")]
    pub dns_server: Option<String>,
    /// Addresses at which clients reach a site's hosts, in the same order as in --site; repeat for
    /// each site, and for IPv6
    #[arg(long, value_name = "SITE=IP,...", requires = "dns_name")]
    pub public: Vec<SiteValues<IpAddr>>,
    /// Another host name without clients, with which the cluster rehearses the failover
    #[arg(long, value_name = "HOST", requires = "dns_name")]
    pub spare_name: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DnsServiceArgument {
    /// Cloudflare, with an API token
    Cloudflare,
    /// Hetzner, with a token of the Cloud API
    HetznerCloud,
    /// OVH, with an application or a service account
    Ovh,
    /// A name server that accepts signed updates, such as BIND or Knot
    Rfc2136,
    /// Your own program changes the records
    Exec,
}

impl NameArguments {
    fn provider(&self) -> Option<ProviderKind> {
        Some(match self.dns_service? {
            DnsServiceArgument::Cloudflare => ProviderKind::Cloudflare,
            DnsServiceArgument::HetznerCloud => ProviderKind::HetznerCloud,
            DnsServiceArgument::Ovh => ProviderKind::Ovh,
            DnsServiceArgument::Rfc2136 => ProviderKind::Rfc2136,
            DnsServiceArgument::Exec => ProviderKind::Exec,
        })
    }

    pub(super) fn draft(&self) -> Option<NameDraft> {
        Some(NameDraft {
            records: self.dns_name.clone(),
            spare: self.spare_name.clone(),
            provider: self.provider()?,
            public: self.public.clone(),
        })
    }

    /// Reads the credentials, if the options name any.
    pub(super) fn account(&self) -> Result<Option<ProviderAccount>, CliError> {
        let service = self.provider().and_then(ProviderKind::dns_service);
        let (Some(service), Some(path)) = (service, &self.dns_key_file) else {
            return Ok(None);
        };
        if self.dns_server.is_some() && self.dns_service != Some(DnsServiceArgument::Rfc2136) {
            let problem = "--dns-server: only rfc2136 has a server; omit the option";
            return Err(CliError::Usage(problem.to_owned()));
        }

        let text = twinsite_diagnostics::read_text(path, KEY_BYTES_MAX)?;
        let account = ProviderAccount::of_dns(service, &text, self.dns_server.as_deref());
        let with_path = |why| CliError::Usage(format!("--dns-key-file {}: {why}", path.display()));
        account.map(Some).map_err(with_path)
    }
}
