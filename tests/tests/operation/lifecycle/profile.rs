//! `deploy` chooses the timing profile, and `status` advises on it later.

use super::SOON;
use super::deploy::{GRA, SBG, WITNESS, describe_web_service, start_instance};
use super::field::{DESK, FLOATING, Field};
use crate::founding::tutorial::TUTORIAL_HOSTS;
use crate::operation::participant::Participant;
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, retry};

const DEPLOY: &str = "twinsite deploy --user root";
/// The delay of a cable. A round trip takes four of them, and the timers add half a millisecond to
/// each.
const NEAR: Duration = Duration::from_millis(2);
/// The delay of the cable of a host that is 60 ms away from the others.
const FAR: Duration = Duration::from_millis(27);

/// A library that adds 40 ms to each flush of a file.
const SLOW_DISK: &str = "
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int file) { usleep(40000); return syscall(SYS_fsync, file); }
int fdatasync(int file) { usleep(40000); return syscall(SYS_fdatasync, file); }
";

/// Boots hosts with the package, whose serving hosts are 10 ms apart and are no guests.
fn hosts(witness_cable: Duration) -> Option<Field> {
    let mut field = Field::if_possible()?;
    for (address, cable) in [(GRA, NEAR), (SBG, NEAR), (WITNESS, witness_cable)] {
        field.boot(address);
        field.lengthen_cable(address, cable);
        show_processor(&field, address, "fpu");
    }
    field.type_in(&format!("echo http://{DESK}:9000/ > webhook-url"));
    Some(field)
}

/// Replaces the processor's flags for a node, because the test machine may be a guest itself.
fn show_processor(field: &Field, address: &str, flags: &str) {
    let host = field.host(address);
    host.must(&format!("echo 'flags : {flags}' > /srv/cpuinfo"));
    extend_unit(
        field,
        address,
        "BindReadOnlyPaths=/srv/cpuinfo:/proc/cpuinfo",
    );
}

fn extend_unit(field: &Field, address: &str, setting: &str) {
    field.host(address).must(&format!(
        "cd /etc/systemd/system; mkdir -p twinsite-node.service.d
         printf '[Service]\\n{setting}\\n' >> twinsite-node.service.d/test.conf
         systemctl daemon-reload"
    ));
}

/// Founds the cluster, and checks the choice in the output, in the folder and in the cluster.
#[track_caller]
fn assert_choice(field: &Field, options: &str, profile: &str, reason: &str) -> String {
    let printed = field.type_in(&format!("{DEPLOY} {options}"));
    let line = field.type_in("grep ^profile meet/cluster.toml");
    print!("{line}");

    let setting = format!("profile = \"{profile}\"");
    assert!(
        line.starts_with(&setting) && line.contains(reason),
        "{line}"
    );
    assert!(printed.contains(reason), "{printed}");
    assert!(field.type_in("twinsite spec show").contains(&setting));
    printed
}

fn wait_for_status(field: &Field, parts: &[&str]) {
    retry(parts[0], SOON, || {
        let status = field.try_out("twinsite status").out;
        let has_all = parts.iter().all(|part| status.contains(part));
        has_all.then_some(()).ok_or(status)
    });
}

fn is_served() -> io::Result<bool> {
    let address = SocketAddr::new(FLOATING.parse().unwrap(), 80);
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(30))?;
    stream.set_read_timeout(Some(Duration::from_millis(100)))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: meet\r\n\r\n")?;

    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    Ok(&status == b"HTTP/1.1 200")
}

/// Cuts the owner off, and returns the time until a client gets a response again.
fn outage_after_cut(field: &Field) -> Duration {
    let port = format!("port{}", field.host(GRA).init());
    field.type_in(&format!("ip link set {port} nomaster"));
    let began = Instant::now();
    in_namespace(&field.switch, move || {
        while !is_served().unwrap_or(false) {
            assert!(began.elapsed() < SOON);
        }
    });
    began.elapsed()
}

#[test]
fn near_hosts_get_region_and_fail_over_within_its_lease() {
    let Some(mut field) = hosts(NEAR) else { return };
    show_processor(&field, WITNESS, "hypervisor");
    describe_web_service(&mut field, "");

    let printed = assert_choice(&field, "", "region", "a round trip takes up to");
    assert!(printed.contains("A failover from a silent host takes 0.9 s."));
    let repeated = field.type_in(DEPLOY);
    assert!(repeated.matches("up to date").count() == 3 && !repeated.contains("profile"));

    let outage = outage_after_cut(&field);
    println!("clients waited {outage:?}");
    assert!(
        outage < Duration::from_millis(2_700),
        "that is the time of `wan`"
    );
}

