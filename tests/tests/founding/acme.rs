//! Automatic HTTPS against a real ACME server, while nodes and the authority fail.

mod authority;
mod cluster;

use super::SOON;
use super::hosts::{DESK, SPARE};
use authority::{EXTERNAL_ACCOUNT, FALLBACK, PRIMARY, Step};
use cluster::{AcmeCluster, CLIENT, NAME, NODES, fetch, host_of};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};
use twinsite_tests::{count, in_namespace, retry, wait_until};

const SIX_DAYS: Duration = Duration::from_hours(6 * 24);

fn other_than(node: &str) -> &'static str {
    if node == "gra-1" { "sbg-1" } else { "gra-1" }
}

/// The withdrawn node is the leader, the owner and the issuer, and keeps running.
#[test]
fn any_quorum_gets_a_certificate_and_a_withdrawn_node_gets_nothing() {
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };
    let ((_, withdrawn), (_, other), (_, witness)) = NODES.into();
    lab.authority
        .stop_at(Step::BeforeOrder, || lab.start_nodes(&NODES[1..]));
    let headline = |status: &serde_json::Value| {
        status["headline"]["text"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    lab.wait("status", "the headline", |status| {
        headline(status).starts_with("HTTPS is not served")
    });
    lab.authority.release(true);
    let first = lab.wait_for_new("");
    // This node runs before it learns of the certificate. It is no standby until it can present it.
    lab.hosts.run(withdrawn, "ip link set eth0 down");
    lab.start_nodes(&NODES[..1]);
    lab.hosts.run(
        withdrawn,
        "ip link set eth0 up && ip route add 203.0.113.0/24 dev eth0",
    );
    lab.wait_for_standby();
    lab.run("switchover --to gra-1");
    lab.wait_for_takeover("sbg-1");
    lab.wait("members list", "three voters", |list| {
        list[0]["heard"] == true
    });
    lab.run("members lead gra-1");
    lab.hosts.run(
        DESK,
        "twinsite credentials issue ada --role admin --folder meet",
    );
    let keys = |host| lab.hosts.run(host, "ls /var/lib/twinsite/keys");
    let count_in_log = |host, text| {
        let log = fs::read_to_string(
            lab.hosts
                .of(host)
                .join("var/lib/twinsite/twinsite-node.log"),
        );
        log.unwrap().matches(text).count()
    };
    let rotations =
        || count_in_log(other, "ticket key rotated") + count_in_log(witness, "ticket key rotated");
    let known = keys(withdrawn);
    let rotated = rotations();

    let output = lab.run("credentials withdraw gra-1 --force");
    assert!(
        output.contains("gra-1 is cut off") && output.contains("`twinsite certificate renew`"),
        "{output}"
    );
    let recorded = lab.hosts.run(DESK, "cat meet/exclusions.toml");
    assert!(
        recorded.contains("[[withdrawn]]"),
        "the command's own endpoint was withdrawn: {recorded}"
    );
    wait_until("new secrets", SOON, || {
        rotations() > rotated && count_in_log(other, "account key replaced") == 1
    });
    wait_until("the failover", SOON, || lab.owner() == "sbg-1");
    lab.run("certificate renew");
    lab.wait_for_new(&first);
    lab.run("pause --for 1s --reason AFTER-THE-WITHDRAWAL");
    let has_entry = |host| {
        lab.hosts
            .shell(host, "grep -rq AFTER-THE-WITHDRAWAL /var/lib/twinsite")
            .status
            .success()
    };
    wait_until("the entry", SOON, || has_entry(other));
    assert_eq!(
        (
            keys(withdrawn),
            has_entry(withdrawn),
            lab.authority.front().accounts
        ),
        (known, false, 1)
    );

    lab.hosts.run(
        DESK,
        "sed '/^endpoints/s/,.*/]/' meet/people/ada/client.toml > meet/people/ada/one.toml",
    );
    retry("the withdrawn node names the cause", SOON, || {
        let status = lab
            .hosts
            .shell(DESK, "twinsite status --client meet/people/ada/one.toml");
        let text = String::from_utf8_lossy(&[status.stdout, status.stderr].concat()).into_owned();
        if text.contains("certificate was withdrawn") {
            Ok(())
        } else {
            Err(text)
        }
    });

    // Ada's client file has not heard of the withdrawal, and its first endpoint is that host.
    lab.kill("wit-1");
    let status = lab
        .hosts
        .shell(DESK, "twinsite status --client meet/people/ada/client.toml");
    let status = String::from_utf8_lossy(&[status.stdout, status.stderr].concat()).into_owned();
    assert!(!status.contains("local state of gra-1"), "{status}");
    let pause = lab
        .hosts
        .shell(DESK, &format!("twinsite pause --for 1m {CLIENT}"));
    assert!(
        !pause.status.success(),
        "the withdrawn node has completed the quorum"
    );
}

/// Each round stops a renewal at another step, and kills the node that is issuer, leader and owner.
#[test]
fn a_renewal_survives_a_kill_at_each_step_with_one_order() {
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };

    lab.set("challenges = ['tls-alpn-01']");
    lab.start();

    let mut serial = lab.wait_for_new("");
    for (round, step) in Step::ALL
        .into_iter()
        .cycle()
        .take(count("TWINSITE_ROUNDS", Step::ALL.len()))
        .enumerate()
    {
        lab.wait_for_standby();
        let victim = lab.wait("certificate list", "an issuer", |list| {
            list["issuer"].is_string()
        });
        let victim = victim["issuer"].as_str().unwrap();
        if lab.owner() != victim {
            lab.run(&format!("switchover --to {victim}"));
        }
        lab.run(&format!("members lead {victim}"));
        lab.authority
            .stop_at(step, || drop(lab.run("certificate renew --no-wait")));
        lab.kill(victim);
        lab.authority.release(false);
        lab.wait_for_takeover(victim);
        serial = lab.wait_for_new(&serial);

        let counts = {
            let front = lab.authority.front();
            (front.accounts, front.orders.len(), front.certificates)
        };
        assert_eq!(
            counts,
            (1, round + 2, round + 2),
            "accounts, orders and certificates after {step:?}"
        );

        // Otherwise the cluster takes the repeated kills for a faulty program, and delays the next
        // takeover.
        lab.run("breaker reset");
        lab.restart(victim);
    }
}

