//! The guide for failover by DNS, on bare hosts with a real name server and authority.

use super::deploy::{GRA, SBG, WITNESS, bare_hosts, start_instance};
use super::field::DESK;
use crate::founding::name_server;

const GUIDE: &str = include_str!("../../../../docs/guides/dns-failover.md");
/// Each serving host with its public address in the guide.
const PUBLIC: [(&str, &str); 2] = [(GRA, "192.0.2.10"), (SBG, "198.51.100.10")];

/// Returns the guide's commands with the private addresses and the services of this field.
fn commands() -> String {
    let (_, rest) = GUIDE.split_once("```sh\n").unwrap();
    let (block, _) = rest.split_once("```").unwrap();
    let services = format!(
        "rfc2136 --dns-server {DESK} --acme-directory https://{DESK}:14000/dir \
         --webhook-file webhook-url"
    );

    block
        .replace("10.8.0.1:3000", &format!("{DESK}:3001"))
        .replace("10.8.0.2:3000", &format!("{DESK}:3002"))
        .replace("10.8.0.1", GRA)
        .replace("10.8.0.2", SBG)
        .replace("10.8.0.3", WITNESS)
        .replace("cloudflare", &services)
}

#[test]
fn two_commands_lead_to_a_name_with_https() {
    let Some(mut field) = bare_hosts() else {
        return;
    };
    let Some(bind) = name_server::prepare(field.desk.path(), DESK, "") else {
        return;
    };
    field.stop("dns");
    field.start("dns", &bind);
    start_instance(&mut field, "3001");
    start_instance(&mut field, "3002");

    field.type_in("sysctl -qw net.ipv4.ip_forward=1");
    for (host, public) in PUBLIC {
        let address = format!("{public}/32");
        field
            .host(host)
            .network(&["ip", "address", "add", &address, "dev", "eth0"]);
        field.type_in(&format!("ip route add {public} via {host}"));
    }
    for host in [GRA, SBG, WITNESS] {
        let resolver = format!("rm -f /etc/resolv.conf; echo nameserver {DESK} > /etc/resolv.conf");
        field.host(host).must(&resolver);
    }

    let printed = field.type_in(&commands());
    println!("{printed}");
    assert!(printed.contains("GOOD: "));

    let get_root = format!(
        "curl -sSf --noproxy '*' --cacert pebble.pem https://{DESK}:15000/roots/0 > root.pem"
    );
    field.type_in(&get_root);
    for (_, public) in PUBLIC {
        field.type_in(&format!(
            "curl -sSf --noproxy '*' --cacert root.pem --resolve wiki.example.org:443:{public} \
             https://wiki.example.org/"
        ));
    }

    let client = "--client wiki/people/admin/client.toml";
    let record = || field.host(WITNESS).must("getent hosts wiki.example.org");
    assert!(record().starts_with(PUBLIC[0].1));
    field.type_in(&format!("twinsite switchover --to b {client}"));
    assert!(record().starts_with(PUBLIC[1].1));
}
