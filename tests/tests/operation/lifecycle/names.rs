//! The guide for failover by DNS, on bare hosts with a real name server and authority. One host is
//! behind NAT.

use super::SOON;
use super::deploy::{GRA, SBG, WITNESS};
use super::field::DESK;
use super::hosters::{Hosters, PUBLIC_A, PUBLIC_B, guide_commands};
use twinsite_tests::retry;

const USER: &str = "planted-user";

fn curl(public: &str) -> String {
    format!(
        "curl -sSf --noproxy '*' --cacert root.pem --resolve wiki.example.org:443:{public} \
         --cookie cookies"
    )
}

/// Waits until the instance behind a host greets the user who has logged in.
fn assert_logged_in(hosters: &Hosters, public: &str) {
    let join = format!(
        "{} --http1.1 --max-time 2 --no-buffer -H 'Connection: Upgrade' -H 'Upgrade: websocket' \
         -H 'Sec-WebSocket-Version: 13' -H 'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==' \
         'https://wiki.example.org/ws?roomId=r&peerId={USER}' | tr -cd '[:print:]'",
        curl(public)
    );
    retry("the login", SOON, || {
        let output = hosters.0.try_out(&join);
        let is_known = output.out.contains(&format!(r#""user":"{USER}""#));
        is_known.then_some(()).ok_or(output.out + &output.err)
    });
}

#[test]
fn two_commands_lead_to_a_name_with_https() {
    let Some(mut hosters) = Hosters::if_possible(true) else {
        return;
    };
    hosters.start_instance(GRA, "web-a");
    hosters.start_instance(SBG, "web-b");
    hosters.start_capture();

    let (init, deploy) = guide_commands();
    let authority = format!("--acme-directory https://{DESK}:14000/dir");
    let printed = hosters.0.type_in(&format!("{init} {authority}\n{deploy}"));
    println!("{printed}");
    assert!(printed.contains("GOOD: "));
    assert_eq!(hosters.wait_until_good()["encryption"]["state"], "complete");

    hosters.0.type_in(&format!(
        "curl -sSf --noproxy '*' --cacert pebble.pem https://{DESK}:15000/roots/0 > root.pem
         {} --cookie-jar cookies 'https://wiki.example.org/auth/login?peerId={USER}'",
        curl(PUBLIC_B)
    ));
    assert_logged_in(&hosters, PUBLIC_A);
    assert_logged_in(&hosters, PUBLIC_B);

    let record = || {
        hosters
            .0
            .host(WITNESS)
            .must("getent hosts wiki.example.org")
    };
    assert!(record().starts_with(PUBLIC_A));
    hosters.twinsite("switchover --to b");
    assert!(record().starts_with(PUBLIC_B));

    for (lost, survivor) in [(SBG, PUBLIC_A), (GRA, PUBLIC_B)] {
        hosters.wait_until_good();
        hosters.set_cable(lost, "down");
        assert_logged_in(&hosters, survivor);
        hosters.set_cable(lost, "up");
    }

    hosters.wait_until_good();
    hosters.assert_ports_close();
    let secrets = [USER.to_owned(), hosters.redis_password()];
    assert_eq!(hosters.readable(&secrets), [""; 0]);
}
