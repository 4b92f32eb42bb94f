//! The credentials of a hosting provider or a DNS service, as `init` gives them to the hosts.

use super::error::ClusterFolderError;
use super::extras::provider_template;
use super::folder::{ClusterFolder, PLAIN, SECRET, read, write};
use super::key_file::{self, is_plain};
use std::path::Path;
use toml_edit::DocumentMut;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{DnsProviderKind, ProviderKind};
use twinsite_node_config::config::{FILE_BYTES_MAX, name_server};
use twinsite_providers::TsigKey;

/// The keys of OVH's two kinds of login. A table may have only one kind.
const OVH_LOGIN_KEYS: [&str; 5] = [
    "application_key",
    "application_secret_file",
    "consumer_key_file",
    "client_id",
    "client_secret_file",
];

/// The keys of a `[provider.*]` table, and the secret files that they name.
pub(crate) struct ProviderAccount {
    table: &'static str,
    keys: Vec<(&'static str, String)>,
    /// The path of each file in a host's folder, and its content.
    secrets: Vec<(&'static str, String)>,
}

impl ProviderAccount {
    const fn new(table: &'static str) -> Self {
        Self {
            table,
            keys: Vec::new(),
            secrets: Vec::new(),
        }
    }

    /// Reads the text of `--provider-key-file`. No error repeats a secret.
    pub(crate) fn of_router(provider: ProviderKind, text: &str) -> Result<Self, String> {
        let mut account = Self::new(provider.as_str());
        match provider {
            ProviderKind::Ovh => account.add_ovh_login(text)?,
            ProviderKind::HetznerRobot => account.add_robot_login(text)?,
            _ => return Err("omit it, and name your program in each node.toml".to_owned()),
        }
        Ok(account)
    }

    /// Reads the text of `--dns-key-file`. No error repeats a secret.
    pub(crate) fn of_dns(
        service: DnsProviderKind,
        text: &str,
        server: Option<&str>,
    ) -> Result<Self, String> {
        let mut account = Self::new(service.table());
        match service {
            DnsProviderKind::Cloudflare | DnsProviderKind::HetznerCloud => {
                account.add_secret(
                    "token_file",
                    "credentials/dns.token",
                    key_file::token(text)?,
                );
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
        let (endpoint, login) = key_file::ovh_login(text)?;
        let value = |key| login.get(key).copied().filter(|value| is_plain(value));

        let url = match endpoint {
            None | Some("ovh-eu") => None,
            Some("ovh-ca") => Some("https://ca.api.ovh.com/1.0"),
            Some("ovh-us") => Some("https://api.us.ovhcloud.com/1.0"),
            Some(url) if url.starts_with("https://") && is_plain(url) => Some(url),
            Some(_) => {
                return Err("write `endpoint=ovh-eu`, `ovh-ca`, `ovh-us` or a URL".to_owned());
            }
        };
        self.keys
            .extend(url.map(|url| ("endpoint", url.to_owned())));

        // The simulator of the API has an authority of its own.
        if let Some(path) = login.get("ca_file") {
            let authority = twinsite_diagnostics::read_text(Path::new(path), FILE_BYTES_MAX);
            let authority = authority.map_err(|error| format!("`ca_file`: {error}"))?;
            self.add_secret("ca_file", "credentials/ovh.ca.pem", authority.trim());
        }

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

    /// Reads the login of Hetzner's Robot web service: `user=` and `password=`, or `USER:PASSWORD`
    /// as `curl` takes it.
    fn add_robot_login(&mut self, text: &str) -> Result<(), String> {
        let sections = key_file::sections(text);
        let value = |ending: &str| {
            let mut keys = sections.values().flatten();
            keys.find_map(|(key, value)| key.ends_with(ending).then_some(*value))
        };
        let user = value("user").or_else(|| value("username"));

        // Robot's user names begin with `#`, so such a line is no comment.
        let line = Some(text.trim()).filter(|line| !line.contains('\n'));
        let pair = line.and_then(|line| line.trim_matches(['"', '\'']).split_once(':'));

        let login = user.zip(value("password")).or(pair);
        let (user, password) = login
            .filter(|(user, password)| is_plain(user) && !password.is_empty())
            .ok_or("write the lines `user=` and `password=`, or one line USER:PASSWORD")?;
        self.keys.push(("user", user.to_owned()));
        self.add_secret("password_file", "credentials/hetzner.password", password);
        Ok(())
    }

    /// Returns a `node.toml` with this login in its existing table. `None` if it has no such table.
    fn update_table(&self, text: &str) -> Option<String> {
        let mut document: DocumentMut = text.parse().ok()?;
        let providers = document.as_table_mut().get_mut("provider")?;
        let table = providers.as_table_like_mut()?.get_mut(self.table)?;
        let table = table.as_table_like_mut()?;

        for key in OVH_LOGIN_KEYS {
            table.remove(key);
        }
        for (key, value) in &self.keys {
            table.insert(key, toml_edit::value(value));
        }
        Some(document.to_string())
    }
}

impl ClusterFolder {
    /// Gives the account to each voter, so that any quorum can call the provider. The login replaces
    /// an earlier one, and the other keys of an existing table stay.
    pub(crate) fn add_account(
        &self,
        spec: &ClusterSpec,
        account: &ProviderAccount,
    ) -> Result<(), ClusterFolderError> {
        let name = account.table;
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
            let text = read(&config)?.replace(&template, "");
            let updated = account.update_table(&text);
            let text = updated.unwrap_or_else(|| format!("{text}\n{table}\n"));
            write(&config, &text, PLAIN)?;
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
        let account = ProviderAccount::of_dns(DnsProviderKind::Ovh, text, None).unwrap();
        let values: Vec<_> = account.keys.iter().map(|(_, value)| value).collect();
        assert_eq!(values[..2], ["https://ca.api.ovh.com/1.0", "k"]);
        let secrets: Vec<_> = account.secrets.iter().map(|(_, text)| text).collect();
        assert_eq!(secrets, ["s\n", "c\n"]);
    }

    #[test]
    fn a_robot_login_has_two_forms() {
        for text in ["#ws+me:a:b\n", "user = #ws+me\npassword = 'a:b'\n"] {
            let account = ProviderAccount::of_router(ProviderKind::HetznerRobot, text).unwrap();
            assert_eq!(account.keys[0].1, "#ws+me");
            assert_eq!(account.secrets[0].1, "a:b\n");
        }
    }

    #[test]
    fn a_new_login_replaces_the_former_one() {
        let text = "client_id=i\nclient_secret=s";
        let account = ProviderAccount::of_router(ProviderKind::Ovh, text).unwrap();
        let former = "[provider.ovh]\nca_file = 'ca.pem'\napplication_key = 'old'\n";
        assert_eq!(
            account.update_table(former).unwrap(),
            "[provider.ovh]\nca_file = 'ca.pem'\nclient_id = \"i\"\n\
             client_secret_file = \"credentials/ovh.secret\"\n"
        );
    }

    proptest! {
        #[test]
        fn no_error_repeats_a_secret_and_no_value_breaks_the_table(
            text in "((client_id|client_secret|endpoint|key|secret) ?=?[ -~]{0,3}hunter2[ -~]{0,3}\n){0,4}",
        ) {
            use DnsProviderKind::{Cloudflare, Ovh, Rfc2136};
            for service in [Cloudflare, Ovh, Rfc2136] {
                match ProviderAccount::of_dns(service, &text, Some("ns1.example.org")) {
                    Ok(account) => prop_assert!(account.keys.iter().all(|(_, it)| is_plain(it))),
                    Err(why) => prop_assert!(!why.contains("hunter2"), "{why}"),
                }
            }
        }
    }
}
