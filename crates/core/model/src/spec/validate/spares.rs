//! Validates spare addresses.

use super::findings::{Findings, Problem, key};
use crate::spec::{ClusterSpec, Failback, FloatingIpSpec};

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, ip) in spec.floating_ips.with_spares().iter().enumerate() {
        if let Some((field, problem, remedy)) = problem(spec, index, ip) {
            findings.add(key("floating_ip", index, &ip.name, field), problem, remedy);
        }
    }
}

/// Returns the first error of the floating IP at `index`, if it is a spare.
fn problem(spec: &ClusterSpec, index: usize, spare: &FloatingIpSpec) -> Option<Problem> {
    let name = spare.spare_of.as_ref()?;
    let above = &spec.floating_ips.with_spares()[..index];
    let Some(first) = above.iter().find(|first| first.name == *name) else {
        return Some((
            "spare_of",
            format!("there is no floating IP `{name}` above this one"),
            "write the address with the clients first, and name it here",
        ));
    };

    if first.is_spare() || first.is_fixed() {
        return Some((
            "spare_of",
            format!("`{name}` has no failover to rehearse"),
            "name a floating IP that has clients, and can move",
        ));
    }
    if let Some(other) = above.iter().find(|it| it.spare_of == spare.spare_of) {
        return Some((
            "spare_of",
            format!("`{}` is the spare of `{name}` already", other.name),
            "remove one of them",
        ));
    }
    if first.is_name() != spare.is_name() {
        return Some((
            if spare.is_name() {
                "records"
            } else {
                "address"
            },
            format!("it moves in another way than `{name}`, so it would test another path"),
            "give both an `address`, or give both `records`",
        ));
    }
    if spare.address.is_some() && first.has_ipv4_address() != spare.has_ipv4_address() {
        return Some((
            "address",
            format!("its IP version differs from that of `{name}`, so it would test another path"),
            "use an address of the same version",
        ));
    }

    let differences = [
        ("provider", spare.provider != first.provider),
        ("ports", spare.ports != first.ports),
        ("tls_ports", spare.tls_ports != first.tls_ports),
        ("sites", spare.sites != first.sites),
    ];
    if let Some((field, _)) = differences.into_iter().find(|(_, differs)| *differs) {
        return Some((
            field,
            format!("it differs from that of `{name}`, whose path a spare must test"),
            "remove `provider`, `ports`, `tls_ports` and `sites` from the spare",
        ));
    }

    let needless = [
        ("joins", spare.joins.is_some()),
        ("failback", spare.failback != Failback::default()),
        ("probe_target", spare.probe_target.is_some()),
    ];
    let (field, _) = needless.into_iter().find(|(_, is_set)| *is_set)?;
    Some((field, "a spare has no clients".to_owned(), "remove it"))
}

#[cfg(test)]
mod tests {
    use crate::spec::{ProviderKind, from_toml, to_toml};

    const SPARE: &str = "spare_of = 'public'\naddress = '203.0.113.11'";

    /// Returns the example, with another `[[floating_ip]]`.
    fn with(table: &str) -> String {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        format!("{example}\n[[floating_ip]]\nname = 'spare'\n{table}")
    }

    #[test]
    fn a_spare_inherits_the_path_of_its_address() {
        let spec = from_toml(&with(SPARE)).unwrap();
        let [first, spare] = &spec.floating_ips.with_spares() else {
            panic!("{:?}", spec.floating_ips);
        };

        assert_eq!(spare.provider, ProviderKind::Netlink);
        assert_eq!(spare.ports, first.ports);
        assert_eq!(spare.sites, first.sites);
        assert_eq!(spare.interface, first.interface);
        assert!(spec.service_ips().eq([first]));
        assert!(spec.first_entrances().eq([first]));

        let written = to_toml(&spec).unwrap();
        assert_eq!(from_toml(&written).unwrap(), spec);
        let edited = from_toml(&written.replacen("ports = [80]", "ports = [81]", 1)).unwrap();
        assert_eq!(edited.floating_ips[1].ports, [81]);
    }

    #[test]
    fn each_wrong_spare_is_named() {
        let third = |table: &str| {
            format!("{SPARE}\n[[floating_ip]]\nname = 'third'\naddress = '203.0.113.12'\n{table}")
        };

        for (table, problem) in [
            (SPARE.replace("public", "pubic"), "no floating IP `pubic`"),
            (third("spare_of = 'spare'"), "no failover to rehearse"),
            (
                third("spare_of = 'public'"),
                "the spare of `public` already",
            ),
            (third("joins = 'spare'\nprovider = 'ovh'"), "is a spare"),
            (third("ports = [80]"), "(third).provider"),
            (SPARE.replace("203.0.113.11", "2001:db8::1"), "IP version"),
            (format!("{SPARE}\nports = [81]"), "(spare).ports"),
            (format!("{SPARE}\nsites = ['sbg']"), "(spare).sites"),
            (format!("{SPARE}\nfailback = 'never'"), "has no clients"),
        ] {
            let error = from_toml(&with(&table)).unwrap_err().to_string();
            assert!(error.contains(problem), "{table}\n{error}");
            assert!(!error.contains("fixed"), "{table}\n{error}");
        }
    }

    #[test]
    fn a_spare_in_the_block_of_its_address_is_refused() {
        let mut spec = from_toml(&with(SPARE)).unwrap();
        for ip in spec.floating_ips.with_spares_mut() {
            ip.provider = ProviderKind::Ovh;
        }

        for index in [0, 1] {
            let mut spec = spec.clone();
            spec.floating_ips[index].block = "203.0.113.8/29".parse().ok();
            let findings = crate::spec::validate::check(&spec);
            let is_refused = findings
                .iter()
                .any(|it| it.problem.contains("would move with it"));
            assert!(is_refused, "{findings:?}");
        }
    }
}
