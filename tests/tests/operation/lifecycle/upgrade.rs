//! An upgrade from the real package of the previous release: tried on one host, undone, repeated
//! and finished.

use super::SOON;
use super::deploy::{
    DEPLOY, GRA, SBG, WITNESS, assert_refused, bare_hosts, describe_web_service_with,
};
use super::field::{FLOATING, Field};
use crate::operation::participant::Participant;
use serde_json::Value;
use twinsite_tests::{build_folder, retry, skip};

const OLD: &str = "0.19.0";
const NEW: &str = env!("CARGO_PKG_VERSION");
const GO_BACK: &str = "twinsite deploy --user admin --package previous.deb";

fn json(field: &Field, command: &str) -> Value {
    serde_json::from_str(&field.type_in(&format!("twinsite {command} --json"))).unwrap()
}

/// What the cluster has stored so far.
struct Stored {
    spec: String,
    moves: Vec<Value>,
    keys: u32,
}

impl Stored {
    fn of(field: &Field) -> Self {
        Self {
            spec: field.type_in("twinsite spec show"),
            moves: Vec::new(),
            keys: 0,
        }
    }

    /// Checks the nodes' versions, and that nothing is lost. Then it stores more.
    #[track_caller]
    fn expect(&mut self, field: &Field, versions: [&str; 3]) {
        let status = json(field, "status");
        let nodes = status["nodes"].as_array().unwrap().iter();
        let running: Vec<_> = nodes.map(|node| &node["version"]).collect();
        assert_eq!(running, versions);
        assert_eq!(status["headline"]["severity"], "good", "{status:#}");
        assert_eq!(field.type_in("twinsite spec show"), self.spec);

        let events = json(field, "events");
        let moves = events.as_array().unwrap().iter();
        let moves: Vec<_> = moves.map(|it| it["steps"].clone()).collect();
        assert!(self.moves.iter().all(|known| moves.contains(known)));
        self.moves = moves;

        assert_eq!(
            field.host(SBG).must("redis-cli dbsize"),
            self.keys.to_string()
        );
        self.keys += 1;
        let write = format!("redis-cli set key-{} value", self.keys);
        assert_eq!(field.host(GRA).must(&write), "OK");
    }
}

/// Follows the manual's steps on each host.
fn install_by_hand(field: &Field, package: &str) {
    for host in [WITNESS, SBG, GRA] {
        field.type_in(&format!(
            "ssh admin@{host} 'cat > twinsite.deb' < {package}"
        ));

        // The hold of an earlier upgrade must not count for this one.
        field.host(host).must(
            "rm -f /etc/twinsite/format-hold
             apt-get install --yes --allow-downgrades ~admin/twinsite.deb
             systemctl restart twinsite-guardian
             systemctl reload twinsite-node",
        );
        retry("GOOD", SOON, || {
            let status = field.try_out("twinsite status").out;
            status.contains("GOOD: ").then_some(()).ok_or(status)
        });
    }
}

/// An interrupted rollback leaves such a host, which could not start after the finish.
fn refuses_the_finish_while_an_older_program_is_installed(field: &Field) {
    field.type_in(&format!(
        "ssh admin@{SBG} 'cat > twinsite && sudo install twinsite /usr/bin' < old/usr/bin/twinsite"
    ));

    let warning = "next start would use the installed 0.19.0";
    retry(warning, SOON, || {
        let status = field.try_out("twinsite status").out;
        status.contains(warning).then_some(()).ok_or(status)
    });
    let finish = field.try_out("twinsite upgrade finish");
    assert!(
        finish.code != 0 && finish.err.contains(warning),
        "{finish:?}"
    );
}

#[test]
fn an_upgrade_is_tried_undone_and_finished_without_closing_a_websocket() {
    let previous = build_folder().with_file_name("previous/twinsite.deb");
    if !previous.exists() {
        return skip("it needs the previous release; `cargo xtask accept packages` builds it");
    }
    let Some(mut field) = bare_hosts() else {
        return;
    };

    // The previous release founds the cluster with its own commands.
    field.type_in(&format!(
        "ln -s {} previous.deb && dpkg-deb --extract previous.deb old",
        previous.display()
    ));
    describe_web_service_with(&mut field, "old/usr/bin/twinsite", "--managed-redis");
    field.type_in(&format!("old/usr/bin/{GO_BACK}"));
    let participant = Participant::join(&field.switch, FLOATING);
    let mut stored = Stored::of(&field);
    stored.expect(&field, [OLD; 3]);

    field.type_in(&format!("{DEPLOY} --host sbg-1"));
    stored.expect(&field, [OLD, NEW, OLD]);
    let too_early = field.try_out("twinsite upgrade finish");
    assert!(too_early.err.contains("gra-1 runs 0.19.0"), "{too_early:?}");

    assert!(field.type_in(DEPLOY).contains("You can go back"));
    stored.expect(&field, [NEW; 3]);
    let status = field.type_in("twinsite status");
    assert!(status.contains("keeps format 19"), "{status}");
    let one_site = field.try_out(
        "twinsite spec show | sed 's/^.policy.$/&\\none_site = true/' > one-site.toml
         twinsite apply one-site.toml",
    );
    assert!(
        one_site.err.contains("twinsite upgrade finish"),
        "{one_site:?}"
    );

    refuses_the_finish_while_an_older_program_is_installed(&field);
    field.type_in(GO_BACK);
    stored.expect(&field, [OLD; 3]);

    install_by_hand(&field, "twinsite_VERSION_amd64.deb");
    stored.expect(&field, [NEW; 3]);
    let status = field.type_in("twinsite status");
    assert!(status.contains("keeps format 19"), "{status}");
    install_by_hand(&field, "previous.deb");
    stored.expect(&field, [OLD; 3]);

    field.type_in(DEPLOY);
    stored.expect(&field, [NEW; 3]);
    assert!(
        field
            .type_in("twinsite upgrade finish")
            .contains("is finished")
    );
    assert!(!field.type_in("twinsite status").contains("UPGRADE"));

    let one_host = format!("{GO_BACK} --host wit-1");
    assert_refused(&field, &one_host, &["reads format 19 at most"]);
    stored.expect(&field, [NEW; 3]);
    participant.assert_connected();
}
