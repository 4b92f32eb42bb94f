//! Builds one route from its conditions, header edits and handler.

use super::branch::Branch;
use super::diagnostics::Diagnostics;
use super::directive::Handler;
use super::directives::files::missing_root;
use super::directives::{error_pages, headers};
use super::names::Names;
use super::proxy::Rule;
use super::proxy::rooms;
use super::proxy::upstream::Upstream;
use crate::adapt_options::AdaptOptions;
use crate::location::SourceLocation;
use twinsite_model::RouteName;
use twinsite_model::spec::{
    HeaderName, MatchSpec, RedirectSpec, RespondSpec, RouteSpec, Scheme, Template, Variable,
};

/// A route and the source location of its handler.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) spec: RouteSpec,
    pub(super) place: SourceLocation,
    /// Source location of the policy, if the route has several instances.
    pub(super) spread_by: Option<SourceLocation>,
    /// Whether Caddy would send the upstream's `Cache-Control` beside the one that the route sets.
    shares_caching: bool,
}

impl Route {
    /// Sends the upstream's `Cache-Control` too, as Caddy does. It may say `private` or `no-store`.
    pub(super) fn keep_upstreams_caching(&mut self) {
        let edits = &mut self.spec.response_headers;
        let is_caching =
            |name: &HeaderName, _: &mut Template| name.as_str() == headers::CACHE_CONTROL;
        if self.shares_caching {
            edits.add.extend(edits.set.extract_if(.., is_caching));
        }
    }
}

/// Builds the route that redirects HTTP to HTTPS.
pub(super) fn to_https(
    hosts: &[String],
    port: Option<u16>,
    place: &SourceLocation,
    names: &mut Names,
) -> Option<Route> {
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let to: Template = format!("https://{{host}}{port}{{uri}}").parse().ok()?;
    let spec = RouteSpec {
        hosts: hosts.to_vec(),
        matches: MatchSpec {
            scheme: Some(Scheme::Http),
            ..MatchSpec::default()
        },
        redirect: Some(RedirectSpec { to, status: 308 }),
        ..RouteSpec::new(RouteName::new(names.free("to-https", "to-https")).ok()?)
    };

    Some(Route {
        spec,
        place: place.clone(),
        spread_by: None,
        shares_caching: false,
    })
}

/// Builds the route for the hosts that have no site at a port.
pub(super) fn other_hosts(port: u16, place: &SourceLocation, names: &mut Names) -> Option<Route> {
    let spec = RouteSpec {
        matches: MatchSpec {
            ports: vec![port],
            ..MatchSpec::default()
        },
        respond: Some(RespondSpec {
            status: 404,
            body: Template::default(),
        }),
        ..RouteSpec::new(RouteName::new(names.free(&format!("port-{port}"), "port")).ok()?)
    };

    Some(Route {
        spec,
        place: place.clone(),
        spread_by: None,
        shares_caching: false,
    })
}

/// Builds the route that sends an empty 200 response when no directive handles the request.
pub(super) fn empty_response(
    way: &Branch<'_>,
    place: &SourceLocation,
    names: &mut Names,
    notes: &mut Diagnostics,
) -> Option<Route> {
    let mut spec = base(way, "nothing", names)?;
    spec.respond = Some(RespondSpec {
        status: 200,
        body: Template::default(),
    });
    spec.response_headers = headers::combine(
        headers::in_response_order(way.answer.iter().map(AsRef::as_ref)),
        notes,
    )?;
    add_rewrites(&mut spec, way);
    Some(Route {
        spec,
        place: place.clone(),
        spread_by: None,
        shares_caching: false,
    })
}

/// Builds a route with only its name and match conditions.
fn base(way: &Branch<'_>, otherwise: &str, names: &mut Names) -> Option<RouteSpec> {
    let path = way.condition.paths.to_string();
    let like = if way.condition.paths.is_any() {
        way.name
    } else {
        &path
    };
    Some(RouteSpec {
        hosts: way.condition.hosts.clone(),
        path: path.clone(),
        normalize_path: !way.condition.paths.is_any() && way.condition.paths.glob().is_some(),
        matches: way.condition.matches(),
        basic_auth: way.basic_auth.cloned(),
        ..RouteSpec::new(RouteName::new(names.free(like, otherwise)).ok()?)
    })
}

/// Gives the branch's rewrites to a route, in their shortest form. A direct response that cannot
/// show them gets none.
fn add_rewrites(spec: &mut RouteSpec, way: &Branch<'_>) {
    let shows_rewrite = |it: &Variable| {
        matches!(
            it,
            Variable::Uri | Variable::Path | Variable::Query | Variable::Parameter(_)
        )
    };
    let is_direct = spec.redirect.is_some() || spec.respond.is_some();
    if is_direct
        && !spec
            .templates()
            .flat_map(Template::variables)
            .any(shows_rewrite)
    {
        return;
    }

    let mut rewrites = way.rewrites.as_slice();
    if let [first, rest @ ..] = rewrites
        && first.strip_prefix.is_some()
    {
        spec.strip_prefix.clone_from(&first.strip_prefix);
        rewrites = rest;
    }

    if let ([rest @ .., last], Some(files)) = (rewrites, &mut spec.files)
        && last.root.as_ref() == Some(&files.root)
    {
        files.try_files.clone_from(&last.try_files);
        rewrites = rest;
    }
    spec.rewrite = rewrites.to_vec();
}

