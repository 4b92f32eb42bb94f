//! A call with real sound, between a browser and mediasoup, through moves and losses.

mod entrances;

use super::SOON;
use super::hosts::{DESK, are_possible};
use super::two_sites::{
    GRA, ROUTER, SBG, SECOND_ENTRANCE, TwoSites, WITNESS, has_alarm, use_provider,
};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::AnnounceMode;
use twinsite_tests::{
    installed_scripts, is_strict, pause_limit, require, require_file, wait_until,
};

const AT_GRA: &str = "udp 203.0.113.1";
const AT_SBG: &str = "udp 203.0.113.2";
const AT_FLOATING: &str = "udp 203.0.113.10";

/// Two participants in a room at `gra`.
struct Call {
    sites: TwoSites,
    browser: Child,
}

impl Call {
    fn start(mode: AnnounceMode, forward: bool, edit: fn(&mut ClusterSpec)) -> Option<Self> {
        Self::start_in("chromium", mode, forward, edit)
    }

    fn start_in(
        program: &str,
        mode: AnnounceMode,
        forward: bool,
        edit: fn(&mut ClusterSpec),
    ) -> Option<Self> {
        Self::start_with(program, mode, forward, edit, |_| "http://meet.test")
    }

    /// `prepare` runs before any program starts, and returns the address of the meeting.
    fn start_with(
        program: &str,
        mode: AnnounceMode,
        forward: bool,
        edit: fn(&mut ClusterSpec),
        prepare: impl FnOnce(&TwoSites) -> &'static str,
    ) -> Option<Self> {
        let program = require(program)?;
        let scripts = installed_scripts("media")?;
        require_file(scripts.join("mediasoup-worker").to_str()?)?;
        if !are_possible() {
            return None;
        }
        let sites = TwoSites::new(|spec| {
            spec.sites
                .iter_mut()
                .filter(|site| !site.witness)
                .for_each(|site| site.announce = mode);
            spec.media.forward = forward;
            edit(spec);
        });
        let origin = prepare(&sites);

        for (host, name) in [(GRA, "gra-meet-1"), (SBG, "sbg-meet-1")] {
            sites.sh(
                host,
                &format!("sysctl -qw net.ipv4.ip_forward={}", u8::from(forward)),
            );

            let start = format!(
                "twinsite render config-js {name} --config /etc/twinsite/node.toml > {name}.js
                 COOKIE_SECRET=test NODE_PATH={0}/node_modules setsid node {0}/server.mjs $PWD/{name}.js > {name}.log 2>&1 &",
                scripts.display()
            );
            sites.0.run(host, &start);
            wait_until("the instance listens", SOON, || {
                sites.sh(host, "ss -ltn").contains(":3443 ")
            });
        }

        sites.start();
        let mut browser = sites.command(DESK);

        // The command has mounts of its own. A browser without IPv6 ignores the first address.
        let records = sites.0.folder.path().join("records");
        std::fs::write(
            &records,
            format!("127.0.0.1 localhost\n{SECOND_ENTRANCE} meet.test\n203.0.113.10 meet.test\n"),
        )
        .unwrap();
        browser
            .args([
                "sh",
                "-ec",
                "mount --bind \"$0\" /etc/hosts; exec node \"$@\"",
            ])
            .arg(records);

        browser
            .arg(scripts.join("call.mjs"))
            .arg(program)
            .arg(origin);
        browser
            .env("TMPDIR", sites.0.folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Some(Self {
            browser: browser.spawn().unwrap(),
            sites,
        })
    }

    /// Asserts that both hear each other by one of these paths, and have joined at most once.
    /// Returns the longest silence.
    #[track_caller]
    fn hears(&mut self, order: &str, paths: &[&str]) -> Duration {
        longest(&self.reports(order, paths), "silence")
    }

    #[track_caller]
    fn reports(&mut self, order: &str, paths: &[&str]) -> [Value; 2] {
        writeln!(self.browser.stdin.as_mut().unwrap(), "{order}").unwrap();
        let line = BufReader::new(self.browser.stdout.as_mut().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap();
        let reports: [Value; 2] = serde_json::from_str(&line).unwrap();
        for report in &reports {
            let has_path = paths.iter().any(|path| report["path"] == *path);
            assert!(
                report["hears"] == true && has_path && report["joins"] == u8::from(order != "stay"),
                "{line}"
            );
        }
        reports
    }

    /// Returns the silence that an event causes, and the time for which the address serves no
    /// request.
    #[track_caller]
    fn survives(&mut self, event: fn(&TwoSites), paths: &[&str]) -> [Duration; 2] {
        let began = Instant::now();
        let client = self.sites.visitor();
        event(&self.sites);
        [self.hears("join", paths), client.longest_gap(began)]
    }

    /// The returning node corrects the announcement, which must disturb no participant.
    fn outlasts_the_return_of_the_node(&mut self, paths: &[&str]) {
        self.sites
            .0
            .run(GRA, "systemctl enable --now twinsite-node");
        self.sites.wait("the read-back", |status| {
            status["upstreams"][0]["announced"] == "203.0.113.1"
        });
        self.hears("stay", paths);
    }
}

/// Returns the greater of the participants' times.
fn longest(reports: &[Value; 2], key: &str) -> Duration {
    Duration::from_millis(
        reports
            .iter()
            .filter_map(|report| report[key].as_u64())
            .max()
            .unwrap(),
    )
}

fn kill_the_node(sites: &TwoSites) {
    sites
        .0
        .run(GRA, "kill -9 $(cat /run/twinsite/twinsite-node.pid)");
}

fn lose_the_site(sites: &TwoSites) {
    sites.sh(ROUTER, "ip link set gra down; ip link set port0 down");
    sites.0.lose(GRA);
}

/// The former site has a routed address on its interface all the time, and notices the new route
/// late.
#[test]
fn a_routed_move_reconnects_each_participant_once() {
    let Some(mut call) = Call::start(AnnounceMode::Floating, false, use_provider) else {
        return;
    };

    call.hears("join", &[AT_FLOATING]);
    let began = Instant::now();
    call.sites
        .ask(&["switchover", "--to", "sbg", "--no-wait"])
        .assert_success();
    call.sites.wait("the site's address", |status| {
        status["upstreams"][0]["announced"] == "203.0.113.1"
    });
    assert!(
        call.sites.1.as_ref().unwrap().route_age() > began.elapsed(),
        "the route changed first"
    );

    call.hears("join", &[AT_GRA]);
    call.sites.switch_to("gra");
    call.hears("stay", &[AT_GRA]);
}

#[allow(clippy::print_stdout, reason = "the manual has these times")]
fn every_event(mode: AnnounceMode, forward: bool) {
    let Some(mut call) = Call::start(mode, forward, |_| {}) else {
        return;
    };

    let floats = mode == AnnounceMode::Floating;
    let away = if forward {
        &[AT_GRA, AT_FLOATING][..]
    } else {
        &[AT_GRA]
    };
    call.hears("join", &[if floats { AT_FLOATING } else { AT_GRA }]);

    let control = call.hears("close", &[AT_GRA, AT_FLOATING]);
    // Only a call that loses its media address reconnects in a planned move.
    let switch = |call: &mut Call, site, paths: &[&str]| {
        let began = Instant::now();
        let client = call.sites.visitor();
        call.sites.switch_to(site);
        [
            call.hears(
                if floats && !forward && site == "sbg" {
                    "join"
                } else {
                    "stay"
                },
                paths,
            ),
            client.longest_gap(began),
        ]
    };
    let switchover = switch(&mut call, "sbg", away);
    switch(&mut call, "gra", &[AT_GRA, AT_FLOATING]);

    // Connections that `sbg` still carries would outlast the owner.
    call.hears("close", &[AT_GRA, AT_FLOATING]);
    let node = call.survives(kill_the_node, away);
    call.outlasts_the_return_of_the_node(away);
    switch(&mut call, "gra", &[AT_GRA, AT_FLOATING]);

    if floats {
        call.sites.filter(GRA, "input", "udp dport 44999 drop");
        let blocked = Instant::now();
        call.sites
            .wait("the alarm", |status| has_alarm(status, "media-lost"));
        assert!(blocked.elapsed() < Duration::from_secs(30));
        call.sites.filter(GRA, "input", "");
        call.sites.wait("the end of the alarm", |status| {
            !has_alarm(status, "media-lost")
        });
    }

    let site = call.survives(lose_the_site, &[AT_SBG, AT_FLOATING]);
    println!(
        "control {control:.1?}; silence and gap: switchover {switchover:.1?}, node {node:.1?}, \
         site {site:.1?}"
    );
    for [silence, gap] in [switchover, node, site] {
        assert!(!is_strict() || silence <= gap + control + Duration::from_secs(1));
    }
}

#[test]
fn every_event_with_the_address_of_the_site() {
    every_event(AnnounceMode::Site, false);
}

#[test]
fn every_event_with_the_floating_ip() {
    every_event(AnnounceMode::Floating, false);
}

#[test]
fn every_event_with_forwarding() {
    every_event(AnnounceMode::Floating, true);
}

/// Switchovers there and back, and a reload of every node, without a reconnect.
#[allow(clippy::print_stdout, reason = "the manual has these times")]
fn maintenance(mode: AnnounceMode, forward: bool) {
    let Some(mut call) = Call::start(mode, forward, |_| {}) else {
        return;
    };

    let paths = [if forward { AT_FLOATING } else { AT_GRA }];
    call.hears("join", &paths);
    let control = call.hears("stay", &paths);
    let sites = ["sbg", "gra"].repeat(if is_strict() { 3 } else { 1 });
    let switchovers = sites.into_iter().map(|site| {
        call.sites.switch_to(site);
        call.hears("stay", &paths)
    });

    let switchovers: Vec<_> = switchovers.collect();
    let reloads = [WITNESS, GRA, SBG].map(|host| {
        call.sites.wait("all is well", |status| {
            status["headline"]["severity"] == "good"
        });
        call.sites.0.run(
            host,
            "systemctl restart twinsite-guardian; systemctl reload twinsite-node",
        );
        call.hears("stay", &paths)
    });

    println!(
        "silence: control {control:.0?}; switchovers {switchovers:.0?}; reloads {reloads:.0?}"
    );
    assert!(
        switchovers
            .into_iter()
            .chain(reloads)
            .all(|it| it <= pause_limit(Duration::from_millis(200)))
    );
}

mod sample {
    use super::*;

    #[test]
    fn a_call_at_the_floating_ip_outlasts_its_node() {
        let Some(mut call) = Call::start(AnnounceMode::Floating, false, |_| {}) else {
            return;
        };
        call.hears("join", &[AT_FLOATING]);
        call.survives(kill_the_node, &[AT_GRA]);
        call.outlasts_the_return_of_the_node(&[AT_GRA]);
    }
}

/// Maintenance allows no loss in a call, so no process may wait for the processor.
mod alone {
    use super::*;

    #[test]
    fn maintenance_with_the_address_of_the_site() {
        maintenance(AnnounceMode::Site, false);
    }

    #[test]
    fn maintenance_with_forwarding() {
        maintenance(AnnounceMode::Floating, true);
    }
}

mod firefox {
    use super::*;

    /// Firefox's checks do not direct the instance to the new owner.
    #[test]
    fn a_forwarded_call_in_firefox_reconnects_once_in_a_switchover() {
        let Some(mut call) = Call::start_in("firefox-esr", AnnounceMode::Floating, true, |_| {})
        else {
            return;
        };

        call.hears("join", &[AT_FLOATING]);
        // A new call counts as stranded in any browser, until its first check.
        for _ in 0..3 {
            call.hears("stay", &[AT_FLOATING]);
        }

        let plan = call.sites.ask(&["switchover", "--to", "sbg", "--plan"]).out;
        assert!(
            plan.contains("2 connections would reconnect, because their media may not follow"),
            "{plan}"
        );

        call.sites.switch_to("sbg");
        call.hears("join", &[AT_GRA, AT_FLOATING]);
        call.hears("stay", &[AT_GRA, AT_FLOATING]);
    }
}
