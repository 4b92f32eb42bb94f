//! `[provider.*]` in `node.toml`: the accounts with which this host calls the providers of routed
//! addresses, and DNS services. Secrets are in separate files, or in the service's credentials.

use crate::config::secret;
use schemars::JsonSchema;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_model::spec::validate::is_host_name;
use twinsite_providers::{
    ExecConfig, HetznerConfig, OvhClientConfig, OvhLogin, ProviderEndpoint, Rfc2136Config,
    SecretFile, TokenConfig,
};

const OVH_ENDPOINT: &str = "https://eu.api.ovh.com/1.0";
const OVH_TOKENS: &str = "https://www.ovh.com/auth/oauth2/token";
/// The token endpoints of OVH's other regions and newer host names, by the beginning of the API's
/// URL.
const OVH_REGIONAL_TOKENS: [(&str, &str); 4] = [
    (
        "https://api.eu.ovhcloud.com/",
        "https://auth.eu.ovhcloud.com/oauth2/token",
    ),
    (
        "https://api.ca.ovhcloud.com/",
        "https://auth.ca.ovhcloud.com/oauth2/token",
    ),
    (
        "https://ca.api.ovh.com/",
        "https://ca.ovh.com/auth/oauth2/token",
    ),
    (
        "https://api.us.ovhcloud.com/",
        "https://us.ovhcloud.com/auth/oauth2/token",
    ),
];
const HETZNER_ENDPOINT: &str = "https://robot-ws.your-server.de";
const HETZNER_CLOUD_ENDPOINT: &str = "https://api.hetzner.cloud/v1";
const CLOUDFLARE_ENDPOINT: &str = "https://api.cloudflare.com/client/v4";
const DNS_PORT: u16 = 53;

/// The providers that this host can call.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct ProvidersConfig {
    /// OVH.
    ovh: Option<OvhSection>,
    /// Hetzner Robot.
    hetzner_robot: Option<HetznerSection>,
    /// A program supplied by the operator.
    exec: Option<ExecSection>,
    /// A program that changes DNS records: for `acme.dns = "exec"`, and for `records` with `provider = "exec"`.
    dns: Option<ExecSection>,
    /// Cloudflare's DNS.
    cloudflare: Option<TokenSection>,
    /// Hetzner's DNS, through the Cloud API.
    hetzner_cloud: Option<TokenSection>,
    /// A name server that accepts signed updates.
    rfc2136: Option<Rfc2136Section>,
}

/// `[provider.cloudflare]` or `[provider.hetzner-cloud]`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TokenSection {
    /// File with an API token that may read and change the zone.
    token_file: PathBuf,
    /// Base URL of the API, instead of the service's own.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    endpoint: Option<ProviderEndpoint>,
    /// File with the certificate authorities that verify the API's certificate, instead of the system's.
    ca_file: Option<PathBuf>,
}

/// `[provider.rfc2136]`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Rfc2136Section {
    /// The zone's primary name server: a host name or an address, and a port unless that is 53.
    server: String,
    /// File with the TSIG key, as `tsig-keygen` or `keymgr -t` writes it.
    key_file: PathBuf,
}

/// `[provider.ovh]`: an application with a customer's key, or a service account.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OvhSection {
    /// Base URL of OVH's API.
    #[serde(default = "ovh_endpoint")]
    #[schemars(with = "String", extend("default" = OVH_ENDPOINT))]
    endpoint: ProviderEndpoint,
    /// File with the certificate authorities that verify the API's certificate, instead of the system's.
    ca_file: Option<PathBuf>,
    /// Key of the application. Needs `application_secret_file` and `consumer_key_file`.
    #[schemars(extend("x-secret" = "value"))]
    application_key: Option<String>,
    /// File with the application's secret.
    application_secret_file: Option<PathBuf>,
    /// File with the consumer key.
    consumer_key_file: Option<PathBuf>,
    /// ID of a service account, instead of an application. Needs `client_secret_file`.
    #[schemars(extend("x-secret" = "value"))]
    client_id: Option<String>,
    /// File with the service account's secret.
    client_secret_file: Option<PathBuf>,
    /// URL at which a service account gets its access tokens. With the `endpoint` of Canada or the US, the default is that region's.
    #[serde(default)]
    #[schemars(with = "String", extend("default" = OVH_TOKENS))]
    token_endpoint: Option<ProviderEndpoint>,
}

/// `[provider.hetzner-robot]`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct HetznerSection {
    /// Base URL of the Robot web service.
    #[serde(default = "hetzner_endpoint")]
    #[schemars(with = "String", extend("default" = HETZNER_ENDPOINT))]
    endpoint: ProviderEndpoint,
    /// File with the certificate authorities that verify the API's certificate, instead of the system's.
    ca_file: Option<PathBuf>,
    /// User of the Robot web service.
    #[schemars(extend("x-secret" = "value"))]
    user: String,
    /// File with this user's password.
    password_file: PathBuf,
}

