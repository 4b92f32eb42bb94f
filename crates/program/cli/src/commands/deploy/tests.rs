use super::admission::{self, HostOwner, Membership};
use super::package::Package;
use super::plan::{Activation, HostPlan, PlanOptions};
use super::script::Script;
use super::survey::Survey;
use super::wanted::{NetworkNeeds, WantedFile, WantedHost, checksum};
use std::process::Command;
use twinsite_model::Format;

/// A member that runs with all its services.
const RUNNING: &str = "architecture amd64\nversion 1.0\nrecorded-package build-1\n\
                       installed ca-certificates redis-server\n\
                       has data specification control-socket\n\
                       active twinsite-node twinsite-guardian redis-server@twinsite\n\
                       enabled twinsite-node twinsite-guardian redis-server@twinsite\n";
const OPTIONS: PlanOptions<'_> = PlanOptions {
    packages: &[],
    overwrites: false,
    has_firewall: true,
    lacks_redis: false,
    format: None,
};

/// Plans for one file. `versions` has its text at the last deployment, on the host, and in the
/// folder.
fn plan_with(
    name: &str,
    versions: [&str; 3],
    facts: &str,
    options: PlanOptions<'_>,
) -> Result<HostPlan, String> {
    let file = WantedFile {
        name: name.to_owned(),
        content: versions[2].into(),
        is_executable: false,
    };
    let [deployed, on_host, _] = versions.map(|text| checksum(text.as_bytes()));
    let survey = Survey(format!(
        "{RUNNING}{} {on_host}\nrecorded-files {}\n{facts}",
        file.key(),
        file.receipt(&deployed)
    ));

    HostPlan::new(wanted_host(vec![file]), &survey, options)
}

fn wanted_host(files: Vec<WantedFile>) -> WantedHost {
    WantedHost {
        files,
        data_directory: String::new(),
        may_found: false,
        redis_port: Some(6_380),
        endpoint_port: None,
        may_hold_locks: true,
        network: NetworkNeeds::default(),
    }
}

fn plan(name: &str, versions: [&str; 3], facts: &str) -> HostPlan {
    plan_with(name, versions, facts, OPTIONS).unwrap()
}

#[test]
fn a_new_config_js_restarts_nothing_and_names_its_instance() {
    let plan = plan("instances/gra-meet-1/config.js", ["old", "old", "new"], "");
    assert_eq!(plan.activation, Activation::None);
    assert_eq!(
        plan.files[0].file.path(),
        "/etc/meeting/gra-meet-1/config.js"
    );
    assert!(plan.notes[0].starts_with("gra-meet-1 reads its new"));
}

#[test]
fn a_redis_that_would_evict_locks_is_named_and_left_unchanged() {
    let with = |policy: &str| {
        let text = format!("# maxmemory-policy volatile-ttl\nmaxmemory-policy {policy}\r\n");
        plan("redis-twinsite.conf", [&text; 3], "")
    };

    let evicting = with("volatile-ttl");
    assert!(evicting.is_empty() && evicting.notes[0].contains("noeviction"));
    assert_eq!(with("noeviction").notes, [""; 0]);
}

#[test]
fn each_file_gets_the_cheapest_activation_that_works() {
    for (name, activation) in [
        ("cluster.toml", Activation::None),
        ("credentials/node.pem", Activation::Certificate),
        ("node.toml", Activation::Reload),
        ("credentials/webhook", Activation::Restart),
        ("redis-twinsite.conf", Activation::RestartWithRedis),
    ] {
        let facts = "recorded-redis managed";
        assert!(plan(name, ["old"; 3], facts).is_empty(), "{name}");

        let changed = plan(name, ["old", "old", "new"], facts);
        assert_eq!((changed.files.len(), changed.activation), (1, activation));
    }
}

#[test]
fn the_end_of_the_founding_needs_no_reload() {
    let facts = format!("settings {}", checksum(b"rest"));
    let plan = plan("node.toml", ["", "bootstrap, rest", "rest"], &facts);

    assert_eq!(plan.steps(), ["copy node.toml"]);
}

#[test]
fn a_change_on_the_host_is_replaced_only_on_request() {
    let kept = plan("site.pem", ["old", "renewed", "old"], "");
    assert!(kept.is_empty() && kept.notes[0].contains("site.pem"));
    assert!(plan("credentials/node.key", ["", "own", "new"], "").is_empty());

    let conflict = ["old", "renewed", "new"];
    let refusal = plan_with("site.pem", conflict, "", OPTIONS).err().unwrap();
    assert!(refusal.contains("--overwrite"), "{refusal}");

    let options = PlanOptions {
        overwrites: true,
        ..OPTIONS
    };
    assert!(plan_with("site.pem", conflict, "", options).unwrap().files[0].is_overwrite);
}

#[test]
fn a_foreign_redis_stays_even_with_overwrite() {
    let options = PlanOptions {
        overwrites: true,
        ..OPTIONS
    };
    let plan = plan_with("redis-twinsite.conf", ["", "theirs", "ours"], "", options).unwrap();

    assert!(plan.is_empty() && !plan.manages_redis);
}

#[test]
fn an_interrupted_reload_is_still_due() {
    let plan = plan("node.toml", ["new"; 3], "recorded-due reload");

    assert_eq!(plan.steps(), ["reload the node"]);
}

#[test]
fn an_undone_change_leaves_only_earlier_work_due() {
    let due = |facts| plan("credentials/key", ["old", "old", "new"], facts).activation_after_undo();

    assert_eq!(due(""), Activation::None);
    assert_eq!(due("recorded-due reload"), Activation::Reload);
}

