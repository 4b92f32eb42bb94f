//! Finds the ports of this machine's OpenSSH server in its settings.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

const DEFAULT_PORT: u16 = 22;

/// The files below `/etc` that can set a port. Each may have a folder `.d` with more files.
const FILES: [&str; 6] = [
    "ssh/sshd_config",
    "default/ssh",
    "systemd/system/ssh.socket",
    "systemd/system/sshd.socket",
    "systemd/system/ssh.service",
    "systemd/system/sshd.service",
];

/// Returns the default port, and each port that a readable file below `etc` names.
pub(super) fn ports(etc: &Path) -> BTreeSet<u16> {
    let mut ports = BTreeSet::from([DEFAULT_PORT]);
    for name in FILES {
        let folder = std::fs::read_dir(etc.join(format!("{name}.d")));
        let included = folder.into_iter().flatten().flatten().map(|it| it.path());

        for file in included.chain([etc.join(name)]) {
            let content = std::fs::read(file).unwrap_or_default();
            ports.extend(String::from_utf8_lossy(&content).lines().flat_map(ports_in));
        }
    }
    ports
}

/// Reads the ports of a setting, or of the options of `sshd`.
fn ports_in(line: &str) -> Vec<u16> {
    let setting = line.split('#').next().unwrap_or_default();
    let setting = setting.to_ascii_lowercase();
    let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, '=' | '"' | '\'');
    let words = setting.split(is_separator).filter(|word| !word.is_empty());
    let words: Vec<_> = words.collect();

    let separate = words.windows(2).filter_map(|pair| match pair[0] {
        "port" | "-oport" | "-p" => pair[1].parse().ok(),
        "listenaddress" | "listenstream" => port_of_address(pair[1]),
        _ => None,
    });
    let joined = words
        .iter()
        .filter_map(|word| word.strip_prefix("-p")?.parse().ok());
    separate.chain(joined).collect()
}

fn port_of_address(address: &str) -> Option<u16> {
    // The last group of a bare IPv6 address is no port.
    if address.parse::<IpAddr>().is_ok() {
        return None;
    }
    address.rsplit(':').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_ports_of_ssh_are_found_in_all_its_files() {
        let etc = tempfile::tempdir().unwrap();
        for (name, text) in [
            (
                FILES[0],
                "#Port 1\r\n\tPORT = 23\r\nListenAddress fd00::3\n",
            ),
            ("ssh/sshd_config.d/own.conf", "ListenAddress [::]:24 # ours"),
            ("default/ssh", "SSHD_OPTS=\"-p 25 -p26 -o Port=27\""),
            (
                "systemd/system/ssh.socket.d/override.conf",
                "[Socket]\nListenStream=\nListenStream=28\nListenStream=10.0.0.1:29",
            ),
        ] {
            let file = etc.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }

        assert_eq!(ports(etc.path()), (22..=29).collect());
    }

    proptest! {
        #[test]
        fn other_text_has_no_port(text in "[^pPlL]*") {
            prop_assert!(ports_in(&text).is_empty());
        }
    }
}
