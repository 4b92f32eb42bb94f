//! Types the tutorial of the manual, here on hosts in network namespaces.

use super::SOON;
use super::hosts::{self, DESK, Hosts};
use twinsite_tests::{require, retry};

pub(crate) const PAGE: &str = include_str!("../../../docs/get-started/tutorial.md");

/// The addresses of the tutorial's hosts.
pub(crate) const TUTORIAL_HOSTS: [&str; 3] = ["10.1.0.1", "10.2.0.1", "10.3.0.1"];

/// Returns the blocks of code in this language. Fails unless the text has exactly `N` of them.
pub(crate) fn blocks<'a, const N: usize>(text: &'a str, language: &str) -> [&'a str; N] {
    let opening = format!("```{language}\n");
    let blocks: Vec<_> = text
        .split(&opening)
        .skip(1)
        .filter_map(|block| block.split("```").next())
        .collect();
    blocks.try_into().unwrap()
}

/// Types every shell block of the numbered steps, and compares the output with the page.
///
/// `run` executes commands on a host, or with `None` on the operator's machine. It returns their
/// output, or an error.
pub(crate) fn type_tutorial(run: impl Fn(Option<&str>, &str) -> Result<String, String>) {
    let (steps, _) = PAGE.split_once("## Next").unwrap();
    let [
        server,
        describe,
        deploy,
        status,
        request,
        switchover,
        empty,
        kill,
        events,
    ] = blocks(steps, "sh");

    let [a, b, _] = TUTORIAL_HOSTS;
    run(Some(a), server).unwrap();
    run(Some(b), &server.replace("site-a", "site-b")).unwrap();
    run(None, describe).unwrap();
    run(None, deploy).unwrap();

    let good = "GOOD: Served, and ready to fail over";
    assert!(PAGE.contains(good));
    let wait_until_good = || {
        retry("a good status", SOON, || {
            run(None, status).and_then(|text| containing(text, good))
        })
    };
    let at_desk = |commands: &str| {
        run(
            None,
            &format!("{}\n{commands}", status.lines().next().unwrap()),
        )
    };
    wait_until_good();
    assert_eq!(at_desk(request).unwrap(), "site-a\n");

    let moved = at_desk(switchover).unwrap();
    assert!(
        moved.contains("nothing is done") && moved.ends_with("site-a\n"),
        "{moved}"
    );

    wait_until_good();
    let emptied = at_desk(empty).unwrap();
    assert!(emptied.ends_with("site-b\n"), "{emptied}");

    wait_until_good();
    run(Some(a), kill).unwrap();

    // A person types more slowly than the cluster fails over.
    let moves = retry("the failover", SOON, || {
        at_desk(events)
            .and_then(|text| containing(text, "site-b\n"))
            .and_then(|text| containing(text, "failover"))
    });
    assert!(moves.contains("switchover"), "{moves}");
}

fn containing(text: String, part: &str) -> Result<String, String> {
    if text.contains(part) {
        Ok(text)
    } else {
        Err(text)
    }
}

#[test]
fn the_tutorial_works_as_typed() {
    if !hosts::are_possible() || require("curl").is_none() || require("python3").is_none() {
        return;
    }

    let hosts = Hosts::new();
    type_tutorial(|host, commands| {
        // These hosts have no systemd. `operation::lifecycle` types this block too.
        if commands.starts_with("twinsite deploy") {
            let [.., start, _] = super::setup_by_hand();
            hosts.run(DESK, "twinsite init --spec shop/cluster.toml");
            hosts.copy_folder("shop");
            return Ok(TUTORIAL_HOSTS.map(|host| hosts.run(host, &start)).concat());
        }

        let output = hosts.shell(host.unwrap_or(DESK), commands);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(format!("{commands}: {output:?}"))
        }
    });
}