/// `[provider.exec]` or `[provider.dns]`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ExecSection {
    /// Path of the program.
    program: PathBuf,
    /// Arguments of the program.
    #[serde(default)]
    #[schemars(extend("x-secret" = "value"))]
    arguments: Vec<String>,
    /// Timeout of one call, limited to between 100 ms and 10 minutes.
    #[serde(default = "exec_timeout")]
    timeout: HumanDuration,
}

#[allow(clippy::expect_used)] // the constants are valid; a test parses each
fn constant(endpoint: &str) -> ProviderEndpoint {
    endpoint.parse().expect("it is written as an endpoint is")
}

fn ovh_endpoint() -> ProviderEndpoint {
    constant(OVH_ENDPOINT)
}

fn ovh_tokens(endpoint: &ProviderEndpoint) -> ProviderEndpoint {
    let regional = OVH_REGIONAL_TOKENS
        .iter()
        .find(|(api, _)| endpoint.to_string().starts_with(api));
    constant(regional.map_or(OVH_TOKENS, |(_, tokens)| tokens))
}

fn hetzner_endpoint() -> ProviderEndpoint {
    constant(HETZNER_ENDPOINT)
}

const fn exec_timeout() -> HumanDuration {
    HumanDuration(Duration::from_secs(10))
}

impl ProvidersConfig {
    /// Resolves relative paths against the directory of the configuration file.
    pub(super) fn absolutize(&mut self, base: &Path, credentials: Option<&Path>) {
        let secret = |path: &mut PathBuf| *path = secret(path, base, credentials);
        if let Some(ovh) = &mut self.ovh {
            let files = [
                &mut ovh.application_secret_file,
                &mut ovh.consumer_key_file,
                &mut ovh.client_secret_file,
            ];
            files.into_iter().flatten().for_each(secret);
            ovh.ca_file.iter_mut().for_each(secret);
        }

        if let Some(hetzner) = &mut self.hetzner_robot {
            secret(&mut hetzner.password_file);
            hetzner.ca_file.iter_mut().for_each(secret);
        }
        for section in self.cloudflare.iter_mut().chain(&mut self.hetzner_cloud) {
            secret(&mut section.token_file);
            section.ca_file.iter_mut().for_each(secret);
        }
        if let Some(section) = &mut self.rfc2136 {
            secret(&mut section.key_file);
        }
        for exec in self.exec.iter_mut().chain(&mut self.dns) {
            exec.program = base.join(&exec.program);
        }
    }

    /// Returns the OVH client configuration, if present.
    ///
    /// # Errors
    ///
    /// A message with the remedy, if keys are missing or both login methods are mixed.
    pub fn ovh(&self) -> Result<Option<OvhClientConfig>, String> {
        let Some(section) = self.ovh.clone() else {
            return Ok(None);
        };

        let application = (
            section.application_key,
            section.application_secret_file,
            section.consumer_key_file,
        );

        let login = match (application, (section.client_id, section.client_secret_file)) {
            ((Some(key), Some(secret), Some(consumer)), (None, None)) => OvhLogin::Application {
                key,
                secret: SecretFile::in_file(secret),
                consumer: SecretFile::in_file(consumer),
            },
            ((None, None, None), (Some(id), Some(secret))) => OvhLogin::ServiceAccount {
                id,
                secret: SecretFile::in_file(secret),
                tokens: section
                    .token_endpoint
                    .unwrap_or_else(|| ovh_tokens(&section.endpoint)),
            },
            _ => {
                return Err("write `application_key`, `application_secret_file` and \
                     `consumer_key_file`, or `client_id` and `client_secret_file` of a service \
                     account"
                    .to_owned());
            }
        };

        Ok(Some(OvhClientConfig {
            endpoint: section.endpoint,
            authorities: section.ca_file,
            login,
        }))
    }

    /// Returns the Hetzner Robot client configuration, if present.
    pub fn hetzner_robot(&self) -> Option<HetznerConfig> {
        let section = self.hetzner_robot.clone()?;
        Some(HetznerConfig {
            endpoint: section.endpoint,
            authorities: section.ca_file,
            user: section.user,
            password: SecretFile::in_file(section.password_file),
        })
    }

    /// Returns the configuration of the external program, if present.
    pub fn exec(&self) -> Option<ExecConfig> {
        self.exec.as_ref().map(ExecSection::config)
    }

    /// Returns the configuration of the program for DNS records, if present.
    pub fn dns(&self) -> Option<ExecConfig> {
        self.dns.as_ref().map(ExecSection::config)
    }

    pub fn cloudflare(&self) -> Option<TokenConfig> {
        Some(self.cloudflare.clone()?.into_config(CLOUDFLARE_ENDPOINT))
    }

    pub fn hetzner_cloud(&self) -> Option<TokenConfig> {
        Some(
            self.hetzner_cloud
                .clone()?
                .into_config(HETZNER_CLOUD_ENDPOINT),
        )
    }

    /// # Errors
    ///
    /// A message with the remedy, if `server` is malformed.
    pub fn rfc2136(&self) -> Result<Option<Rfc2136Config>, String> {
        let Some(section) = &self.rfc2136 else {
            return Ok(None);
        };

        let (host, port) =
            name_server(&section.server).map_err(|why| format!("`server`: {why}"))?;
        let key = SecretFile::in_file(section.key_file.clone());
        Ok(Some(Rfc2136Config { host, port, key }))
    }
}

