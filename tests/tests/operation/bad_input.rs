//! Bad input of every kind: a one-line error with the problem, its location and the remedy, and no
//! damage.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use twinsite_model::{PersonName, Role};
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{LoneNode, program, run_command};

#[test]
fn a_missing_configuration() {
    let node = LoneNode::standard();
    fs::remove_file(node.path("cluster.toml")).unwrap();
    node.run()
        .assert_one_line(&["cluster.toml", "check that the path"]);
    fs::remove_file(node.path("node.toml")).unwrap();
    node.run()
        .assert_one_line(&["node.toml", "check that the path"]);
}

#[test]
fn wrong_types_and_unknown_keys() {
    let node = LoneNode::standard();
    node.replace("node.toml", "bootstrap = true", "bootstrap = \"yes\"");
    node.run()
        .assert_one_line(&["node.toml:3:13: bootstrap: ", "write true or false"]);
    node.replace("node.toml", "bootstrap = \"yes\"", "boostrap = true");
    node.run()
        .assert_one_line(&["node.toml:3:1: boostrap: ", "did you mean `bootstrap`?"]);
    node.write("node.toml", "node = [\n");
    node.run().assert_one_line(&["node.toml:1:"]);
    node.write("node.toml", "\0\u{fffd}");
    node.run().assert_one_line(&["node.toml"]);
}

#[test]
fn an_endpoint_without_authentication_listens_only_on_loopback() {
    let node = LoneNode::standard();
    let text = node.read("node.toml");
    for table in ["announce", "redis"] {
        node.write(
            "node.toml",
            &format!("{table}.listen = \"0.0.0.0:7999\"\n{text}"),
        );
        node.run()
            .assert_one_line(&[&format!("{table}.listen"), "is reachable from other hosts"]);
    }
}

#[test]
fn a_node_that_the_specification_does_not_know() {
    let node = LoneNode::standard();
    node.replace("node.toml", "gra-1", "gra-9");
    node.run()
        .assert_one_line(&["node.toml", "gra-9", "gra-1, gra-2"]);
}

#[test]
fn duplicate_ids() {
    let node = LoneNode::standard();
    node.replace("cluster.toml", "id = 2", "id = 1");
    node.run().assert_one_line(&[
        "cluster.toml",
        "node[2] (gra-2).id",
        "already used by node[1] (gra-1).id",
    ]);
}

#[test]
fn each_mistake_has_a_line_up_to_twenty() {
    let node = LoneNode::standard();
    let text = node.read("cluster.toml");
    let upstream = |number| {
        format!(
            "[[upstream]]\nname = \"u{number}\"\nsite = \"gar\"\naddress = \"10.9.9.9:{number}\"\n"
        )
    };
    node.write(
        "cluster.toml",
        &(1..=25)
            .map(upstream)
            .fold(text.clone() + "\n", |text, upstream| text + &upstream),
    );

    let output = node.run();
    let lines: Vec<_> = output
        .err
        .lines()
        .filter(|line| line.starts_with("twinsite: "))
        .collect();
    let first = format!(
        "cluster.toml:{}:1: upstream[",
        text.matches('\n').count() + 4
    );
    assert!(
        lines[0].contains(&first) && lines[19].contains("(u20).site: "),
        "{output:?}"
    );
    assert_eq!(lines[20..], ["twinsite: and 5 more; correct these first"]);
}

#[test]
fn a_caddyfile_without_a_site_or_without_an_end_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("Caddyfile");
    for (text, cause) in [
        ("# empty\n", "there is no site"),
        ("# a\ra.example {\r}\r", "CR alone"),
        ("import /dev/zero\n", "larger than the limit"),
    ] {
        fs::write(&file, text).unwrap();
        let output = twinsite_tests::run(&["adapt", file.to_str().unwrap(), "--site", "gra"]);
        assert!(
            output.code != 0 && output.out.is_empty() && output.err.contains(cause),
            "{output:?}"
        );
    }
}

#[test]
fn a_caddyfile_may_have_more_sites_than_a_route_has_hosts() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("Caddyfile");
    let site = |number| format!("s{number}.example {{\n tls /a.pem /a.key\n respond ok\n}}\n");
    fs::write(&file, (0..101).map(site).collect::<String>()).unwrap();

    let adapted = twinsite_tests::run(&["adapt", file.to_str().unwrap(), "--json"])
        .assert_success()
        .json();
    let redirects = adapted["spec"]["route"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|route| route["redirect"].is_object());
    assert_eq!(
        redirects
            .map(|route| route["hosts"].as_array().unwrap().len())
            .collect::<Vec<_>>(),
        [100, 1]
    );
}

#[test]
fn a_timing_inequality_that_does_not_hold() {
    let node = LoneNode::standard();
    let text = node.read("cluster.toml");
    node.write(
        "cluster.toml",
        &text.replacen(
            "profile = \"lan\"",
            "profile = \"lan\"\ntiming = { lease = \"100ms\" }",
            1,
        ),
    );

    let output = node.run();
    let names_a_rule =
        |line: &str| line.contains("cluster.toml:4:1: timing: ") && line.contains(" < lease`");
    assert!(
        output.code == 1 && output.err.lines().filter(|line| names_a_rule(line)).count() == 2,
        "{output:?}"
    );
}