#[test]
fn an_order_waits_for_the_next_owner_and_the_next_leader() {
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };
    lab.allow_failovers();
    lab.start();
    let mut serial = lab.wait_for_new("");
    lab.wait_for_standby();
    let issuer = lab.wait("certificate list", "an issuer", |_| true)["issuer"]
        .as_str()
        .unwrap()
        .to_owned();
    let owner = other_than(&issuer);
    if lab.owner() != owner {
        lab.run(&format!("switchover --to {owner}"));
    }
    for (victim, step) in [
        (owner, Step::Authorization),
        ("wit-1", Step::AfterOrder),
        ("wit-1", Step::Download),
    ] {
        lab.run(&format!("members lead {victim}"));
        lab.authority
            .stop_at(step, || drop(lab.run("certificate renew --no-wait")));

        // The guardian dies too, so that the address stays unserved until the lease has expired.
        lab.hosts.run(
            host_of(victim),
            "kill -9 $(cat /run/twinsite/*.pid); for pid in /run/twinsite/*.pid; do flock $pid \
             true; done",
        );
        lab.authority.release(true);
        serial = lab.wait_for_new(&serial);
        lab.start_units(host_of(victim), "twinsite-guardian twinsite-node");
        lab.wait_for_standby();
    }
    assert_eq!(lab.authority.front().orders.len(), 4);

    // The issuer's successor and the restarted issuer both keep to the authority's rate limit.
    lab.edit(|text| text.replace("[acme]\n", "[acme]\nretry_delay = '100ms'\n"));
    lab.run("apply meet/cluster.toml");
    let until = Instant::now() + Duration::from_secs(12);
    lab.authority.front().limited_until = Some(until);
    let refused = lab
        .hosts
        .shell(DESK, &format!("twinsite certificate renew {CLIENT}"));
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("too many new orders"),
        "{refused:?}"
    );
    lab.kill(&issuer);
    lab.run("certificate renew --no-wait");
    lab.restart(&issuer);
    lab.wait_for_new(&serial);
    let front = lab.authority.front();
    assert_eq!((front.refused.len(), front.orders.len()), (1, 5));
}

