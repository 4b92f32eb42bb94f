//! The rules and routes of a floating IP follow the specification, while the hosts keep their first
//! `cluster.toml`.

use super::hosts::{self, DESK, HOSTS, Hosts};
use super::{SOON, setup_by_hand};
use twinsite_tests::retry;

const ADDRESS: &str = "203.0.113.10";

#[test]
fn a_node_leaves_no_rules_of_a_former_address() {
    if !hosts::are_possible() {
        return;
    }
    let hosts = Hosts::new();
    let [_, found, _, bring, start, ask] = setup_by_hand();
    hosts.run(
        DESK,
        &(found.replace(" --https meet.example.org", "") + &bring),
    );
    hosts.start_all(&start, &ask);
    let [gra_1, _, sbg_1, sbg_2, _] = HOSTS;
    let apply = |edit: &str| {
        let client = "--client meet/people/admin/client.toml";
        hosts.run(
            DESK,
            &format!(
                "sed -i '{edit}' meet/cluster.toml; twinsite apply meet/cluster.toml {client}"
            ),
        );
    };
    let wait_for = |host: &str, has_tables: bool, has_route: bool| {
        retry("the host's rules", SOON, || {
            let outputs = ["nft list ruleset", "ip rule"].map(|command| hosts.run(host, command));
            let is_right = outputs.each_ref().map(|output| output.contains(ADDRESS))
                == [has_tables, has_route];
            is_right.then_some(()).ok_or(format!("{host}: {outputs:?}"))
        });
    };
    let wait_until_served = |client: &str| {
        retry("a response", SOON, || {
            let output = hosts.shell(
                client,
                &format!("curl -sf -m 1 --noproxy '*' http://{ADDRESS}/"),
            );
            output
                .status
                .success()
                .then_some(())
                .ok_or(format!("{output:?}"))
        });
    };

    apply(&format!(r#"s/^interface = .*/&\ngateway = "{DESK}"/"#));
    for host in &HOSTS[..4] {
        wait_for(host, true, true);
    }
    wait_until_served(DESK);
    hosts.run(sbg_1, "ip rule delete priority 30000");
    wait_for(sbg_1, true, true);

    // One host is down while its site loses the address.
    hosts.run(sbg_2, "systemctl stop twinsite-node twinsite-guardian");
    apply(r#"s/^sites = .*/sites = ["gra"]/"#);
    wait_for(sbg_1, false, false);
    hosts.run(sbg_2, &start);
    wait_for(sbg_2, false, false);
    wait_for(gra_1, true, true);

    apply(
        r#"s/"netlink"/"exec"/; s/"eth0"/"lo"/; /^gateway/d; s/^id = \(.\)/&\nprovider_server = "server-\1"/"#,
    );
    wait_for(gra_1, false, false);
    wait_until_served(gra_1);
    // The host's file still names `netlink`, and the address is on `lo` now.
    hosts.run(gra_1, "systemctl restart twinsite-guardian twinsite-node");
    wait_until_served(gra_1);
    wait_for(gra_1, false, false);
}
