//! A call through a second entrance, while the provider does not move the first address.

use super::{AT_GRA, AT_SBG, Call, longest, lose_the_site};
use crate::founding::SOON;
use crate::founding::hosts::DESK;
use crate::founding::two_sites::{GRA, ROUTER, SBG, SECOND_ENTRANCE, TwoSites, use_provider};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{AnnounceMode, CertificateSpec, FloatingIpSpec, ProviderKind};
use twinsite_tests::{is_strict, retry};

fn add_entrance(spec: &mut ClusterSpec) {
    use_provider(spec);

    let chain = "/etc/twinsite/meet.pem".into();
    let key = "/etc/twinsite/meet.key".into();
    spec.certificates.push(CertificateSpec {
        name: "meet".parse().unwrap(),
        chain,
        key,
    });
    spec.floating_ips[0].ports = vec![80, 443];
    spec.floating_ips[0].tls_ports = vec![443];

    let first = spec.floating_ips[0].clone();
    spec.floating_ips.push(FloatingIpSpec {
        name: "second".parse().unwrap(),
        joins: Some(first.name.clone()),
        address: SECOND_ENTRANCE.parse().ok(),
        provider: ProviderKind::Fixed,
        node: Some("sbg-1".parse().unwrap()),
        interface: None,
        sites: Vec::new(),
        ..first
    });
}

/// Returns the time for which the sound stops in all, and the time until both participants are
/// connected again.
#[allow(clippy::print_stdout, reason = "the manual has these times")]
fn lose(browser: &str, settings: &str, event: fn(&TwoSites), path: &str) -> Option<[Duration; 2]> {
    let prepare = |sites: &TwoSites| {
        sites.add_ipv6();
        let own = format!("module.exports = {{ {settings} }};");
        std::fs::write(sites.0.folder.path().join("config.own.js"), own).unwrap();
        sites.0.run(
            DESK,
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=meet.test -addext \
             subjectAltName=DNS:meet.test -addext basicConstraints=CA:FALSE -keyout meet.key \
             -out meet.pem",
        );
        for host in [GRA, SBG] {
            sites.0.run(host, "cp meet.key meet.pem /etc/twinsite");
        }
        "https://meet.test"
    };

    let mut call = Call::start_with(browser, AnnounceMode::Site, false, add_entrance, prepare)?;
    call.hears("join", &[AT_GRA]);
    retry(
        "only the two WebSockets at the second entrance",
        SOON,
        || {
            let connections = call
                .sites
                .sh(SBG, "ss -Htn6 state established sport = :443");
            (connections.matches("2001:db8:2::9").count() == 2)
                .then_some(())
                .ok_or(connections)
        },
    );

    let provider = call.sites.1.take().unwrap();
    let _slow = provider.hold();
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    event(&call.sites);

    let reports = call.reports("join", &[path]);
    let [silence, away] = [
        longest(&reports, "silences"),
        longest(&reports, "joinedAt").saturating_sub(began),
    ];
    println!("{browser}, settings `{settings}`: silence {silence:.1?}, signalling {away:.1?}");
    is_strict().then_some([silence, away])
}

fn lose_the_standby(sites: &TwoSites) {
    sites.sh(ROUTER, "ip link set sbg down; ip link set port2 down");
    sites.0.lose(SBG);
}

fn outlasts_the_active_site(browser: &str) {
    let times = lose(browser, "", lose_the_site, AT_SBG);
    assert!(times.is_none_or(|[silence, away]| silence.as_secs() < 8 && away.as_secs() < 6));
}

fn outlasts_its_entrance(browser: &str) {
    let times = lose(browser, "", lose_the_standby, AT_GRA);
    assert!(times.is_none_or(|[silence, away]| silence.as_secs() < 3 && away.as_secs() < 13));
}

/// The media flows until a participant's heartbeat ends. The other's ends up to one interval of
/// 25 s later.
fn outlasts_its_entrance_with_the_long_heartbeat(browser: &str) {
    let times = lose(browser, "shortHeartbeat: false", lose_the_standby, AT_GRA);
    assert!(times.is_none_or(|[silence, _]| silence.as_secs() < 25 + 3));
}

#[test]
fn chromium_outlasts_the_active_site() {
    outlasts_the_active_site("chromium");
}

#[test]
fn firefox_outlasts_the_active_site() {
    outlasts_the_active_site("firefox-esr");
}

#[test]
fn chromium_outlasts_its_entrance() {
    outlasts_its_entrance("chromium");
}

#[test]
fn firefox_outlasts_its_entrance() {
    outlasts_its_entrance("firefox-esr");
}

#[test]
fn chromium_outlasts_its_entrance_with_the_long_heartbeat() {
    outlasts_its_entrance_with_the_long_heartbeat("chromium");
}

#[test]
fn firefox_outlasts_its_entrance_with_the_long_heartbeat() {
    outlasts_its_entrance_with_the_long_heartbeat("firefox-esr");
}