/// Splits the address of a name server into its host and its port.
///
/// # Errors
///
/// A message with the remedy.
pub fn name_server(text: &str) -> Result<(String, u16), String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_string(), address.port()));
    }
    if text.parse::<IpAddr>().is_ok() {
        return Ok((text.to_owned(), DNS_PORT));
    }

    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (text, Some(DNS_PORT)),
    };
    match port {
        Some(port) if is_host_name(host.trim_end_matches('.')) => Ok((host.to_owned(), port)),
        _ => Err(format!(
            "`{}` is no name server; write it like ns1.example.org, or 192.0.2.53:5353",
            twinsite_diagnostics::one_line(text)
        )),
    }
}

impl TokenSection {
    fn into_config(self, usual_endpoint: &str) -> TokenConfig {
        TokenConfig {
            endpoint: self.endpoint.unwrap_or_else(|| constant(usual_endpoint)),
            authorities: self.ca_file,
            token: SecretFile::in_file(self.token_file),
        }
    }
}

impl ExecSection {
    fn config(&self) -> ExecConfig {
        ExecConfig {
            program: self.program.clone(),
            arguments: self.arguments.clone(),
            timeout: self
                .timeout
                .0
                .clamp(Duration::from_millis(100), Duration::from_mins(10)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::providers::*;

    fn read(text: &str) -> ProvidersConfig {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn ovh_is_called_by_an_application_or_a_service_account() {
        let application = "[ovh]\n\
             application_key = \"AK\"\n\
             application_secret_file = \"as\"\n\
             consumer_key_file = \"ck\"\n";
        let mut config = read(application);
        config.absolutize(Path::new("/etc/twinsite"), None);
        let ovh = config.ovh().unwrap().unwrap();
        assert_eq!(ovh.endpoint.to_string(), "https://eu.api.ovh.com/1.0");
        let OvhLogin::Application { key, consumer, .. } = ovh.login else {
            panic!("{:?}", ovh.login)
        };
        assert_eq!(
            (key.as_str(), consumer.path()),
            ("AK", Path::new("/etc/twinsite/ck"))
        );

        let account = read("[ovh]\nclient_id = \"EU.1\"\nclient_secret_file = \"s\"\n")
            .ovh()
            .unwrap()
            .unwrap();
        let OvhLogin::ServiceAccount { tokens, .. } = account.login else {
            panic!("{:?}", account.login)
        };
        assert_eq!(tokens.to_string(), "https://www.ovh.com/auth/oauth2/token");
        for half in [
            "[ovh]\n",
            "[ovh]\napplication_key = \"AK\"\n",
            &format!("{application}client_id = \"x\"\n"),
        ] {
            assert!(read(half).ovh().is_err(), "{half}");
        }
        assert!(read("").ovh().unwrap().is_none());
    }

    #[test]
    fn the_token_endpoint_follows_the_region() {
        for (keys, expected) in [
            (
                "endpoint = 'https://api.eu.ovhcloud.com/1.0'",
                "https://auth.eu.ovhcloud.com/oauth2/token",
            ),
            (
                "endpoint = 'https://api.ca.ovhcloud.com/1.0'",
                "https://auth.ca.ovhcloud.com/oauth2/token",
            ),
            (
                "endpoint = 'https://ca.api.ovh.com/1.0'",
                "https://ca.ovh.com/auth/oauth2/token",
            ),
            (
                "endpoint = 'https://api.us.ovhcloud.com/1.0'",
                "https://us.ovhcloud.com/auth/oauth2/token",
            ),
            (
                "endpoint = 'https://ca.api.ovh.com/1.0'\ntoken_endpoint = 'https://a.example/t'",
                "https://a.example/t",
            ),
        ] {
            let config = read(&format!(
                "[ovh]\nclient_id = 'a'\nclient_secret_file = 's'\n{keys}"
            ));
            let OvhLogin::ServiceAccount { tokens, .. } = config.ovh().unwrap().unwrap().login
            else {
                panic!()
            };
            assert_eq!(tokens.to_string(), expected);
        }
    }

    #[test]
    fn hetzner_and_exec_have_defaults() {
        let hetzner = read("[hetzner-robot]\nuser = \"#ws+x\"\npassword_file = \"p\"\n")
            .hetzner_robot()
            .unwrap();
        assert_eq!(
            hetzner.endpoint.to_string(),
            "https://robot-ws.your-server.de"
        );

        let exec = read("[exec]\nprogram = \"/bin/route\"\n").exec().unwrap();
        assert_eq!(exec.timeout, Duration::from_secs(10));
        assert!(
            toml::from_str::<ProvidersConfig>("[exec]\nprogram = \"x\"\npassword = \"y\"\n")
                .is_err()
        );
        assert!(toml::from_str::<ProvidersConfig>("[ovh]\nendpoint = \"http://x\"\n").is_err());
    }
}
