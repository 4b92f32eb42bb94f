//! Finds what would keep a node from working on its host, before any host is changed. This module
//! has no I/O.

use super::survey::{NODE, Survey};
use super::wanted::NetworkNeeds;

/// Returns the first obstacle on the host itself, with its remedy.
pub(super) fn on_host(needs: &NetworkNeeds, survey: &Survey) -> Option<String> {
    let mut interfaces = needs.interfaces.iter();
    if let Some(name) = interfaces.find(|name| survey.lists("lacks-interface", name)) {
        return Some(format!(
            "the host has no interface {name}, but {}; correct `interface` in cluster.toml, or \
             name this host's under [interfaces] in its node.toml",
            survey.values("interfaces").join(", ")
        ));
    }

    if let Some(redis) = needs.redis
        && survey.lists("has", "foreign-server")
    {
        return Some(format!(
            "the server at {redis} is no Redis; stop that program (`ss -ltnp` names it), or \
             choose another port"
        ));
    }

    // A running node holds its addresses itself.
    if survey.is_active(NODE) {
        return None;
    }
    let taken = needs.listeners.iter().find(|it| survey.is_taken(**it))?;
    Some(format!(
        "another program listens at {taken}; stop that program (`ss -ltnp` names it), or choose \
         another port"
    ))
}

/// Returns the ports that ufw or firewalld closes to everyone, with the command that opens them.
pub(super) fn in_other_firewall(needs: &NetworkNeeds, survey: &Survey) -> Option<String> {
    let firewall = survey.value("other-firewall")?;
    let allowed = survey.values("allowed");
    let is_closed = |port: &&u16| !allowed.iter().any(|ports| includes(ports, **port));
    let closed = needs.incoming_ports.iter().filter(is_closed);
    let closed: Vec<_> = closed.map(ToString::to_string).collect();
    if closed.is_empty() {
        return None;
    }

    let command = if firewall == "ufw" {
        format!("ufw allow {}/tcp", closed.join(","))
    } else {
        let options = closed.iter().map(|port| format!("--add-port={port}/tcp"));
        let options = options.collect::<Vec<_>>().join(" ");
        format!("firewall-cmd --permanent {options} && firewall-cmd --reload")
    };
    Some(format!(
        "{firewall} blocks TCP {}; run `{command}` there",
        closed.join(", ")
    ))
}

/// Whether a list such as `80,7100:7102/tcp` or `7100-7102` has a TCP port. Text that is no such
/// list may stand for any port.
fn includes(list: &str, port: u16) -> bool {
    let (ranges, protocol) = list.split_once('/').unwrap_or((list, "tcp"));
    let has_port = |range: &str| {
        let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) => (first..=last).contains(&port),
            _ => true,
        }
    };
    protocol == "tcp" && ranges.split(',').any(has_port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn needs() -> NetworkNeeds {
        NetworkNeeds {
            listeners: ["10.1.0.1:7100", "[fd00::1]:8080"]
                .map(|it| it.parse().unwrap())
                .into(),
            interfaces: vec!["eth0".to_owned()],
            incoming_ports: [80, 7_100].into(),
            redis: None,
        }
    }

    fn survey(facts: &str) -> Survey {
        Survey(facts.to_owned())
    }

    #[test]
    fn only_a_listener_at_the_same_address_or_at_all_addresses_is_in_the_way() {
        for (facts, is_taken) in [
            ("socket 0100010A:1BBC", true),
            ("socket 00000000:1BBC", true),
            ("socket 000000FD000000000000000001000000:1F90", true),
            ("socket 0100007F:1BBC 0100010A:1BBD", false),
            ("socket 00000000:1BBC\nactive twinsite-node", false),
        ] {
            let obstacle = on_host(&needs(), &survey(facts));
            assert_eq!(obstacle.is_some(), is_taken, "{facts}");
        }
    }

    #[test]
    fn a_missing_interface_is_refused_with_the_present_ones() {
        let facts = survey("lacks-interface eth0\ninterfaces ens3 lo");
        let obstacle = on_host(&needs(), &facts).unwrap();
        assert!(obstacle.contains("no interface eth0, but ens3, lo"));
    }

    #[test]
    fn only_a_port_that_no_rule_may_open_counts_as_blocked() {
        let blocked = |allowed: &str| {
            let facts = survey(&format!("other-firewall ufw\nallowed {allowed}"));
            in_other_firewall(&needs(), &facts)
        };

        for allowed in ["80,443/tcp 7000:7200", "80/tcp 7100-7101/tcp", "22 any"] {
            assert_eq!(blocked(allowed), None, "{allowed}");
        }
        let obstacle = blocked("22 80/udp 7100/tcp 8080").unwrap();
        assert!(obstacle.contains("`ufw allow 80/tcp`"), "{obstacle}");
        assert_eq!(in_other_firewall(&needs(), &survey("")), None);
    }

    proptest! {
        #[test]
        fn any_words_of_a_host_are_read(words in "[ -~é]{0,80}") {
            let facts = survey(&format!("socket {words}\nother-firewall ufw\nallowed any {words}"));
            prop_assert_eq!(in_other_firewall(&needs(), &facts), None);
            prop_assert!(on_host(&needs(), &facts).is_none() || words.contains(':'));
        }
    }
}