/// The lifetime is 30 seconds in place of days. The schedule's own tests cover outages of real
/// length.
#[test]
fn an_outage_of_the_authority_raises_the_alarm_and_heals_by_itself() {
    let Some(lab) = AcmeCluster::create(Duration::from_secs(30)) else {
        return;
    };
    lab.allow_failovers();
    lab.set("retry_delay = '100ms'");
    lab.start();
    let first = lab.wait_for_new("");
    lab.authority.front().away = vec![PRIMARY];
    wait_until("the alarm", SOON, || lab.has_alarm());
    let entry = lab.wait_for_entry(NAME, "the error", |it| it["failures"].as_u64() > Some(0));
    assert!(
        entry["error"].as_str().unwrap().contains("is unreachable"),
        "{entry}"
    );

    // After the expiry, the address still moves, because the next validation needs it.
    wait_until("the expiry", SOON, || {
        lab.fetch(NAME)
            .is_err_and(|error| error.to_string().contains("expired"))
    });
    let owner = lab.owner();
    lab.kill(&owner);
    lab.wait("status", "another owner", |status| {
        twinsite_tests::owner(status).is_some_and(|next| next != owner)
    });
    lab.authority.front().away.clear();
    let second = lab.wait_for_new(&first);
    assert_eq!(lab.authority.front().orders.len(), 2);
    wait_until("the end of the alarm", SOON, || !lab.has_alarm());

    let key_file = lab.hosts.folder.path().join("hmac.key");
    let account = format!(
        "{{ key_id = '{}', key_file = '{}' }}",
        EXTERNAL_ACCOUNT.0,
        key_file.display()
    );
    lab.set(&format!(
        "fallback = {{ directory = 'https://{FALLBACK}/directory', external_account = {account} }}"
    ));
    lab.run("apply meet/cluster.toml");
    // The fallback is checked, and gets its account, while the first authority still works.
    let missing_key =
        |list: &serde_json::Value| list["authority_errors"].to_string().contains("hmac.key");
    lab.wait("certificate list", "the missing key file", missing_key);
    assert!(
        lab.run("certificate list")
            .contains(&format!("{FALLBACK}/directory is unusable"))
    );
    fs::write(&key_file, format!("{}\r\n", EXTERNAL_ACCOUNT.1)).unwrap();
    lab.wait("certificate list", "a usable fallback", |list| {
        list["authority_errors"][0].is_null()
    });
    assert_eq!(lab.authority.front().accounts, 2);
    lab.authority.front().away = vec![PRIMARY];
    lab.run("certificate renew --no-wait");
    lab.wait_for_new(&second);
    lab.wait_for_entry(NAME, "the fallback's certificate", |it| {
        it["source"].to_string().contains(FALLBACK)
    });
}

/// A DNS program for Pebble's name server, which can only clear all values of a name.
const DNS_PROGRAM: &str = r#"#!/bin/sh
read -r request
echo "$request" >> "$(dirname "$0")/dns.requests"
case "$request" in *'"add"'*) path=set-txt ;; *) path=clear-txt ;; esac
echo "$request" | sed 's/"name":"\([^"]*\)"/"host":"\1."/' | curl -sf --noproxy '*' -d @- "http://10.0.0.9:8055/$path"
"#;

