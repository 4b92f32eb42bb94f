//! A real PostgreSQL under Patroni, behind a TCP route.

use super::append;
use crate::founding::SOON;
use crate::founding::hosts::are_possible;
use crate::founding::traffic::Client;
use crate::founding::two_sites::{FLOATING, GRA, SBG, TwoSites, WITNESS};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;
use twinsite_tests::{require, wait_until};

fn start_databases(sites: &TwoSites, folder: &Path) {
    let etcd = format!("http://{WITNESS}:2379");
    let data = folder.join("etcd");
    sites.launch(
        WITNESS,
        "etcd",
        &format!(
            "etcd --data-dir {} --listen-client-urls {etcd} --advertise-client-urls {etcd}",
            data.display()
        ),
    );

    let versions = fs::read_dir("/usr/lib/postgresql")
        .unwrap()
        .map(|version| version.unwrap().path());
    let programs = versions.max().unwrap().join("bin");

    for (name, host) in [("gra", GRA), ("sbg", SBG)] {
        let api = format!("{host}:8008");
        let listen = format!("{host}:5432");
        let sockets = folder.join(format!("{name}-sockets"));
        fs::create_dir(&sockets).unwrap();
        fs::set_permissions(&sockets, fs::Permissions::from_mode(0o777)).unwrap();

        let config = json!({
            "scope": "test",
            "name": name,
            "etcd3": { "host": format!("{WITNESS}:2379") },
            "restapi": { "listen": api, "connect_address": api },
            "bootstrap": {
                "dcs": { "loop_wait": 2 },
                "pg_hba": ["host all all 0.0.0.0/0 trust", "host replication all 0.0.0.0/0 trust"],
            },
            "postgresql": {
                "listen": listen,
                "connect_address": listen,
                "bin_dir": programs,
                "data_dir": folder.join(name),
                "pgpass": folder.join(format!("{name}.pgpass")),
                "parameters": { "unix_socket_directories": sockets },
                "authentication": {
                    "superuser": { "username": "postgres" },
                    "replication": { "username": "replicator" },
                },
            },
        });

        let file = folder.join(format!("{name}.yml"));
        fs::write(&file, config.to_string()).unwrap();
        sites.launch(
            host,
            "patroni",
            &format!(
                "setpriv --reuid postgres --regid postgres --clear-groups env -C / patroni {}",
                file.display()
            ),
        );

        let page = if host == GRA { "primary" } else { "replica" };
        let ask = format!(
            "curl -s -o /dev/null -w '%{{http_code}}' --noproxy '*' http://{api}/{page} || true"
        );
        wait_until(&format!("the {page}"), SOON, || {
            sites.sh(host, &ask) == "200"
        });
    }
}

fn psql() -> Command {
    let mut command = Command::new("psql");
    command.arg(format!(
        "host={} user=postgres connect_timeout=2 tcp_user_timeout=8000",
        FLOATING.ip()
    ));
    command
        .args(["-XAtq", "-v", "ON_ERROR_STOP=1"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    command
}

/// Returns the one line of a statement's result.
fn query(session: &mut Child, statement: &str) -> io::Result<String> {
    writeln!(session.stdin.as_mut().unwrap(), "{statement};")?;
    BufReader::new(session.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
}

/// Writes increasing numbers over one connection, and opens a new one after a failure. Records the
/// server of each connection, and whether it was a replica.
fn writer(sites: &TwoSites, servers: Arc<Mutex<Vec<String>>>) -> Client {
    let mut session = None;
    let mut number = 0;
    sites.client(move || {
        let mut open = if let Some(open) = session.take() {
            open
        } else {
            let mut new = psql().spawn()?;
            let server = query(&mut new, "select inet_server_addr(), pg_is_in_recovery()")?;
            servers.lock().push(server);
            query(
                &mut new,
                "create table if not exists numbers (number int); select 1",
            )?;
            new
        };

        number += 1;
        query(
            &mut open,
            &format!("insert into numbers values ({number}) returning number"),
        )?;
        session = Some(open);
        Ok(())
    })
}

fn is_primary(status: &Value, name: &str) -> bool {
    let mut databases = status["upstreams"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|upstream| upstream["tcp"] == true);
    status["headline"]["severity"] == "good"
        && databases.all(|upstream| upstream["not_primary"] == (upstream["name"] != name))
}

#[test]
#[allow(clippy::print_stdout, reason = "the manual has these times")]
fn writes_resume_after_a_new_primary_a_planned_move_and_a_lost_owner() {
    if ["patroni", "etcd", "psql", "curl"]
        .into_iter()
        .any(|program| require(program).is_none())
        || !are_possible()
    {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    let sites = TwoSites::new(|spec| {
        let mut sections = "[[tcp_route]]\n\
             name = 'db'\n\
             port = 5432\n\
             upstreams = ['gra', 'sbg']\n\
             primary_only = true\n"
            .to_owned();

        for (site, host) in [("gra", GRA), ("sbg", SBG)] {
            sections += &format!(
                "[[upstream]]\n\
                 name = '{site}'\n\
                 site = '{site}'\n\
                 address = '{host}:5432'\n\
                 protocol = 'tcp'\n"
            );
            sections += "health = { port = 8008, path = '/primary' }\n";
        }
        spec.floating_ips[0].ports.push(5432);
        append(spec, &sections);
    });
    start_databases(&sites, folder.path());

    let sites = sites.serving();
    let servers = Arc::new(Mutex::new(Vec::new()));
    let client = writer(&sites, Arc::clone(&servers));
    let gap = |event: &dyn Fn()| {
        let began = Instant::now();
        event();
        let ended = Instant::now();
        wait_until("writes", SOON, || client.successes(ended).len() >= 20);
        client.longest_gap(began)
    };
    gap(&|| drop(sites.wait("the primary", |status| is_primary(status, "gra"))));

    let new_primary = gap(&|| {
        let order = r#"{"leader":"gra","candidate":"sbg"}"#;
        sites.sh(
            GRA,
            &format!("curl -sf --noproxy '*' -d '{order}' http://{GRA}:8008/switchover"),
        );
        sites.wait("the new primary", |status| is_primary(status, "sbg"));
    });
    let before = servers.lock().len();
    let planned = gap(&|| sites.switch_to("sbg"));
    assert_eq!(servers.lock().len(), before, "the connection is kept");

    sites.switch_to("gra");
    sites.wait("the readiness", |status| is_primary(status, "sbg"));
    let lost = gap(&|| {
        sites.kill_the_node(GRA);
        wait_until("a new connection", SOON, || servers.lock().len() > before);
    });
    println!(
        "longest gaps: new primary {new_primary:.1?}, planned move {planned:.1?}, lost owner \
         {lost:.1?}"
    );

    // The former primary may restart as a replica before its probes have failed. It gets no
    // connection after that verdict.
    let servers = servers.lock();
    assert!(
        servers[before - 1..]
            .iter()
            .all(|server| *server == format!("{SBG}|f")),
        "{servers:?}"
    );
}
