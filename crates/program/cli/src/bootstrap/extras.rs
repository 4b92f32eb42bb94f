//! Adds the managed Redis, the cookie secret, a webhook and the tables of providers to the hosts'
//! folders.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, PLAIN, SECRET, read, write};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use std::io;
use std::net::{IpAddr, SocketAddr};
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::transit::is_public;
use twinsite_model::{ClusterSpec, NodeName};

/// The configuration of a managed Redis server, in its host's folder.
pub(crate) const REDIS_CONFIG: &str = "redis-twinsite.conf";
const REDIS_EXAMPLE: &str = include_str!("../../../../../deploy/example/redis-twinsite.conf");
const REDIS_PASSWORD: &str = "credentials/redis.password";
const REDIS_PORT: u16 = 6_380;
/// The secret with which all instances sign their cookies, in the cluster's folder.
pub(crate) const COOKIE_SECRET: &str = "cookie.secret";
/// Its copy in a host's folder.
pub(crate) const HOST_COOKIE_SECRET: &str = "credentials/cookie.secret";
const WEBHOOK: &str = "credentials/webhook";

const ABOUT_PROVIDERS: &str = "\
# Access to the provider that moves the floating IP. Uncomment and complete this section on hosts at both sites and on the
# witness. Any host that reaches the provider calls it for the others.
";

/// Returns a table below `[provider]` as comments, for the operator to complete.
pub(super) fn provider_template(table: &str) -> Option<String> {
    let keys = match table {
        "ovh" => {
            "# application_key = \"...\"\n# application_secret_file = \"credentials/ovh.secret\"\n\
             # consumer_key_file = \"credentials/ovh.consumer\"\n"
        }
        "hetzner-robot" => "# user = \"...\"\n# password_file = \"credentials/hetzner.password\"\n",
        "exec" => "# program = \"/etc/twinsite/route-address\"\n",
        "dns" => "# program = \"/etc/twinsite/change-record\"\n",
        "cloudflare" | "hetzner-cloud" => "# token_file = \"credentials/dns.token\"\n",
        "rfc2136" => "# server = \"ns1.example.org\"\n# key_file = \"credentials/dns.key\"\n",
        _ => return None,
    };
    Some(format!("\n{ABOUT_PROVIDERS}# [provider.{table}]\n{keys}"))
}

/// Returns the tables of a Redis server on the first host of the first two serving sites.
pub(crate) fn redis_servers(spec: &ClusterSpec) -> String {
    let hosts = spec.sites.iter().filter_map(|site| {
        let mut nodes = spec.nodes.iter();
        nodes.find(|node| node.site == site.name && node.kind.may_own())
    });

    let mut text = String::new();
    for node in hosts.take(2) {
        let address = SocketAddr::new(node.peer.ip(), REDIS_PORT);
        text += &format!("\n[[redis.server]]\nnode = \"{}\"\n", node.name);
        text += &format!("address = \"{address}\"\n");
    }
    text
}

impl ClusterFolder {
    /// Gives each serving host the password and an endpoint, and each server its configuration.
    /// Existing files stay.
    pub fn add_managed_redis(&self, spec: &ClusterSpec) -> Result<(), ClusterFolderError> {
        let password = self.redis_password(spec)?;
        for node in spec.nodes.iter().filter(|node| node.kind.serves()) {
            let home = self.host(&node.name);
            if !home.join(REDIS_PASSWORD).exists() {
                write(&home.join(REDIS_PASSWORD), &format!("{password}\n"), SECRET)?;
            }
            self.add_table(
                &node.name,
                "[redis]",
                "[redis]\nlisten = \"127.0.0.1:6379\"",
            )?;

            if let Some(server) = spec.redis_server(node.id)
                && !home.join(REDIS_CONFIG).exists()
            {
                let text = redis_config(spec, server.address, &password);
                write(&home.join(REDIS_CONFIG), &text, SECRET)?;
            }
        }
        Ok(())
    }

    /// Returns the password that a host already has, or else a new one.
    fn redis_password(&self, spec: &ClusterSpec) -> Result<String, ClusterFolderError> {
        let homes = spec.nodes.iter().map(|node| self.host(&node.name));
        let mut files = homes.map(|home| home.join(REDIS_PASSWORD));
        if let Some(file) = files.find(|file| file.exists()) {
            return Ok(twinsite_diagnostics::read_secret(&file)?);
        }
        self.new_secret()
    }