#[test]
fn wrong_dns_is_explained_and_a_program_proves_a_wildcard() {
    const WRONG: &str = "wrong.example.org";
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };
    let program = lab.hosts.folder.path().join("dns-program");
    fs::write(&program, DNS_PROGRAM).unwrap();
    let dns = |path: &str, json: &str| {
        let line = format!(
            "curl -sf --noproxy '*' --retry 5 --retry-connrefused -d '{json}' \
             http://127.0.0.1:8055/{path}"
        );
        lab.hosts.run(DESK, &line);
    };
    dns(
        "add-a",
        &format!(r#"{{"host":"{WRONG}","addresses":["127.0.0.1"]}}"#),
    );
    let provider = format!(
        "\\n[provider.dns]\\nprogram = \"/bin/sh\"\\narguments = [\"{}\"]\\n",
        program.display()
    );
    lab.hosts.run(
        DESK,
        &format!("for file in meet/hosts/*/node.toml; do printf '{provider}' >> $file; done"),
    );
    lab.edit(|text| text + &format!("\n[[acme.certificate]]\nhosts = ['{WRONG}']\n"));
    lab.start();
    lab.wait_for_new("");
    let entry = lab.wait_for_entry(WRONG, "a failed order", |it| it["failures"] == 1);
    assert!(
        entry["error"]
            .as_str()
            .unwrap()
            .ends_with("point its DNS records to 203.0.113.10, and open port 80"),
        "{entry}"
    );
    wait_until("the alarm", SOON, || lab.has_alarm());
    assert_eq!(
        lab.authority.front().orders.len(),
        2,
        "the next attempt waits for minutes"
    );
    dns("clear-a", &format!(r#"{{"host":"{WRONG}"}}"#));
    lab.run(&format!("certificate renew {WRONG}"));
    retry("the corrected name", SOON, || lab.fetch(WRONG));

    lab.set("dns = 'exec'\ndns_delay = '0s'\nkey_type = 'rsa2048'");
    lab.edit(|text| text + "\n[[acme.certificate]]\nhosts = ['example.net', '*.example.net']\n");
    lab.run("apply meet/cluster.toml");
    retry("the wildcard", SOON, || lab.fetch("any.example.net"));
    let requests = fs::read_to_string(lab.hosts.folder.path().join("dns.requests")).unwrap();
    assert_eq!(
        (
            requests.matches("\"add\"").count(),
            requests.matches("\"remove\"").count()
        ),
        (2, 2),
        "{requests}"
    );
}

#[test]
fn changes_between_files_import_and_acme_fail_no_request() {
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };
    let folder = lab.hosts.folder.path();
    let [own, imported] = ["own", "imported"].map(|name| {
        let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
        fs::write(folder.join(format!("{name}.pem")), made.cert.pem()).unwrap();
        fs::write(
            folder.join(format!("{name}.key")),
            made.signing_key.serialize_pem(),
        )
        .unwrap();
        made.cert.pem()
    });
    let automatic = fs::read_to_string(folder.join("meet/cluster.toml")).unwrap();
    let section =
        &automatic[automatic.find("[acme]").unwrap()..automatic.find("[[route]]").unwrap()];
    let files = format!(
        "[[certificate]]\nname = 'own'\nchain = '{0}/own.pem'\nkey = '{0}/own.key'\n",
        folder.display()
    );
    let files = automatic.replace(section, &files);
    lab.edit(|_| files.clone());
    lab.start();
    let desk = lab.hosts.namespace(DESK);
    let roots = [own.clone(), imported.clone(), lab.authority.root.clone()];
    let wait_for = |root: &String| {
        retry("the expected certificate", SOON, || {
            let root = root.clone();
            in_namespace(&desk, move || fetch(NAME, &root))
        })
    };
    wait_for(&own);
    lab.wait_for_standby();

    let stop = Arc::new(AtomicBool::new(false));
    let namespace = desk.clone();
    let stopped = Arc::clone(&stop);
    let client = std::thread::spawn(move || {
        in_namespace(&namespace, move || {
            let roots = roots.concat();
            let mut errors = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                errors.extend(fetch(NAME, &roots).err());
                std::thread::sleep(Duration::from_millis(20));
            }
            errors
        })
    });
    lab.edit(|_| automatic.clone());
    lab.authority.stop_at(Step::AfterOrder, || {
        drop(lab.run("apply meet/cluster.toml"));
    });
    wait_for(&own);
    lab.authority.release(true);
    let first = lab.wait_for_new("");

    let mismatch = lab.hosts.shell(
        DESK,
        &format!("twinsite certificate import --chain imported.pem --key own.key {CLIENT}"),
    );
    assert!(
        String::from_utf8_lossy(&mismatch.stderr).contains("belongs to another certificate"),
        "{mismatch:?}"
    );
    let skipped = imported.clone() + &own.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    fs::write(folder.join("skipped.pem"), skipped).unwrap();
    let import =
        format!("twinsite certificate import --chain skipped.pem --key imported.key {CLIENT}");
    let refused = lab.hosts.shell(DESK, &import);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("convert each part"),
        "{refused:?}"
    );
    // One file from Windows, with the chain and the key.
    let key = fs::read_to_string(folder.join("imported.key")).unwrap();
    fs::write(
        folder.join("joined.pem"),
        format!("\u{feff}{imported}{key}").replace('\n', "\r\n"),
    )
    .unwrap();
    lab.run("members lead wit-1");
    let output = lab.run("certificate import --chain joined.pem --key joined.pem 2>&1");
    assert!(
        output.contains("import") && output.contains("is self-signed"),
        "{output}"
    );
    wait_for(&imported);
    assert!(
        !lab.hosts
            .of(host_of("wit-1"))
            .join("var/lib/twinsite/keys")
            .exists()
    );
    lab.run("certificate renew");
    lab.wait_for_new(&first);

    let series = format!("twinsite_acme_certificate_expires_seconds{{hosts=\"{NAME}\"}} ");
    assert!(lab.metrics().contains(&series) && !lab.metrics().contains(&format!("{series}0")));
    lab.edit(|_| files + "\n[policy]\nfailovers_max = 3\n");
    lab.run("apply meet/cluster.toml");
    wait_for(&own);
    wait_until("the end of the expiry metric", SOON, || {
        !lab.metrics().contains(&series)
    });
    stop.store(true, Ordering::Relaxed);
    let errors = client.join().unwrap();
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn a_cluster_that_lost_all_keys_orders_again() {
    let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
        return;
    };

    lab.allow_failovers();
    lab.start();
    let first = lab.wait_for_new("");
    for (node, host) in &NODES[..2] {
        lab.kill(node);
        lab.hosts.run(host, "rm -r /var/lib/twinsite/keys");
    }
    for (_, host) in &NODES[..2] {
        lab.start_units(host, "twinsite-node");
    }
    lab.wait_for_new(&first);
    let front = lab.authority.front();
    assert_eq!((front.accounts, front.orders.len()), (2, 2));
}

