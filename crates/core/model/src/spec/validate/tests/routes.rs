//! Findings about routes.

use super::*;

#[test]
fn routes() {
    let first = "route[1] (signalling)";
    found("route[2] (signalling).name", "already used", |s| {
        s.routes[1].name = s.routes[0].name.clone();
    });

    for bad in [
        "",
        "meet.example.org:443",
        "*.",
        "a.*.b",
        "http://x",
        "a b",
        "*x",
    ] {
        found(&format!("{first}.hosts"), "not a host name", |s| {
            s.routes[0].hosts = vec![bad.to_owned()];
        });
    }

    for good in ["*", "*.example.org", "10.0.0.1", "[::1]", "meet"] {
        assert_eq!(
            findings(|s| s.routes[0].hosts = vec![good.to_owned()]),
            [],
            "{good}"
        );
    }

    found(&format!("{first}.hosts"), "more than 100", |s| {
        s.routes[0].hosts = vec!["a".to_owned(); 101];
    });
    for bad in ["", "socket.io", "/a*b", "/**", "/a b", "/a?b", "/ä", "/a\n"] {
        let found = findings(|s| s.routes[0].path = bad.to_owned());
        assert_eq!(found.len(), 1, "{bad}: {found:?}");
        assert_eq!(found[0].key, format!("{first}.path"), "{bad}");
    }

    found(&format!("{first}.path"), "longer", |s| {
        s.routes[0].path = format!("/{}", "x".repeat(1_024));
    });
    found("route[2] (static).upstreams", "no upstream `nope`", |s| {
        s.routes[1].upstreams.push(upstream("nope"));
    });
    found("route[2] (static).upstreams", "twice", |s| {
        s.routes[1].upstreams.push(upstream("gra-meet-1"));
    });
    for bad in ["", "room id", "room&id", "ä"] {
        found(&format!("{first}.room_query"), "query parameter", |s| {
            s.routes[0].room_query = Some(bad.to_owned());
        });
    }

    for (bad, problem) in [
        ("/doc/*", "ends with"),
        ("/doc{room}", "ends with"),
        ("/doc/{room}", "no request"),
    ] {
        found(&format!("{first}.room_path"), problem, |s| {
            s.routes[0].room_path = Some(bad.to_owned());
        });
    }

    found(&format!("{first}.connect_timeout"), "out of bounds", |s| {
        s.routes[0].connect_timeout = ms(0);
    });
    found(&format!("{first}.response_timeout"), "out of bounds", |s| {
        s.routes[0].response_timeout = ms(0);
    });
    found(
        &format!("{first}.body_idle_timeout"),
        "out of bounds",
        |s| s.routes[0].body_idle_timeout = ms(0),
    );

    found(
        &format!("{first}.tunnel_idle_timeout"),
        "out of bounds",
        |s| {
            s.routes[0].tunnel_idle_timeout = ms(999);
        },
    );

    let many = findings(|s| {
        for n in 0..1_000 {
            let mut more = s.routes[1].clone();
            more.name = format!("more-{n}").parse().unwrap();
            s.routes.push(more);
        }
    });
    assert_eq!(many.len(), 1, "{many:?}");
    assert_eq!(many[0].key, "route");
}

#[test]
fn direct_responses_and_match_conditions() {
    use crate::spec::{RedirectSpec, RespondSpec};

    let first = "route[1] (signalling)";
    let key = |field: &str| format!("{first}.{field}");
    let redirect = |to: &str, status| {
        Some(RedirectSpec {
            to: to.parse().unwrap(),
            status,
        })
    };
    let respond = |status| {
        Some(RespondSpec {
            status,
            body: "x".parse().unwrap(),
        })
    };

    let alone = |s: &mut ClusterSpec| {
        s.routes[0].room_query = None;
        s.routes[0].upstreams.clear();
    };
    assert_eq!(
        findings(|s| {
            alone(s);
            s.routes[0].redirect = redirect("https://{host}{uri}", 308);
        }),
        []
    );

    found(
        &key("redirect.status"),
        "304 is not a supported redirect",
        |s| {
            alone(s);
            s.routes[0].redirect = redirect("/x", 304);
        },
    );

    found(&key("redirect.to"), "empty", |s| {
        alone(s);
        s.routes[0].redirect = redirect("", 301);
    });
    found(&key("respond.status"), "199 is out of bounds", |s| {
        alone(s);
        s.routes[0].respond = respond(199);
    });

    found(&key("respond.body"), "204 has no body", |s| {
        alone(s);
        s.routes[0].respond = respond(204);
    });
    found(&key("respond"), "a redirect too", |s| {
        alone(s);
        s.routes[0].redirect = redirect("/x", 301);
        s.routes[0].respond = respond(200);
    });

    found(&key("upstreams"), "responds directly", |s| {
        s.routes[0].respond = respond(200);
    });
    for bad in ["get", "", "A B"] {
        found(&key("match.methods"), "not a method", |s| {
            s.routes[0].matches.methods = vec![bad.to_owned()];
        });
    }

    let any = || crate::spec::Pattern::try_from("*".to_owned()).unwrap();
    found(&key("match.headers"), "not the name of a header", |s| {
        s.routes[0].matches.headers.insert("a:".to_owned(), any());
    });
    found(
        &key("match.query"),
        "not the name of a query parameter",
        |s| {
            s.routes[0].matches.query.insert(String::new(), any());
        },
    );

    found(&key("compress"), "twice", |s| {
        s.routes[0].compress = vec![crate::spec::Compression::Gzip; 2];
    });
    found(&key("match"), "at most 100", |s| {
        s.routes[0].matches.methods = vec!["GET".to_owned(); 101];
    });
    found(&key("response_headers"), "at most 100", |s| {
        let name = |number| crate::spec::HeaderName::try_from(format!("x-{number}")).unwrap();
        s.routes[0].response_headers.remove = (0..101).map(name).collect();
    });
}