    fn new_secret(&self) -> Result<String, ClusterFolderError> {
        let mut bytes = [0; 24];
        let filled =
            getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()));
        filled.map_err(ClusterFolderError::at(&self.root))?;
        Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Copies the folder's cookie secret to each host with instances, so that a login is valid at
    /// all of them. The first call makes the secret.
    pub(super) fn share_cookie_secret(&self, spec: &ClusterSpec) -> Result<(), ClusterFolderError> {
        let hosts = spec
            .nodes
            .iter()
            .filter(|it| !spec.instances_at(it).is_empty());
        let homes = hosts.map(|node| self.host(&node.name));
        let copies: Vec<_> = homes
            .filter(|home| home.is_dir())
            .map(|home| home.join(HOST_COOKIE_SECRET))
            .collect();
        if copies.is_empty() {
            return Ok(());
        }

        let original = self.root.join(COOKIE_SECRET);
        if !original.exists() {
            let secret = match copies.iter().find(|copy| copy.exists()) {
                Some(copy) => read(copy)?,
                None => self.new_secret()? + "\n",
            };
            write(&original, &secret, SECRET)?;
        }

        let secret = read(&original)?;
        for copy in copies {
            if !read(&copy).is_ok_and(|present| present == secret) {
                write(&copy, &secret, SECRET)?;
            }
        }
        Ok(())
    }

    /// Lets the Redis server of a replaced host listen at the new machine's address.
    pub(super) fn move_redis(
        &self,
        name: &NodeName,
        from: IpAddr,
        to: IpAddr,
    ) -> Result<(), ClusterFolderError> {
        let path = self.host(name).join(REDIS_CONFIG);
        if !path.exists() {
            return Ok(());
        }

        let text = read(&path)?
            .replace(&format!("bind {from} 127.0.0.1\n"), &bind_line(to))
            .replace(&format!("bind {from} "), &format!("bind {to} "));
        write(&path, &text, SECRET)
    }

    /// Lets every voter notify a webhook. The URL replaces an earlier one.
    pub fn add_webhook(&self, spec: &ClusterSpec, url: &str) -> Result<(), ClusterFolderError> {
        let key = format!("url_file = \"{WEBHOOK}\"");
        for node in spec.nodes.iter().filter(|node| node.kind.votes()) {
            let path = self.host(&node.name).join(WEBHOOK);
            write(&path, &format!("{url}\n"), SECRET)?;
            self.add_table(&node.name, &key, &format!("[[notify.webhook]]\n{key}"))?;
        }
        Ok(())
    }

    /// Adds a table to a host's `node.toml`, unless a line there begins with `sign`.
    pub(super) fn add_table(
        &self,
        name: &NodeName,
        sign: &str,
        table: &str,
    ) -> Result<(), ClusterFolderError> {
        let path = self.host(name).join("node.toml");
        let text = read(&path)?;
        if text.lines().any(|line| line.trim_start().starts_with(sign)) {
            return Ok(());
        }
        write(&path, &format!("{text}\n{table}\n"), PLAIN)
    }
}

/// Whether the managed Redis holds nothing but the logins of edumeet 3. The loss of a login harms
/// less than a full server, at which nobody can log in.
pub(crate) fn holds_only_logins(spec: &ClusterSpec) -> bool {
    let instances = spec.instances();
    let has_only_instances = !instances.is_empty() && instances.len() == spec.upstreams.len();
    let holds_rooms = spec.sessions.store == SessionStoreKind::Redis && spec.sessions.url.is_none();
    has_only_instances && !holds_rooms
}

/// A host behind NAT lacks its public address, and Redis would not start with that.
fn bind_line(address: IpAddr) -> String {
    if address.is_ipv4() && is_public(address) {
        "bind 0.0.0.0\n".to_owned()
    } else {
        format!("bind {address} 127.0.0.1\n")
    }
}

fn redis_config(spec: &ClusterSpec, address: SocketAddr, password: &str) -> String {
    let password = password.replace('\\', "\\\\").replace('"', "\\\"");
    let policy = if holds_only_logins(spec) {
        "maxmemory-policy volatile-ttl"
    } else {
        "maxmemory-policy noeviction"
    };

    REDIS_EXAMPLE
        .replace("bind 10.1.0.1 127.0.0.1\n", &bind_line(address.ip()))
        .replace("port 6380", &format!("port {}", address.port()))
        .replace("maxmemory-policy noeviction", policy)
        .replace("CHANGE-ME", &format!("\"{password}\""))
}
