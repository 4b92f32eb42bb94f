//! Rewrites, static files and related route keys.

use crate::samples;
use crate::spec::validate::{check, warnings};
use crate::spec::{ClusterSpec, RouteSpec};

fn spec(keys: &str) -> ClusterSpec {
    let route: RouteSpec = toml::from_str(&format!("name = 'a'\n{keys}")).unwrap();
    ClusterSpec {
        routes: vec![route],
        ..samples::sound_spec()
    }
}

#[test]
fn each_key_is_valid_alone() {
    for keys in [
        "normalize_path = true",
        "strip_prefix = '/a'",
        "rewrite = [{ to = '/a' }]",
        "files.root = '/srv'",
        "upgrades = ['*']",
        "hash_key = '{uri}'",
        "body_bytes_max = 0",
        "eject_status = ['5xx']",
        "eject_latency = '1s'",
        "match.ports = [1]",
        "redirect.to = '{original_uri}'",
        "request_headers.set.host = '{upstream}'",
        "match.not = [{ methods = ['GET'] }]",
        "request_headers.default.a = 'b'",
        "response_headers.replace = [{ name = 'a', regex = 'b', replace = '' }]",
    ] {
        assert_eq!(check(&spec(keys)), [], "{keys}");
    }

    assert_eq!(
        check(&samples::spec_with_rewrites()),
        check(&samples::spec())
    );
}

#[test]
fn each_mistake_names_its_key() {
    for (keys, key) in [
        ("upgrades = ['H2C']", "upgrades"),
        ("upgrades = ['a b']", "upgrades"),
        ("upgrades = ['a/']", "upgrades"),
        ("strip_prefix = '/a/*'", "strip_prefix"),
        ("strip_prefix = 'a'", "strip_prefix"),
        ("normalize_path = true\npath = '/a//b'", "path"),
        ("rewrite = [{}]", "rewrite[1]"),
        ("rewrite = [{ find = 'a' }]", "rewrite[1]"),
        (
            "rewrite = [{ to = '/a', strip_suffix = 'b' }]",
            "rewrite[1]",
        ),
        ("rewrite = [{ to = '/a', replace = 'b' }]", "rewrite[1]"),
        (
            "rewrite = [{ try_files = ['/a'], root = 'srv' }]",
            "rewrite[1].root",
        ),
        ("files.root = 'srv'", "files.root"),
        ("files = { root = '/srv', index = ['../a'] }", "files.index"),
        ("files = { root = '/srv', hide = ['a/b'] }", "files.hide"),
        (
            "files = { root = '/srv', try_files = ['$uri'] }",
            "files.try_files",
        ),
        ("files.root = '/srv'\nrespond.status = 200", "files"),
        ("files.root = '/srv'\nsticky = 'cookie'", "files"),
        ("hash_key = '{uri}'\nbalance = 'first'", "hash_key"),
        ("respond.body = '{upstream}'", "name"),
        (
            "respond.body = '{re.2}'\nmatch.path_regex = '(a)'",
            "match.path_regex",
        ),
        ("match.ports = [0]", "match.ports"),
        ("match.not = [{}]", "match.not[1]"),
        (
            "match.all = [{ not = [{ methods = ['get'] }] }]",
            "match.all[1].not[1].methods",
        ),
    ] {
        let found: Vec<_> = check(&spec(keys))
            .into_iter()
            .map(|finding| finding.key)
            .collect();
        assert_eq!(found, [format!("route[1] (a).{key}")], "{keys}");
    }
}

#[test]
fn keys_without_effect_get_a_warning() {
    for (keys, key) in [
        ("match.ports = [8448]", "match.ports"),
        ("eject_status = ['5xx']", "eject_status"),
    ] {
        assert!(
            warnings(&spec(keys))
                .iter()
                .any(|finding| finding.key.ends_with(key)),
            "{keys}"
        );
    }
}