#[test]
fn a_route_with_conditions_shadows_no_other() {
    let hidden = |closer: bool| {
        let mut spec = spec();
        spec.routes[0].path = "/*".to_owned();
        spec.routes[0].hosts.clear();
        if closer {
            spec.routes[0].matches.methods = vec!["POST".to_owned()];
        }
        warnings(&spec)
            .iter()
            .filter(|finding| finding.problem.contains("comes first"))
            .count()
    };
    assert!(hidden(false) > 0);
    assert_eq!(hidden(true), 0);
}

#[test]
fn passwords_error_pages_and_shared_addresses_are_checked() {
    use crate::spec::{ClusterSpec, UpstreamProtocol, from_toml, to_toml};

    let read = |spec: &ClusterSpec| from_toml(&to_toml(spec).unwrap()).map(drop);
    let mut spec = crate::samples::spec();
    spec.floating_ips.with_spares_mut().truncate(1);

    let with_route = |keys: &str| {
        let routes = vec![toml::from_str(&format!("name = 'a'\n{keys}")).unwrap()];
        read(&ClusterSpec {
            routes,
            ..spec.clone()
        })
    };
    let user = |cost: u8| format!("basic_auth.users.anna = '$2y${cost}${}'", "a".repeat(53));
    for keys in [&user(16), "error_pages = [{}]"] {
        with_route(keys).unwrap();
    }

    for (keys, problem) in [
        (&*user(17), "no bcrypt hash"),
        ("basic_auth.users.anna = 'secret'", "no bcrypt hash"),
        ("error_pages = [{ on = ['3xx'] }]", "no error"),
        ("error_pages = [{ file = 'a.html' }]", "relative"),
        (
            &format!(
                "files = {{ root = '/srv', hide = ['{}'] }}",
                "a".repeat(1_025)
            ),
            "at most 1024",
        ),
    ] {
        let error = format!("{:?}", with_route(keys));
        assert!(
            error.contains(problem) && !error.contains("secret"),
            "{error}"
        );
    }

    spec.upstreams[1].address = spec.upstreams[0].address.clone();
    assert!(read(&spec).is_err());
    spec.upstreams[1].protocol = UpstreamProtocol::H2c;
    read(&spec).unwrap();
    spec.upstreams[1].address = "unix:/run/a.sock".to_owned();
    read(&spec).unwrap();
}

#[test]
fn a_route_that_binds_clients_only_by_address_gets_a_warning() {
    const WEB: &str = "[media]\nenabled = false";
    const ENTRANCE: &str = "[[floating_ip]]\nname = 'second'\njoins = 'public'\n\
        address = '2001:db8::2'\nprovider = 'fixed'\nnode = 'sbg-1'";
    let example = include_str!("../../../../../../../deploy/example/cluster.toml");
    let warns = |keys: &str, layout: &str| {
        let text = format!("{example}\n[[route]]\nname = 'app'\npath = '/app/*'\n{keys}\n{layout}");
        let found = warnings(&crate::spec::stored_from_toml(&text).unwrap());
        found.iter().any(|it| it.key.ends_with("(app).sticky"))
    };

    assert!(!warns("", ""));
    for layout in [WEB, ENTRANCE] {
        assert!(warns("", layout));
        for keys in [
            "sticky = 'cookie'",
            "balance = 'round_robin'",
            "upstreams = ['gra-meet-1']",
            "redirect.to = '/'",
        ] {
            assert!(!warns(keys, layout), "{keys}");
        }
    }
}
