//! A real primary name server for `example.org`, on a free loopback port.

use crate::dns::published::NameServers;
use crate::dns::records::RecordType;
use crate::{DnsClient, Rfc2136Config, SecretFile};
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use twinsite_connector::name_servers::{DnsResponse, query};
use twinsite_test_support::{eventually, require};

const SECRET: &str = "c2VjcmV0IG9mIHRoZSB0ZXN0cywgMzIgYnl0ZXMgLiE=";
const ZONE_HEAD: &str = "$TTL 3600\n@ SOA localhost. admin 1 60 60 3600 60\n@ NS localhost.\n";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Software {
    Bind,
    Knot,
}

/// The server knows two keys: `writer` may update the zone, and `reader` may not.
pub(crate) struct ZoneServer {
    address: SocketAddr,
    process: Child,
    folder: TempDir,
}

impl ZoneServer {
    /// Starts a server with these lines of a zone file; `None` if the program is missing.
    pub(crate) async fn start(software: Software, records: &str) -> Option<Self> {
        let program = require(match software {
            Software::Bind => "named",
            Software::Knot => "knotd",
        })?;
        let folder = tempfile::tempdir().unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
        let address = address.unwrap();

        let (options, configuration) = match software {
            Software::Bind => (&["-g", "-n1"][..], for_bind(folder.path(), address)),
            Software::Knot => (&[][..], for_knot(folder.path(), address)),
        };
        let file = folder.path().join("server.conf");
        fs::write(&file, configuration).unwrap();
        fs::write(
            folder.path().join("zone"),
            format!("{ZONE_HEAD}{records}\n"),
        )
        .unwrap();

        let mut command = Command::new(program);
        command.args(options).arg("-c").arg(file);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let server = Self {
            address,
            process: process.unwrap(),
            folder,
        };

        eventually("the zone", async || {
            let response = server.try_ask("example.org", RecordType::A).await;
            response.filter(|response| response.is_complete)
        })
        .await;
        Some(server)
    }

    pub(crate) fn name_servers(&self) -> NameServers {
        NameServers::behind(self.address)
    }

    /// Returns a client that signs with one of the server's keys.
    pub(crate) fn client(&self, key: &str) -> DnsClient {
        self.client_with(&format!("hmac-sha256:{key}:{SECRET}"))
    }

    /// Returns a client with this content of a key file.
    pub(crate) fn client_with(&self, key_file: &str) -> DnsClient {
        let path = self.folder.path().join(fastrand::u64(..).to_string());
        fs::write(&path, key_file).unwrap();
        DnsClient::rfc2136(Rfc2136Config {
            host: self.address.ip().to_string(),
            port: self.address.port(),
            key: SecretFile::in_file(path),
        })
    }

    /// Returns what a resolver gets, with the values in order.
    pub(crate) async fn ask(&self, name: &str, kind: RecordType) -> DnsResponse {
        let mut response = eventually("a response", async || self.try_ask(name, kind).await).await;
        response.values.sort();
        response
    }

    async fn try_ask(&self, name: &str, kind: RecordType) -> Option<DnsResponse> {
        query(self.address, name, kind.on_wire(), Duration::from_secs(2)).await
    }
}

impl Drop for ZoneServer {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn for_bind(folder: &Path, address: SocketAddr) -> String {
    let folder = folder.display();
    let port = address.port();
    format!(
        r#"options {{
            directory "{folder}";
            pid-file none;
            session-keyfile none;
            listen-on port {port} {{ 127.0.0.1; }};
            listen-on-v6 {{ none; }};
            recursion no;
            notify no;
            dnssec-validation no;
        }};
        controls {{ }};
        key writer {{ algorithm hmac-sha256; secret "{SECRET}"; }};
        key reader {{ algorithm hmac-sha256; secret "{SECRET}"; }};
        zone "example.org" {{
            type primary;
            file "zone";
            update-policy {{ grant writer zonesub A AAAA TXT; }};
        }};
        "#
    )
}

fn for_knot(folder: &Path, address: SocketAddr) -> String {
    let folder = folder.display();
    let port = address.port();
    format!(
        "server:
  rundir: {folder}
  listen: 127.0.0.1@{port}
database:
  storage: {folder}
key:
  - id: writer
    algorithm: hmac-sha256
    secret: {SECRET}
  - id: reader
    algorithm: hmac-sha256
    secret: {SECRET}
acl:
  - id: updates
    key: writer
    action: update
zone:
  - domain: example.org
    file: {folder}/zone
    acl: updates
"
    )
}