#[test]
fn another_nodes_certificate() {
    let node = LoneNode::standard();
    let authority = CertificateAuthority::new(&node.layout.cluster).unwrap();
    let other = &node.layout.nodes[1];
    let identity = authority
        .node(other.id, &node.layout.addresses_of(other))
        .unwrap();
    node.write("node.pem", &identity.certificate);
    node.run()
        .assert_one_line(&["node.pem", "node/2", "node/1"]);
    node.write("node.pem", "nothing");
    node.run().assert_one_line(&["node.pem", "certificate"]);
    node.write("node.key", "nothing");
    node.write("node.pem", &identity.certificate);
    node.run().assert_one_line(&["node.key"]);
}

#[test]
fn ports_in_use() {
    let node = LoneNode::standard();
    let metrics = format!(
        "\n[metrics]\nlisten = \"{}:7102\"\n",
        node.layout.nodes[0].ip
    );
    node.write("node.toml", &(node.read("node.toml") + &metrics));

    // The proxy starts only with a guardian.
    let mut guardian = node.spawn("guardian");
    for (port, key) in [
        (7100, "node.peer"),
        (7101, "node.api"),
        (7102, "metrics.listen"),
        (8080, "node.http"),
    ] {
        let taken = TcpListener::bind((node.layout.nodes[0].ip, port)).unwrap();
        let address = taken.local_addr().unwrap().to_string();
        node.run()
            .assert_one_line(&[key, &address, "in use by another program; stop it"]);
    }
    LoneNode::end(&mut guardian);
}

#[test]
fn files_that_cannot_be_read() {
    let configuration = ["node.toml", "cluster.toml"];
    for file in configuration
        .into_iter()
        .chain(["ca.pem", "node.pem", "node.key"])
    {
        let is_configuration = configuration.contains(&file);
        let node = LoneNode::standard();
        let remedy = if is_configuration {
            "check that the path is right"
        } else {
            "check tls.ca"
        };

        let good = fs::read(node.path(file)).unwrap();
        fs::remove_file(node.path(file)).unwrap();
        node.run().assert_one_line(&[file, "No such file", remedy]);
        fs::create_dir(node.path(file)).unwrap();
        node.run().assert_one_line(&[file, "directory", remedy]);
        fs::remove_dir(node.path(file)).unwrap();
        fs::write(node.path(file), [&good[..], b"\xff\xfe"].concat()).unwrap();
        if is_configuration {
            node.run().assert_one_line(&[file, "UTF-8"]);
        }
    }
}

/// `root` can read any file, so the test switches to an unprivileged user.
#[test]
fn a_file_that_this_user_may_not_read() {
    let node = LoneNode::standard();
    let open = fs::Permissions::from_mode(0o755);
    fs::set_permissions(node.folder.path(), open.clone()).unwrap();
    fs::set_permissions(node.path("node.toml"), fs::Permissions::from_mode(0o000)).unwrap();

    let is_root = rustix::process::geteuid().is_root();
    let mut command = if is_root {
        // Copy the program, because its folder may be closed to other users.
        fs::copy(program(), node.path("twinsite")).unwrap();
        fs::set_permissions(node.path("twinsite"), open).unwrap();
        let mut command = Command::new(node.path("twinsite"));
        command.uid(65_534).gid(65_534).current_dir("/");
        command
    } else {
        Command::new(program())
    };

    command
        .args(["node", "--config"])
        .arg(node.path("node.toml"));
    run_command(command).assert_one_line(&[
        "node.toml",
        "Permission denied",
        "this user may read it",
    ]);
}

#[test]
fn an_operator_without_a_valid_certificate() {
    let node = LoneNode::standard();
    let outsider = CertificateAuthority::new(&node.layout.cluster)
        .unwrap()
        .person(Role::Admin, &PersonName::new("eve").unwrap())
        .unwrap();
    node.write("eve.pem", &outsider.certificate);
    node.write("eve.key", &outsider.key);

    let mut guardian = node.spawn("guardian");
    let mut process = node.spawn("node");
    node.wait_until_listening();
    let api = node.layout.api(&node.layout.nodes[0]);
    let client = format!(
        "cluster = \"{}\"\n\
         endpoints = [\"{api}\"]\n\
         [tls]\n\
         ca = \"ca.pem\"\n\
         cert = \"eve.pem\"\n\
         key = \"eve.key\"\n",
        node.layout.cluster
    );
    node.write("client.toml", &client);

    let output = twinsite_tests::run(&[
        "status",
        "--client",
        &node.path("client.toml").display().to_string(),
    ]);
    LoneNode::end(&mut process);
    LoneNode::end(&mut guardian);
    output.assert_one_line(&["no node answers"]);
    assert_eq!(output.code, 4, "{output:?}");
}

#[test]
fn invalid_command_line_arguments() {
    let output = twinsite_tests::run(&["switchover", "--client", "/nowhere/client.toml"]);
    output.assert_one_line(&["/nowhere/client.toml", "check that the path"]);
    let output = twinsite_tests::run(&["demo", "--scenario", "no-such-thing"]);
    output.assert_one_line(&["no-such-thing", "owner-killed"]);
    let output = twinsite_tests::run(&["demo", "--scenario", "wan-lossy"]);
    output.assert_one_line(&["lab network", "--lab"]);
    let output = twinsite_tests::run(&["pause", "--for", "soon"]);
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.err.contains("30s"), "{output:?}");
}
