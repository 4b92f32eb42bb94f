//! The parts of an initial specification that set up failover by DNS.

use super::SiteValues;
use std::fmt::Write;
use std::net::IpAddr;
use twinsite_diagnostics::one_line;
use twinsite_model::SiteName;
use twinsite_model::spec::ProviderKind;
use twinsite_model::spec::validate::is_record_name;

#[derive(Debug, Clone)]
pub(crate) struct NameDraft {
    /// The host names that clients use.
    pub records: Vec<String>,
    /// The host name that rehearses the failover.
    pub spare: Option<String>,
    pub provider: ProviderKind,
    /// Each entry has one address for each host of its site. A site has one entry for each IP version.
    pub public: Vec<SiteValues<IpAddr>>,
}

impl NameDraft {
    /// Returns the first error in the options, with its remedy.
    pub(super) fn check(&self, sites: &[SiteValues<IpAddr>]) -> Result<(), String> {
        let records = self.records.iter().map(|name| ("dns-name", name));
        for (option, name) in records.chain(self.spare.iter().map(|name| ("spare-name", name))) {
            if !is_record_name(name.strip_suffix('.').unwrap_or(name)) {
                return Err(format!(
                    "--{option} {}: write a host name like meet.example.org, without scheme or port",
                    one_line(name)
                ));
            }
        }

        for SiteValues { site, members } in &self.public {
            let Some(hosts) = sites.iter().find(|known| known.site == *site) else {
                return Err(format!("--public {site}=...: there is no --site {site}"));
            };
            if members.len() != hosts.members.len() {
                return Err(format!(
                    "--public {site}=...: write one address for each host of --site {site}, and \
                     repeat the option for IPv6"
                ));
            }
        }

        let has_addresses = |site: &SiteName| self.public.iter().any(|it| it.site == *site);
        match sites.iter().find(|it| !has_addresses(&it.site)) {
            Some(SiteValues { site, .. }) => Err(format!(
                "--dns-name: add --public {site}=IP with the address at which clients reach that site"
            )),
            None => Ok(()),
        }
    }

    /// Writes the key of the host with this index at its site.
    pub(super) fn write_public_addresses(
        &self,
        text: &mut String,
        site: &SiteName,
        index: usize,
    ) -> std::fmt::Result {
        let of_site = self.public.iter().filter(|it| it.site == *site);
        let addresses = of_site.filter_map(|it| it.members.get(index));
        let addresses: Vec<_> = addresses.map(ToString::to_string).collect();
        writeln!(text, "public_addresses = {addresses:?}")
    }

    /// Writes the tables of the name and of its spare. `ports` has whole lines.
    pub(super) fn write(
        &self,
        text: &mut String,
        ports: &str,
        sites: &[String],
    ) -> std::fmt::Result {
        write!(
            text,
            "\n\
             # The name that clients use. The cluster points its records to the owner's \
             `public_addresses`.\n\
             [[floating_ip]]\n\
             name = \"public\"\n\
             records = {:?}\n\
             {ports}\n\
             provider = \"{}\"\n\
             sites = [{}]\n",
            self.records,
            self.provider.as_str(),
            sites.join(", ")
        )?;

        let Some(spare) = &self.spare else {
            return Ok(());
        };
        write!(
            text,
            "\n\
             # The cluster rehearses the failover with this name. Give it to no client.\n\
             [[floating_ip]]\n\
             name = \"spare\"\n\
             spare_of = \"public\"\n\
             records = [\"{spare}\"]\n"
        )
    }
}
