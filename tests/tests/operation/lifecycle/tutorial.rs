//! The tutorial with the real package, including its section "Next".

use super::SOON;
use super::field::{DESK, FLOATING, Field};
use crate::founding::tutorial::{PAGE, TUTORIAL_HOSTS, blocks, type_tutorial};
use std::fs;
use twinsite_tests::retry;

/// Runs commands on a host, or with `None` on the operator's machine.
fn run(field: &Field, host: Option<&str>, commands: &str) -> Result<String, String> {
    let output = match host {
        Some(host) => field
            .host(host)
            .run(&format!("set -e; cd /root\n{commands}")),
        None => field.try_out(commands),
    };

    if output.code == 0 {
        Ok(output.out)
    } else {
        Err(format!("{commands}: {output:?}"))
    }
}

/// Makes the tutorial's two edits of `cluster.toml`, with the test's certificate authority.
fn add_https(field: &Field, ports: &str, tables: &str) {
    let path = field.desk.path().join("shop/cluster.toml");
    let own_authority = format!("[acme]\ndirectory = \"https://{DESK}:14000/dir\"");

    let mut text = fs::read_to_string(&path).unwrap();
    text = text.replace("ports = [80]\n", ports);
    text += &tables.replace("[acme]", &own_authority);
    fs::write(path, text).unwrap();
}

fn type_next_steps(field: &Field) {
    let (_, next) = PAGE.split_once("## Next").unwrap();
    let [backup, alarms, https] = blocks(next, "sh");
    let [ports, tables] = blocks(next, "toml");
    let at_desk = |commands: &str| {
        let variable = "export TWINSITE_CLIENT=shop/people/admin/client.toml";
        run(field, None, &format!("{variable}\n{commands}"))
    };

    at_desk(backup).unwrap();

    at_desk(&format!("echo http://{DESK}:9000/ > webhook-url")).unwrap();
    at_desk(alarms).unwrap();
    assert!(field.messages.lock().len() >= TUTORIAL_HOSTS.len());

    add_https(field, ports, tables);
    at_desk(https).unwrap();

    let fetch = format!(
        "curl --silent --cacert pebble.pem https://{DESK}:15000/roots/0 > root.pem
         curl --silent --fail --max-time 2 --cacert root.pem \
         --resolve shop.example.org:443:{FLOATING} https://shop.example.org/"
    );
    let page = retry("trusted HTTPS", SOON, || at_desk(&fetch));
    assert!(page.starts_with("site-"), "{page}");
}

#[test]
fn the_tutorial_works_with_the_package() {
    let Some(mut field) = Field::if_possible() else {
        return;
    };
    for address in TUTORIAL_HOSTS {
        field.boot_bare(address);
    }

    type_tutorial(|host, commands| run(&field, host, commands));
    type_next_steps(&field);
}
