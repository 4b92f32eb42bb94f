//! Dynamic upstreams, with host names from each host's own `/etc/hosts`.

use super::hosts::{self, DESK, HOSTS, Hosts};
use super::{SOON, setup_by_hand};
use serde_json::Value;
use std::collections::BTreeSet;
use twinsite_tests::{retry, wait_until};

#[test]
fn each_address_of_a_name_gets_its_own_verdict_and_requests() {
    if !hosts::are_possible() {
        return;
    }
    let hosts = Hosts::new();
    let [_, found, _, bring, start, ask] = setup_by_hand();
    let edit = "sed -i 's/^address = \"10.1.0.1:3443\"/address = \"app:3443\"\\ndynamic = true/; \
         s/\"ip_hash\"/\"round_robin\"/' meet/cluster.toml && twinsite init --spec \
         meet/cluster.toml\n";
    hosts.run(
        DESK,
        &(found.replace(" --https meet.example.org", "") + edit + &bring),
    );
    let resolve = |addresses: &[&str]| {
        let lines = addresses
            .iter()
            .map(|address| format!("{address} app\\n"))
            .collect::<Vec<_>>()
            .concat();
        // The name exists only at its own site.
        for host in &HOSTS[..2] {
            hosts.run(host, &format!("printf '{lines}' > /etc/hosts"));
        }
    };
    let wait_for_verdicts = |wanted: &[&str]| {
        retry("the verdicts", SOON, || {
            let output = hosts.shell(DESK, &format!("{} --json", ask.lines().next().unwrap()));
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let upstreams = status["upstreams"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|it| it["site"] == "gra");
            let verdicts: Vec<_> = upstreams
                .map(|it| format!("{} {}", it["name"], it["verdict"]).replace('"', ""))
                .collect();
            if verdicts == wanted {
                Ok(())
            } else {
                Err(format!("{verdicts:?}"))
            }
        });
    };
    resolve(&["10.1.0.1", "10.1.0.2", "10.1.0.3"]);
    hosts.run(
        HOSTS[1],
        "setsid twinsite meeting-instance --listen 10.1.0.2:3443 --name second --announced-file \
         /run/twinsite/second >/dev/null 2>&1 &",
    );
    hosts.start_all(&format!("export RUST_LOG=warn\n{start}"), &ask);
    wait_for_verdicts(&[
        "gra-meet-1-10-1-0-1 healthy",
        "gra-meet-1-10-1-0-2 healthy",
        "gra-meet-1-10-1-0-3 unhealthy",
    ]);
    retry("responses of both replicas", SOON, || {
        let pages = hosts
            .shell(
                DESK,
                "curl -s --noproxy '*' 'http://203.0.113.10/rooms?[1-6]'",
            )
            .stdout;
        let pages = String::from_utf8(pages).unwrap();
        let names: BTreeSet<_> = ["gra-meet-1", "second"]
            .into_iter()
            .filter(|name| pages.contains(name))
            .collect();
        if names.len() == 2 { Ok(()) } else { Err(pages) }
    });
    let client = "--client meet/people/admin/client.toml";
    assert!(
        hosts
            .run(DESK, &format!("twinsite apply meet/cluster.toml {client}"))
            .contains("nothing changes")
    );

    resolve(&["10.1.0.2"]);
    wait_for_verdicts(&["gra-meet-1-10-1-0-2 healthy"]);

    let many: Vec<_> = (1..=65).map(|last| format!("127.0.1.{last}")).collect();
    resolve(&many.iter().map(String::as_str).collect::<Vec<_>>());
    wait_until("a warning that names the host", SOON, || {
        let logs = HOSTS[..2]
            .iter()
            .map(|host| hosts.run(host, "cat /var/lib/twinsite/twinsite-node.log"));
        logs.collect::<String>()
            .lines()
            .any(|it| it.contains("only 64 addresses") && it.contains("app:3443"))
    });
}