mod sample {
    use super::*;

    #[test]
    fn init_leads_to_https_and_keys_reach_only_serving_nodes() {
        let Some(lab) = AcmeCluster::create(SIX_DAYS) else {
            return;
        };
        // The authority asks for an early renewal of the first certificate, and the next order
        // names it.
        lab.authority.front().urges_renewal = true;
        lab.start();
        wait_until("the urged renewal", SOON, || {
            lab.authority.front().certificates == 2
        });
        let now = || u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
        let entry = lab.wait_for_entry(NAME, "the next renewal", |it| {
            it["next_order_ms"].as_u64() > Some(now() + 60_000)
        });
        let left = Duration::from_millis(
            entry["expires_ms"].as_u64().unwrap() - entry["next_order_ms"].as_u64().unwrap(),
        );
        assert!(
            (SIX_DAYS / 3..SIX_DAYS * 2 / 5).contains(&(left + Duration::from_secs(1))),
            "{entry}"
        );
        assert_eq!(entry["missing_on"], serde_json::json!([]));
        let (urged, orders) = {
            let front = lab.authority.front();
            (front.urged.clone(), front.orders.clone())
        };
        assert_eq!(
            (orders.len(), orders[1]["replaces"].as_str()),
            (2, urged.as_deref())
        );
        let second = lab.wait_for_new("");
        assert!(
            lab.run(&format!("certificate renew {NAME}"))
                .contains("renewal at")
        );
        lab.wait_for_new(&second);

        // A host that drops all packets delays no command beyond its timeout.
        lab.run("members lead gra-1");
        lab.hosts.run(host_of("sbg-1"), "ip link set eth0 down");
        lab.wait_for_entry(NAME, "the unreachable node", |it| {
            it["missing_on"][0] == "sbg-1"
        });
        lab.hosts.run(
            host_of("sbg-1"),
            "ip link set eth0 up && ip route add 203.0.113.0/24 dev eth0",
        );
        lab.wait("status", "all nodes", twinsite_tests::all_are_reporting);

        // A node that joins later fetches the keys.
        let node = format!(
            "[[node]]\n\
             id = 4\n\
             name = 'gra-2'\n\
             site = 'gra'\n\
             kind = 'edge'\n\
             peer = '{SPARE}:7100'\n\
             api = '{SPARE}:7101'\n"
        );
        fs::write(lab.hosts.folder.path().join("new.toml"), node).unwrap();
        lab.run("members add new.toml");
        lab.wait_for_entry(NAME, "the new node lacks the key", |it| {
            it["missing_on"][0] == "gra-2"
        });
        let invite = format!("twinsite invite gra-2 --folder meet --listen {DESK}");
        lab.hosts
            .invite(&invite, |join| drop(lab.hosts.run(SPARE, join)));
        lab.start_units(SPARE, "twinsite-guardian twinsite-node");
        lab.wait_for_entry(NAME, "the new node has the key", |it| {
            it["missing_on"][0].is_null()
        });

        // No key is in a database, a log, a backup, a bundle or on the witness.
        lab.run("backup --folder meet");
        lab.hosts.run(
            NODES[0].1,
            "mkdir bundle && cd bundle && twinsite support-bundle && tar xf *.tar*",
        );
        let tasks = lab
            .hosts
            .run(NODES[0].1, "tr -s ' ' < $(find bundle -name tasks.txt)");
        let is_running = |name| {
            tasks
                .lines()
                .any(|row| row.starts_with(name) && row.ends_with(" s ago running"))
        };
        assert!(
            [
                "the reporter yes",
                "the relay's timers yes",
                "the notifier no"
            ]
            .into_iter()
            .all(is_running),
            "{tasks}"
        );
        assert!(
            tasks.lines().skip(1).all(|row| row.ends_with(" running")),
            "{tasks}"
        );
        let search = "for key in /var/lib/twinsite/keys/*.pem; do sed -n 3p $key; done > secrets\n\
             test $(wc -l < secrets) = 4\n\
             grep -rlFf secrets meet bundle 10.*/var 10.*/etc | sed 's,/[0-9a-f]*.pem$,,' | sort \
             -u";
        let places =
            ["10.1.0.1", SPARE, "10.2.0.1"].map(|host| format!("{host}/var/lib/twinsite/keys\n"));
        assert_eq!(lab.hosts.run(NODES[0].1, search), places.concat());
        assert_eq!(lab.authority.front().accounts, 1);
    }
}
