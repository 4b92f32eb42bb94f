//! systemd units. A node and its guardian get the packaged units with this host's paths. An
//! instance gets a unit that starts it with its announced address.

use super::input::{Fragment, Host, RenderInput};
use crate::privileges::{Privileges, UNIT_VERBS};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use twinsite_model::spec::UpstreamSpec;

const NODE: &str = include_str!("../../../../../../deploy/systemd/twinsite-node.service");
const GUARDIAN: &str = include_str!("../../../../../../deploy/systemd/twinsite-guardian.service");
/// Default paths in the packaged units, which a host may override.
const CONFIG: &str = "/etc/twinsite/node.toml";
const DATA: &str = "/var/lib/twinsite";
/// The line after which further writable paths are inserted.
const STATE: &str = "StateDirectoryMode=0700";
const UNITS: &str = "/etc/systemd/system";

pub(super) fn render(known: &RenderInput, host: &Host<'_>) -> Vec<Fragment> {
    match host {
        Host::Node(_) => of_node(known),
        Host::Upstream(upstream) => of_instance(known, upstream),
    }
}

fn unit(name: &str, text: String) -> Fragment {
    Fragment {
        path: Path::new(UNITS).join(name),
        text,
    }
}

/// Quotes one word of a setting, if necessary (systemd.syntax(7)).
fn word(text: &str) -> String {
    if text
        .chars()
        .all(|character| character.is_alphanumeric() || "/._-".contains(character))
    {
        return text.to_owned();
    }

    format!(
        "\"{}\"",
        text.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
            .replace('%', "%%")
    )
}

/// Quotes one argument of a command, in which systemd also expands `$`.
fn argument(text: &str) -> String {
    word(text).replace('$', "$$")
}

fn of_node(known: &RenderInput) -> Vec<Fragment> {
    let config = known
        .config_file
        .as_deref()
        .unwrap_or(Path::new(CONFIG))
        .to_string_lossy();

    let data = known
        .node
        .as_ref()
        .map_or(DATA.into(), |node| node.data.to_string_lossy());
    let here = |text: &str| {
        // A condition takes the rest of its line, without quotes.
        let text = text.replace(
            &format!("={CONFIG}"),
            &format!("={}", config.replace('%', "%%")),
        );
        let text = text.replace(
            &format!("--config {CONFIG}"),
            &format!("--config {}", argument(&config)),
        );
        if data == DATA {
            return text;
        }
        text.replace(STATE, &format!("{STATE}\nReadWritePaths={}", word(&data)))
    };

    let mut files = vec![
        unit("twinsite-guardian.service", here(GUARDIAN)),
        unit("twinsite-node.service", here(NODE)),
    ];
    files.extend(settings(known));
    files.extend(
        program_units(known)
            .iter()
            .map(|unit| permission(unit, &UNIT_VERBS)),
    );
    files
}

/// Returns the units that the commands of `[program]` control.
fn program_units(known: &RenderInput) -> BTreeSet<String> {
    let program = known.node.iter().flat_map(|node| &node.program);
    let commands = program.flat_map(|program| program.check.iter().chain(&program.on_change));
    commands
        .flat_map(|command| Privileges::of(command).units)
        .collect()
}

/// Returns the kernel settings for media forwarding, if it is enabled.
fn settings(known: &RenderInput) -> Option<Fragment> {
    if !known.spec.media.forward {
        return None;
    }

    let any = |is: fn(&IpAddr) -> bool| {
        known
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.address.as_ref().is_some_and(is))
    };
    let mut text = "# Forward media from a floating IP to instances on other hosts.\n".to_owned();
    if any(IpAddr::is_ipv4) {
        text.push_str("net.ipv4.ip_forward = 1\n");
    }
    if any(IpAddr::is_ipv6) {
        text.push_str("net.ipv6.conf.all.forwarding = 1\n");
    }

    Some(Fragment {
        path: "/etc/sysctl.d/90-twinsite.conf".into(),
        text,
    })
}

pub(super) fn of_instance(known: &RenderInput, upstream: &UpstreamSpec) -> Vec<Fragment> {
    let name = &upstream.name;
    let file = known.announced_file(upstream);
    let file = argument(&file.to_string_lossy());

    let service = format!("meeting-{name}.service");
    let (about, config) = if known.spec.media.server.is_some() {
        let path = super::deployed_config_js(name);
        let about = format!(
            "# For another folder or user, run `systemctl edit {service}`, and set \
             WorkingDirectory, BindReadOnlyPaths and User.\n"
        );
        let config = format!(
            "# The file from `twinsite deploy` hides that of the build, so all instances of a host \
             can share one folder.\n\
             BindReadOnlyPaths=-{path}:/opt/meeting/server/dist/config/config.js\n\
             SupplementaryGroups=meeting\n"
        );
        (about, config)
    } else {
        let about = format!(
            "# Set its folder, program and user below. In /etc/twinsite/{name}.env, set\n\
             # COOKIE_SECRET=... (the same for all instances) and, if needed, REDIS_PASSWORD=...\n\
             # Run `yarn build` in its folder after each change of config/config.js.\n"
        );
        (about, String::new())
    };

    let text = format!(
        "# The meeting server `{name}`.\n\
         {about}\
         [Unit]\n\
         Description=meeting server {name}\n\
         After=network-online.target twinsite-node.service\n\
         Wants=network-online.target\n\n\
         [Service]\n\
         Type=exec\n\
         User=meeting\n\
         WorkingDirectory=/opt/meeting/server\n\
         {config}\
         EnvironmentFile=-/etc/twinsite/{name}.env\n\
         # The config.js from `twinsite render config-js {name}` reads the address again for \
         every client. A server that reads\n\
         # it only at startup finds it in ANNOUNCED_IP; then node.toml needs `restart = \
         \"systemctl restart {service}\"`.\n\
         ExecStart=/bin/sh -c 'ANNOUNCED_IP=\"$(cat \"$$0\" 2>/dev/null)\" exec /usr/bin/node \
         dist/server.js' {file}\n\
         Restart=always\n\
         RestartSec=2s\n\
         LimitNOFILE=65536\n\
         # The server has a socket in /tmp, with the same name in every instance, and it runs \
         code from any client of that socket.\n\
         PrivateTmp=true\n\
         NoNewPrivileges=true\n\
         ProtectSystem=full\n\n\
         [Install]\n\
         WantedBy=multi-user.target\n"
    );

    let mut files = vec![unit(&service, text)];
    let instances = known.node.iter().flat_map(|node| &node.instances);
    if instances
        .into_iter()
        .any(|instance| instance.upstream == *name && instance.restart.is_some())
    {
        files.push(permission(&service, &["restart"]));
    }
    files
}

/// Returns a polkit rule for these verbs of `systemctl`, because the node's own user may not
/// control any unit.
fn permission(service: &str, verbs: &[&str]) -> Fragment {
    let text = format!(
        "// Lets the node control {service}, with the verbs below only.\n\
         polkit.addRule(function(action, subject) {{\n\
         \x20 if (action.id == \"org.freedesktop.systemd1.manage-units\" && subject.user == \
         \"twinsite\" &&\n\
         \x20     action.lookup(\"unit\") == \"{service}\" &&\n\
         \x20     {verbs:?}.indexOf(action.lookup(\"verb\")) >= 0) {{\n\
         \x20   return polkit.Result.YES;\n\
         \x20 }}\n\
         }});\n"
    );

    let name = service.trim_end_matches(".service");
    Fragment {
        path: Path::new("/etc/polkit-1/rules.d").join(format!("49-{name}.rules")),
        text,
    }
}