#[test]
fn a_distant_witness_keeps_wan() {
    let Some(mut field) = hosts(FAR) else { return };
    describe_web_service(&mut field, "");
    assert_choice(&field, "", "wan", "a round trip from");
}

#[test]
fn a_slow_disk_keeps_wan() {
    let Some(mut field) = hosts(NEAR) else { return };
    std::fs::write(field.desk.path().join("slow.c"), SLOW_DISK).unwrap();
    field.type_in(&format!(
        "cc -shared -fPIC slow.c -o slow.so && scp slow.so root@{SBG}:/srv"
    ));
    extend_unit(&field, SBG, "Environment=LD_PRELOAD=/srv/slow.so");

    describe_web_service(&mut field, "");
    assert_choice(&field, "", "wan", "a commit to the disk of sbg-1");
}

#[test]
fn a_guest_keeps_wan() {
    let Some(mut field) = hosts(NEAR) else { return };
    show_processor(&field, SBG, "hypervisor");
    describe_web_service(&mut field, "");
    assert_choice(&field, "", "wan", "a hypervisor may pause sbg-1");
}

#[test]
fn a_routed_address_keeps_wan() {
    let Some(mut field) = hosts(NEAR) else { return };
    start_instance(&mut field, "3001");
    start_instance(&mut field, "3002");
    field.type_in(&format!(
        "twinsite init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} --service web \
         --instance gra={DESK}:3001 --instance sbg={DESK}:3002 --floating-ip {FLOATING} \
         --provider exec --server gra=gra-1 --server sbg=sbg-1"
    ));

    // No provider program exists, so the cluster is not GOOD afterwards.
    let printed = field.try_out(DEPLOY).out;
    assert!(
        printed.contains("chose the profile `wan`: a provider moves"),
        "{printed}"
    );
    assert!(
        printed.contains("3.1 s, plus the provider's time"),
        "{printed}"
    );
}

#[test]
fn a_needless_failover_is_a_warning_until_the_profile_changes() {
    let Some(mut field) = hosts(NEAR) else { return };
    show_processor(&field, GRA, "hypervisor");
    describe_web_service(&mut field, "");
    assert_choice(&field, "--never-paused", "region", "of the pings are lost");

    let owner = field.host(GRA);
    let signal = |name| format!("systemctl kill --signal={name} twinsite-node");
    owner.must(&format!(
        "{}; sleep 1.5; {}",
        signal("STOP"),
        signal("CONT")
    ));
    let warning = ["WARNING", "lost its lease", "`twinsite spec profile wan`"];
    wait_for_status(&field, &warning);

    owner.wait("grep 'close_call\":{' /var/lib/twinsite/timing.json");
    owner.must("systemctl restart twinsite-node");
    wait_for_status(&field, &warning);

    // The guardian kills a node that stays frozen, and the next process learns of that stall.
    field.host(SBG).must(&signal("STOP"));
    retry("the stall in the rating", SOON, || {
        let rating = field.try_out("twinsite check --timing").out;
        let has_stall = rating.contains("a stall of sbg-1 took 3000 ms");
        has_stall.then_some(()).ok_or(rating)
    });
    field.type_in("twinsite breaker reset");
    wait_for_status(&field, &["Served, with 1 problem"]);

    let participant = Participant::join(&field.switch, FLOATING);
    field.type_in("twinsite spec profile wan");
    wait_for_status(&field, &["GOOD"]);
    participant.assert_connected();
    field.type_in("grep '^profile = \"wan\"' meet/cluster.toml");
}

#[test]
fn a_named_profile_stays_and_a_quiet_week_gets_a_note() {
    let Some(mut field) = hosts(NEAR) else { return };
    describe_web_service(&mut field, "--profile wan");
    assert!(!field.type_in(DEPLOY).contains("profile"));
    assert!(!field.type_in("twinsite status").contains("spec profile"));

    let day = json!({ "observed": { "secs": 86_400, "nanos": 0 } });
    let week = json!({ "days": [day, day, day, day, day, day, day, {}] });
    for address in TUTORIAL_HOSTS {
        field.host(address).must(&format!(
            "systemctl stop twinsite-node
             echo '{week}' > /var/lib/twinsite/timing.json
             systemctl start twinsite-node"
        ));
        wait_for_status(&field, &["GOOD"]);
    }
    wait_for_status(&field, &["GOOD", "`twinsite spec profile region` shortens"]);
}
