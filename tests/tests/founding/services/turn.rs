//! A real coturn shares port 443 with HTTPS.

use super::append;
use crate::founding::SOON;
use crate::founding::hosts::{DESK, are_possible};
use crate::founding::two_sites::{FLOATING, GRA, SBG, TwoSites};
use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};
use twinsite_tests::{require, retry, run_command};

/// Methods of RFC 8656.
const ALLOCATE: u8 = 3;
const REFRESH: u8 = 4;
/// The attribute that asks for a relay by UDP.
const REQUESTED_TRANSPORT: [u8; 8] = [0, 0x19, 0, 4, 17, 0, 0, 0];

/// A TURN client over TLS.
struct Client(Child);

impl Client {
    fn allocate(sites: &TwoSites) -> Self {
        retry("an allocation", SOON, || {
            let mut command = sites.command(DESK);
            command.args([
                "timeout",
                "120",
                "openssl",
                "s_client",
                "-quiet",
                "-servername",
                "turn.test",
                "-connect",
            ]);

            command
                .arg(format!("{}:443", FLOATING.ip()))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null());

            let mut client = Self(command.spawn().unwrap());
            match client.call(ALLOCATE, &REQUESTED_TRANSPORT) {
                Ok(true) => Ok(client),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Returns whether the response is a success.
    fn call(&mut self, method: u8, attributes: &[u8]) -> io::Result<bool> {
        let head = [
            0,
            method,
            0,
            u8::try_from(attributes.len()).unwrap(),
            0x21,
            0x12,
            0xa4,
            0x42,
        ];
        self.0
            .stdin
            .as_mut()
            .unwrap()
            .write_all(&[&head[..], &[method; 12], attributes].concat())?;

        let output = self.0.stdout.as_mut().unwrap();
        let mut response = [0; 20];
        output.read_exact(&mut response)?;
        output.read_exact(&mut vec![
            0;
            u16::from_be_bytes([response[2], response[3]])
                .into()
        ])?;
        Ok(response[..2] == [1, method])
    }
}

#[test]
fn an_allocation_outlasts_a_switchover_and_is_made_again_after_a_failover() {
    if require("turnserver")
        .and(require("openssl"))
        .and(require("curl"))
        .is_none()
        || !are_possible()
    {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let mut openssl = Command::new("openssl");
    openssl.current_dir(&folder).args(
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=meet.test -keyout key -out chain".split(' '),
    );
    openssl.args([
        "-addext",
        "subjectAltName=DNS:meet.test,DNS:turn.test",
        "-addext",
        "basicConstraints=CA:FALSE",
    ]);
    run_command(openssl).assert_success();
    let path = folder.path().display();
    let sites = TwoSites::new(|spec| {
        let mut sections =
            format!("[[certificate]]\nname = 'both'\nchain = '{path}/chain'\nkey = '{path}/key'\n");
        for (site, host) in [("gra", GRA), ("sbg", SBG)] {
            sections += &format!(
                "[[upstream]]\n\
                 name = '{site}'\n\
                 site = '{site}'\n\
                 address = '{host}:3478'\n\
                 protocol = 'tcp'\n"
            );
        }

        sections += "[[tcp_route]]\n\
             name = 'turn'\n\
             port = 443\n\
             server_names = ['turn.test']\n\
             tls = 'terminate'\n\
             upstreams = ['gra', 'sbg']";
        spec.floating_ips[0].ports = vec![80, 443];
        spec.floating_ips[0].tls_ports = vec![443];
        append(spec, &sections);
    });
    for host in [GRA, SBG] {
        let files = format!("--log-file stdout --pidfile {path}/{host}.pid --db {path}/{host}.db");
        sites.launch(
            host,
            "turn",
            &format!(
                "turnserver -n --no-auth --no-tls --no-dtls --no-cli -L {host} -E {host} {files}"
            ),
        );
    }
    let sites = sites.serving();
    let curl = format!(
        "curl -sf -m 20 --noproxy '*' --cacert {path}/chain --resolve meet.test:443:{} \
         https://meet.test/",
        FLOATING.ip()
    );
    let mut client = Client::allocate(&sites);
    sites.sh(DESK, &curl);

    sites.switch_to("sbg");
    assert!(client.call(REFRESH, &[]).unwrap());
    sites.sh(DESK, &curl);

    let mut client = Client::allocate(&sites);
    sites.wait("the readiness", |status| {
        status["headline"]["severity"] == "good"
    });
    sites.kill_the_node(SBG);
    assert!(client.call(REFRESH, &[]).is_err());
    assert!(Client::allocate(&sites).call(REFRESH, &[]).unwrap());
    sites.sh(DESK, &curl);
}
