//! Translation of the meeting service's own Caddyfiles.

use super::{adapt_options, document};
use crate::adapt::{AdaptedConfig, adapt};
use crate::adapt_options::{AdaptOptions, Service};
use std::fmt::Write;
use twinsite_model::UpstreamName;
use twinsite_model::spec::{Balance, UpstreamSpec, from_toml, validate};

const MEETING: &str = include_str!("../../../../../../deploy/example/meeting.Caddyfile");
const MEETING_HA: &str = include_str!("../../../../../../deploy/example/meeting-ha.Caddyfile");

fn toml(adapted: &AdaptedConfig) -> String {
    let mut text = String::new();
    for upstream in &adapted.upstreams {
        writeln!(text, "[[upstream]]\n{}", toml::to_string(upstream).unwrap()).unwrap();
    }
    for route in &adapted.routes {
        writeln!(text, "[[route]]\n{}", toml::to_string(route).unwrap()).unwrap();
    }
    if let Some(health) = &adapted.health {
        write!(text, "[health]\n{}", toml::to_string(health).unwrap()).unwrap();
    }
    text
}

fn two_sites() -> AdaptOptions {
    AdaptOptions {
        known_sites: vec!["gra".parse().unwrap(), "sbg".parse().unwrap()],
        ..AdaptOptions::default()
    }
}

#[test]
fn the_meeting_service() {
    let adapted = adapt(&document(MEETING), &adapt_options()).unwrap();
    assert_eq!(toml(&adapted), include_str!("meeting.toml"));
    let mut places: Vec<_> = adapted.notes.iter().map(|note| note.place.line).collect();
    places.dedup();
    assert_eq!(places, [1, 7, 8, 9, 14, 15, 16, 22, 23, 28, 30, 37, 46]);

    // Only the operator knows whether the server speaks TLS.
    let [warning] = &adapted.traps[..] else {
        panic!("{:#?}", adapted.traps);
    };
    assert!(warning.what.contains("port 3443"), "{warning}");
}

/// Returns the options of `init` with one instance at each site.
fn with_instances(service: Service) -> AdaptOptions {
    let instance = |site: &str, address: &str| {
        let name = format!("{site}-meet-1").parse().unwrap();
        UpstreamSpec::new(name, site.parse().unwrap(), address.to_owned())
    };
    let instances = vec![
        instance("gra", "10.1.0.1:3443"),
        instance("sbg", "10.2.0.1:3443"),
    ];
    AdaptOptions {
        replacements: instances.iter().map(|it| it.address.clone()).collect(),
        known_upstreams: instances,
        service,
        ..two_sites()
    }
}

#[test]
fn instances_replace_the_upstreams_and_keep_rooms_together() {
    let options = with_instances(Service::Edumeet);
    for text in [MEETING, MEETING_HA, "a.org\nreverse_proxy localhost:3443"] {
        let adapted = adapt(&document(text), &options).unwrap();
        assert_eq!(adapted.upstreams.len(), 2);
        assert_eq!(adapted.traps, []);

        let route = adapted.routes.iter().find(|it| it.has_rooms()).unwrap();
        let names: Vec<_> = route.upstreams.iter().map(UpstreamName::as_str).collect();
        assert_eq!(names, ["gra-meet-1", "sbg-meet-1"]);
    }
}

#[test]
fn instances_replace_only_one_service() {
    let text = document("a.org {\nreverse_proxy meet:1\n}\nb.org {\nreverse_proxy wiki:1\n}");
    let mut options = with_instances(Service::Edumeet);
    let errors = adapt(&text, &options).unwrap_err();
    assert!(errors[0].what.contains("only one service"), "{errors:?}");

    let wiki = ("wiki:1".to_owned(), "gra".parse().unwrap());
    options.upstream_sites.extend([wiki]);
    let routes = adapt(&text, &options).unwrap().routes;
    let of = |host: &str| routes.iter().find(|it| it.hosts == [host]).unwrap();
    assert!(of("a.org").has_rooms() && !of("b.org").has_rooms());
    assert_eq!(of("b.org").upstreams[0].as_str(), "wiki");
}

#[test]
fn the_clients_of_a_single_web_server_are_not_spread_over_its_replacements() {
    let text = document("a.org\nreverse_proxy localhost:3000");
    let adapted = adapt(&text, &with_instances(Service::Web)).unwrap();
    let route = &adapted.routes[0];
    assert_eq!((route.balance, route.has_rooms()), (Balance::IpHash, false));
}

#[test]
fn the_meeting_service_at_two_sites() {
    let adapted = adapt(&document(MEETING_HA), &two_sites()).unwrap();
    assert_eq!(toml(&adapted), include_str!("meeting-ha.toml"));
}

#[test]
fn both_fit_into_the_example_of_a_cluster() {
    for text in [MEETING, MEETING_HA] {
        let mut cluster = from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let before = cluster.clone();
        adapt(
            &document(text),
            &AdaptOptions {
                site: Some("gra".parse().unwrap()),
                ..two_sites()
            },
        )
        .unwrap()
        .put_into(&mut cluster);

        assert_eq!(validate::check(&cluster), []);
        assert_eq!(
            (&cluster.nodes, &cluster.sessions),
            (&before.nodes, &before.sessions)
        );
        assert_ne!(cluster.routes, before.routes);
    }
}

#[test]
fn a_file_without_health_settings_keeps_the_existing_ones() {
    let mut cluster = from_toml(include_str!(
        "../../../../../../deploy/example/cluster.toml"
    ))
    .unwrap();
    cluster.health.rise = 7;
    super::adapted(":80 {\n reverse_proxy a:1\n}").put_into(&mut cluster);
    assert_eq!(
        (
            cluster.health.rise,
            cluster.upstreams.len(),
            cluster.routes.len()
        ),
        (7, 1, 1)
    );
}