/// Checks that `{re.1}` can mean only one expression, because a route's variables have no names.
fn check_captures(spec: &RouteSpec, place: &SourceLocation, notes: &mut Diagnostics) -> Option<()> {
    let tables = spec.matches.required_tables();
    let paths = tables
        .iter()
        .filter(|table| table.path_regex.is_some())
        .count();
    let mut of_headers = tables.iter().flat_map(|table| table.header_regex.values());
    let is_clear = paths == 1 && of_headers.all(|regex| regex.compiled().captures_len() == 1);
    if is_clear
        || !spec
            .templates()
            .flat_map(Template::variables)
            .any(|it| matches!(it, Variable::Capture(_)))
    {
        return Some(());
    }

    let what = "a `{re...}` placeholder needs exactly one `path_regexp` on the way to this \
         directive, and no group in a `header_regexp`";
    notes.error(
        place,
        what,
        "put the directives with that placeholder into a `handle` block of their own",
    )
}

/// The context for building the route of a handler directive.
pub(super) struct RouteBuilder<'a> {
    pub(super) upstreams: &'a [Upstream],
    pub(super) adapt_options: &'a AdaptOptions,
    pub(super) place: &'a SourceLocation,
}

impl RouteBuilder<'_> {
    /// Builds the route at the end of a branch.
    pub(super) fn route(
        &self,
        answer: &Handler,
        way: &Branch<'_>,
        names: &mut Names,
        notes: &mut Diagnostics,
    ) -> Option<Route> {
        let otherwise = match answer {
            Handler::Redirect(_) => "redirect",
            Handler::Respond(_) | Handler::Error(_) => "answer",
            Handler::Files(_) => "files",
            Handler::Proxy(_) => "rest",
        };
        let mut spec = base(way, otherwise, names)?;
        let down = match answer {
            Handler::Proxy(rule) => Some(&rule.down),
            _ => None,
        };

        let changes = headers::in_response_order(way.answer.iter().map(AsRef::as_ref));
        let mut deferred = changes.iter().filter(|one| one.is_deferred);
        let shares_caching = down.is_some_and(|down| !down.changes(headers::CACHE_CONTROL))
            && !deferred.any(|one| one.changes(headers::CACHE_CONTROL));
        spec.response_headers = match down {
            Some(down) => headers::combine_with_upstream(down, changes, notes)?,
            None => headers::combine(changes, notes)?,
        };

        let mut spread_by = None;
        match answer {
            Handler::Redirect(redirect) => spec.redirect = Some(redirect.clone()),
            Handler::Respond(respond) | Handler::Error(respond) => {
                spec.respond = Some(respond.clone());
                spec.compress = way.compress.to_vec();
            }
            Handler::Files(server) => {
                spec.files = Some(
                    server
                        .spec(way.root)
                        .or_else(|| missing_root(self.place, notes))?,
                );
                spec.compress = way.compress.to_vec();
            }
            Handler::Proxy(rule) => {
                self.to_upstreams(rule, way, &mut spec, notes)?;
                spread_by = rule
                    .has_several_instances
                    .then(|| rule.policy_place.clone());
            }
        }

        add_rewrites(&mut spec, way);
        if spec.basic_auth.is_some()
            || !matches!(answer, Handler::Redirect(_) | Handler::Respond(_))
        {
            spec.error_pages = error_pages::of_route(&way.error_pages, way.root, notes)?;
        }
        check_captures(&spec, self.place, notes)?;
        Some(Route {
            spec,
            place: self.place.clone(),
            spread_by,
            shares_caching,
        })
    }

    fn to_upstreams(
        &self,
        rule: &Rule,
        way: &Branch<'_>,
        spec: &mut RouteSpec,
        notes: &mut Diagnostics,
    ) -> Option<()> {
        let named = rule
            .upstreams
            .iter()
            .filter_map(|index| self.upstreams.get(*index));
        spec.upstreams = named.map(|upstream| upstream.name.clone()).collect();
        rule.policy.put_into(spec);
        spec.body_bytes_max = way.body_bytes_max;
        spec.eject_status.clone_from(&rule.eject_status);
        spec.eject_latency = rule.eject_latency;

        // Caddy carries every upgrade.
        spec.upgrades = vec!["*".to_owned()];
        spec.request_headers =
            headers::combine_for_upstream(way.request.iter().map(AsRef::as_ref), &rule.up, notes)?;
        if rule.has_tls && !rule.up.changes("host") {
            let what = "an upstream with TLS gets the client's `Host`; since version 2.11, \
                 Caddy sends the upstream's address";
            notes.warn(
                self.place,
                what,
                "write `header_up Host {upstream_hostport}`, or `header_up Host {hostport}`",
            );
        }

        spec.compress = way.compress.to_vec();
        rule.transport.put_into(spec, self.place, notes);
        let is_socket_io = rooms::is_socket_io(spec);
        if is_socket_io && rule.has_several_instances {
            rooms::keep_together(rule, spec, self.adapt_options, notes);
        }

        if !rule.is_probed {
            let what = if is_socket_io {
                "without `health_uri` Caddy keeps sending WebSockets to dead upstreams; \
                 twinsite always probes all upstreams"
            } else {
                "without `health_uri` Caddy keeps sending requests to dead upstreams; twinsite \
                 always probes all upstreams"
            };
            notes.note(
                self.place,
                what,
                "write `health_uri`, or check that [health] in cluster.toml suits these \
                 upstreams too; its default is `/health`, where 404 counts as healthy",
            );
        }

        Some(())
    }
}