#[test]
fn a_package_must_differ_fit_and_not_be_older() {
    let steps = |architecture: &str, build: &str, facts| {
        let packages = &[Package {
            path: "twinsite.deb".into(),
            version: "1.0".to_owned(),
            architecture: architecture.to_owned(),
            checksum: build.to_owned(),
            dependencies: Vec::new(),
        }];
        let options = PlanOptions {
            packages,
            ..OPTIONS
        };
        plan_with("node.toml", ["same"; 3], facts, options).map(|plan| plan.steps().len())
    };

    assert_eq!(steps("amd64", "build-1", ""), Ok(0));
    assert_eq!(steps("amd64", "build-2", ""), Ok(2));
    assert!(
        steps("arm64", "build-2", "")
            .unwrap_err()
            .contains("for amd64")
    );
    assert!(steps("amd64", "build-2", "newer-than 1.0").is_err());

    let refusal = steps("amd64", "build-2", "unmet-build-2 libc6 (>= 2.39)").unwrap_err();
    assert!(refusal.contains("needs libc6 (>= 2.39)"), "{refusal}");
}

#[test]
fn an_older_package_returns_only_while_it_reads_the_format() {
    let packages = &[Package {
        path: "twinsite.deb".into(),
        version: "0.18.0".to_owned(),
        architecture: "amd64".to_owned(),
        checksum: "build-0".to_owned(),
        dependencies: Vec::new(),
    }];
    let plan = |format: Option<u32>, facts| {
        let options = PlanOptions {
            packages,
            format: format.map(Format),
            ..OPTIONS
        };
        plan_with("node.toml", ["same"; 3], facts, options)
    };

    assert!(
        plan(Some(18), "newer-than 0.18.0")
            .unwrap()
            .package
            .is_some()
    );
    assert!(plan(None, "newer-than 0.18.0").is_err());
    let refusal = plan(Some(19), "").err().unwrap();
    assert!(refusal.contains("reads format 18 at most"), "{refusal}");
}

#[test]
fn a_running_node_is_upgraded_only_from_the_previous_release() {
    let packages = &[Package {
        path: "twinsite.deb".into(),
        version: "0.20.0".to_owned(),
        architecture: "amd64".to_owned(),
        checksum: "build-2".to_owned(),
        dependencies: Vec::new(),
    }];
    let refusal = |host: &str, version: &str, format: Option<u32>| {
        let lines = host.lines().filter(|line| !line.starts_with("version "));
        let facts: Vec<_> = lines.collect();
        let survey = Survey(format!("version {version}\n{}", facts.join("\n")));
        let options = PlanOptions {
            packages,
            format: format.map(Format),
            ..OPTIONS
        };
        HostPlan::new(wanted_host(Vec::new()), &survey, options)
            .err()
            .unwrap_or_default()
    };

    assert_eq!(refusal(RUNNING, "0.19.1", Some(19)), "");
    assert!(refusal(RUNNING, "0.19.1", Some(18)).contains("is not finished"));
    for (version, format) in [("0.18.0", Some(18)), ("0.1.0", None)] {
        assert!(refusal(RUNNING, version, format).contains("systemctl stop twinsite-node"));
        assert_eq!(refusal("architecture amd64", version, format), "");
    }
    assert_eq!(refusal(RUNNING, "0.20.0", Some(8)), "");
}

#[test]
fn a_replaced_version_returns_only_on_request() {
    let name = "credentials/webhook";
    let renewal = plan(name, ["old", "old", "new"], "");
    let facts = format!("recorded-replaced {}", renewal.replaced_receipts.join(" "));

    let from_old_folder = ["new", "new", "old"];
    let refusal = plan_with(name, from_old_folder, &facts, OPTIONS).err();
    assert!(refusal.unwrap().contains("--overwrite"));
    assert_eq!(plan(name, ["new", "new", "newer"], &facts).files.len(), 1);

    let options = PlanOptions {
        overwrites: true,
        ..OPTIONS
    };
    let back = plan_with(name, from_old_folder, &facts, options).unwrap();
    assert_eq!(back.replaced_receipts, renewal.receipts);
}

#[test]
fn a_certificate_is_loaded_after_an_interrupted_reload() {
    let plan = plan("credentials/node.pem", ["new"; 3], "recorded-due reload");

    assert!(plan.installs_certificate());
}

#[test]
fn an_empty_host_starts_only_where_no_history_is_at_risk() {
    let check = |facts: &str, membership| {
        let survey = Survey(facts.to_owned());
        admission::check(
            &"a-1".parse().unwrap(),
            &survey,
            HostOwner::Nobody,
            membership,
        )
    };
    let unknown = |may_found, has_data| Membership::Unknown {
        may_found,
        has_data,
    };

    assert_eq!(check("", Membership::New), Ok(()));
    assert_eq!(check("", unknown(true, false)), Ok(()));
    assert_eq!(check("recorded-files some", unknown(true, true)), Ok(()));
    for (membership, remedy) in [
        (Membership::Established, "members replace a-1"),
        (unknown(true, true), "recover"),
        (unknown(false, true), "recover"),
        (unknown(false, false), "restore"),
    ] {
        assert!(check("", membership).unwrap_err().contains(remedy));
    }
}

fn output_of(script: &str) -> String {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn arguments_stay_text() {
    let text = "-n it's \"a\" $(echo b) `echo c` \\ *\n}";

    assert_eq!(output_of(&Script::of("printf", &["%s", text]).text()), text);
}

#[test]
fn a_truncated_script_has_no_effect() {
    let mut script = Script::of("echo", &["first"]);
    script.call("echo", &["second"]);
    let text = script.text();

    assert_eq!(output_of(&text), "first\nsecond\n");
    assert_eq!(output_of(&text[..text.rfind("echo").unwrap()]), "");
}
