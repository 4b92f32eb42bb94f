//! The credentials of a DNS service, as `init` gives them to the hosts.

use super::error::ClusterFolderError;
use super::extras::provider_template;
use super::folder::{ClusterFolder, PLAIN, SECRET, read, write};
use std::collections::BTreeMap;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::DnsProviderKind;
use twinsite_node_config::config::name_server;
use twinsite_providers::TsigKey;

/// The keys of a `[provider.*]` table, and the secret files that they name.
pub(crate) struct DnsAccount {
    service: DnsProviderKind,
    keys: Vec<(&'static str, String)>,
    /// The path of each file in a host's folder, and its content.
    secrets: Vec<(&'static str, String)>,
}

impl DnsAccount {
    /// Reads the text of `--dns-key-file`. No error repeats a secret.
    pub(crate) fn parse(
        service: DnsProviderKind,
        text: &str,
        server: Option<&str>,
    ) -> Result<Self, String> {
        let mut account = Self {
            service,
            keys: Vec::new(),
            secrets: Vec::new(),
        };

        match service {
            DnsProviderKind::Cloudflare | DnsProviderKind::HetznerCloud => {
                let token = text.trim();
                if !is_plain(token) {
                    return Err("write only the API token into the file".to_owned());
                }
                account.add_secret("token_file", "credentials/dns.token", token);
            }
            DnsProviderKind::Rfc2136 => {
                let server =
                    server.ok_or("add --dns-server with the zone's primary name server")?;
                name_server(server).map_err(|why| format!("--dns-server {why}"))?;
                text.parse::<TsigKey>()?;
                account.keys.push(("server", server.to_owned()));
                account.add_secret("key_file", "credentials/dns.key", text.trim());
            }
            DnsProviderKind::Ovh => account.add_ovh_login(text)?,
            DnsProviderKind::Exec => {
                return Err("omit it, and name your program in each node.toml".to_owned());
            }
        }
        Ok(account)
    }

    fn add_secret(&mut self, key: &'static str, file: &'static str, secret: &str) {
        self.keys.push((key, file.to_owned()));
        self.secrets.push((file, format!("{secret}\n")));
    }

    /// Reads the lines of an `ovh.conf`, the file of OVH's own libraries.
    fn add_ovh_login(&mut self, text: &str) -> Result<(), String> {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let values: BTreeMap<_, _> = pairs
            .map(|(key, value)| (key.trim(), value.trim()))
            .collect();
        let value = |key| values.get(key).copied().filter(|value| is_plain(value));

        let endpoint = match value("endpoint") {
            None | Some("ovh-eu") => None,
            Some("ovh-ca") => Some("https://ca.api.ovh.com/1.0"),
            Some("ovh-us") => Some("https://api.us.ovhcloud.com/1.0"),
            Some(_) => return Err("write `endpoint=ovh-eu`, `ovh-ca` or `ovh-us`".to_owned()),
        };
        self.keys
            .extend(endpoint.map(|url| ("endpoint", url.to_owned())));

        let application = ["application_key", "application_secret", "consumer_key"].map(value);
        match (application, ["client_id", "client_secret"].map(value)) {
            ([Some(key), Some(secret), Some(consumer)], _) => {
                self.keys.push(("application_key", key.to_owned()));
                self.add_secret("application_secret_file", "credentials/ovh.secret", secret);
                self.add_secret("consumer_key_file", "credentials/ovh.consumer", consumer);
            }
            (_, [Some(id), Some(secret)]) => {
                self.keys.push(("client_id", id.to_owned()));
                self.add_secret("client_secret_file", "credentials/ovh.secret", secret);
            }
            _ => {
                return Err(
                    "write the lines `application_key=`, `application_secret=` and \
                     `consumer_key=`, or `client_id=` and `client_secret=`"
                        .to_owned(),
                );
            }
        }
        Ok(())
    }
}

/// Whether a value is one word that needs no escape in TOML.
fn is_plain(value: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"\\".contains(c);
    !value.is_empty() && value.chars().all(is_plain)
}

impl ClusterFolder {
    /// Gives the account to each voter, so that any quorum can change the records. Its secrets
    /// replace earlier ones, and an existing table stays.
    pub(crate) fn add_dns_account(
        &self,
        spec: &ClusterSpec,
        account: &DnsAccount,
    ) -> Result<(), ClusterFolderError> {
        let name = account.service.table();
        let header = format!("[provider.{name}]");
        let keys = account
            .keys
            .iter()
            .map(|(key, value)| format!("\n{key} = \"{value}\""));
        let table = header.clone() + &keys.collect::<Vec<_>>().concat();

        for node in spec.nodes.iter().filter(|node| node.kind.votes()) {
            let home = self.host(&node.name);
            for (file, secret) in &account.secrets {
                write(&home.join(file), secret, SECRET)?;
            }

            let config = home.join("node.toml");
            let template = provider_template(name).unwrap_or_default();
            write(&config, &read(&config)?.replace(&template, ""), PLAIN)?;
            self.add_table(&node.name, &header, &table)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_ovh_conf_gives_the_login_and_the_region() {
        let text = "[default]\r\nendpoint=ovh-ca\r\n\r\n[ovh-ca]\r\n; consumer_key=old\r\n\
             application_key = k\r\napplication_secret=s\r\nconsumer_key=c\r\n";
        let account = DnsAccount::parse(DnsProviderKind::Ovh, text, None).unwrap();
        let values: Vec<_> = account.keys.iter().map(|(_, value)| value).collect();
        assert_eq!(values[..2], ["https://ca.api.ovh.com/1.0", "k"]);
        let secrets: Vec<_> = account.secrets.iter().map(|(_, text)| text).collect();
        assert_eq!(secrets, ["s\n", "c\n"]);
    }

    proptest! {
        #[test]
        fn no_error_repeats_a_secret_and_no_value_breaks_the_table(
            text in "((client_id|client_secret|endpoint|key|secret) ?=?[ -~]{0,3}hunter2[ -~]{0,3}\n){0,4}",
        ) {
            use DnsProviderKind::{Cloudflare, Ovh, Rfc2136};
            for service in [Cloudflare, Ovh, Rfc2136] {
                match DnsAccount::parse(service, &text, Some("ns1.example.org")) {
                    Ok(account) => prop_assert!(account.keys.iter().all(|(_, it)| is_plain(it))),
                    Err(why) => prop_assert!(!why.contains("hunter2"), "{why}"),
                }
            }
        }
    }
}
