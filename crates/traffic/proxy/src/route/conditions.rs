//! Evaluates the `match` of a route.

use super::match_input::MatchInput;
use super::rewrite;
use super::route_patterns::HostPattern;
use std::net::IpAddr;
use twinsite_model::spec::{Cidr, MatchSpec, RegexPattern};

impl MatchInput<'_> {
    /// Whether the request matches these conditions.
    pub(crate) fn matches(&self, wanted: &MatchSpec) -> bool {
        self.matches_as(self, wanted)
    }

    /// Whether the request matches if `paths` and `path_regex` see the path of `alias`. The exceptions under `not`
    /// see the request's own path, so that a path that they leave open stays open.
    pub(crate) fn matches_as(&self, alias: &MatchInput<'_>, wanted: &MatchSpec) -> bool {
        if wanted.after_rewrite.is_empty() {
            return self.meets(alias, wanted);
        }
        let rewritten = |facts: &MatchInput<'_>| {
            let length = facts.uri.path_and_query().map_or(0, |target| target.as_str().len());
            // A rewrite is several times faster than a regular expression.
            self.memo.may_search(length / 4).then(|| rewrite::apply(&wanted.after_rewrite, facts)).flatten()
        };
        let Some(uri) = rewritten(self) else { return false };
        let own = self.with_uri(&uri);
        if std::ptr::eq(self.uri, alias.uri) {
            return own.meets(&own, wanted);
        }
        rewritten(alias).is_some_and(|uri| own.meets(&alias.with_uri(&uri), wanted))
    }

    /// Tests the cheap conditions first, and files last.
    fn meets(&self, alias: &MatchInput<'_>, wanted: &MatchSpec) -> bool {
        any_or_empty(&wanted.methods, |method| method == self.method.as_str())
            && wanted.scheme.is_none_or(|scheme| scheme == self.origin.scheme)
            && any_or_empty(&wanted.ports, |port| *port == self.origin.port)
            && any_or_empty(&wanted.hosts, |host| HostPattern::new(host).matches(self.host.name()))
            && is_within(self.origin.client, &wanted.client_ips)
            && is_within(self.connection, &wanted.remote_ips)
            && any_or_empty(&wanted.paths, |glob| glob.matches(alias.folded_path()))
            && self.has_headers(wanted)
            && self.has_parameters(wanted)
            && wanted.path_regex.as_ref().is_none_or(|regex| alias.capture(regex))
            && wanted.all.iter().all(|table| self.matches_as(alias, table))
            && !wanted.not.iter().any(|table| self.matches_without_captures(table))
            && wanted
                .file
                .as_ref()
                .is_none_or(|file| rewrite::first_file(&file.root, &file.try_files, self).is_some())
    }

    fn has_headers(&self, wanted: &MatchSpec) -> bool {
        let values = |name: &String| {
            // The `Host` header is absent in HTTP/2, and an absolute target overrides it.
            let host = name.eq_ignore_ascii_case("host").then(|| self.host.with_port().as_bytes());
            let lines = self.headers.get_all(name).into_iter().filter(move |_| host.is_none());
            lines.map(http::HeaderValue::as_bytes).chain(host)
        };
        let fits = |(name, regex): (&String, &RegexPattern)| {
            let texts = || values(name).map(String::from_utf8_lossy).filter(|text| regex.may_match(text));
            self.memo.may_search(texts().map(|text| text.len()).sum())
                && texts().any(|text| regex.compiled().is_match(&text))
        };
        wanted
            .headers
            .iter()
            .all(|(name, pattern)| values(name).any(|value| pattern.matches_in_any_case(value)))
            && wanted.header_regex.iter().all(fits)
    }

    fn has_parameters(&self, wanted: &MatchSpec) -> bool {
        wanted.query.iter().all(|(name, pattern)| {
            let values = self.parameter(name);
            self.memo.may_search(values.len()) && values.iter().any(|value| pattern.matches(value))
        })
    }

    /// Whether the path matches. If it does, its groups become the values of `{re.1}` and so on.
    fn capture(&self, regex: &RegexPattern) -> bool {
        let path = self.normal_path();
        if !regex.may_match(path) || !self.memo.may_search(path.len()) {
            return false;
        }
        let Some(groups) = regex.compiled().captures(path) else { return false };
        let groups =
            groups.iter().map(|group| rewrite::encode_path(group.map_or("", |group| group.as_str())));
        self.memo.captures.replace(groups.collect());
        true
    }

    fn matches_without_captures(&self, wanted: &MatchSpec) -> bool {
        let captures = self.memo.captures.borrow().clone();
        let matches = self.matches(wanted);
        self.memo.captures.replace(captures);
        matches
    }
}

fn any_or_empty<T>(list: &[T], holds: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(holds)
}

fn is_within(address: IpAddr, prefixes: &[Cidr]) -> bool {
    any_or_empty(prefixes, |prefix| prefix.contains(address.to_canonical()))
}
