//! Evaluates the `match` of a route.
//!
//! Each request has a *budget* of bytes that conditions may search, so that long input cannot
//! occupy a core. `may_search` charges it for a regular expression, and `may_scan` for a cheaper
//! search for fixed text. Beyond the budget both return false, and the router rejects the request.
//! *Folded* text is in lower case.

use super::match_input::{FREE_BYTES, MatchInput};
use super::rewrite;
use super::route_patterns::HostPattern;
use std::net::IpAddr;
use twinsite_model::spec::{Cidr, MatchSpec, Pattern, RegexPattern, contains_text};

impl MatchInput<'_> {
    /// Whether the request matches these conditions.
    pub(crate) fn matches(&self, wanted: &MatchSpec) -> bool {
        self.matches_as(self, wanted)
    }

    /// Whether the request matches if `paths` and `path_regex` see the path of `alias`. The
    /// exceptions under `not` see the request's own path, so that a path that they leave open stays
    /// open.
    pub(crate) fn matches_as(&self, alias: &MatchInput<'_>, wanted: &MatchSpec) -> bool {
        if wanted.after_rewrite.is_empty() {
            return self.meets(alias, wanted);
        }

        let rewritten = |input: &MatchInput<'_>| {
            let length = input
                .uri
                .path_and_query()
                .map_or(0, |target| target.as_str().len());
            // A rewrite is several times faster than a regular expression.
            if !self.memo.may_search(length / 4) {
                return None;
            }
            rewrite::apply(&wanted.after_rewrite, input)
        };
        let Some(uri) = rewritten(self) else {
            return false;
        };

        let own = self.with_uri(&uri);
        if std::ptr::eq(self.uri, alias.uri) {
            return own.meets(&own, wanted);
        }
        rewritten(alias).is_some_and(|uri| own.meets(&alias.with_uri(&uri), wanted))
    }

    /// Tests the cheap conditions first, and files last.
    fn meets(&self, alias: &MatchInput<'_>, wanted: &MatchSpec) -> bool {
        any_or_empty(&wanted.methods, |method| method == self.method.as_str())
            && wanted
                .scheme
                .is_none_or(|scheme| scheme == self.origin.scheme)
            && any_or_empty(&wanted.ports, |port| *port == self.origin.port)
            && any_or_empty(&wanted.hosts, |host| {
                HostPattern::new(host).matches(self.host.name())
            })
            && is_within(self.origin.client, &wanted.client_ips)
            && is_within(self.connection, &wanted.remote_ips)
            && any_or_empty(&wanted.paths, |glob| alias.path_matches(glob))
            && self.has_headers(wanted)
            && self.has_parameters(wanted)
            && wanted
                .path_regex
                .as_ref()
                .is_none_or(|regex| alias.capture(regex))
            && wanted.all.iter().all(|table| self.matches_as(alias, table))
            && !wanted
                .not
                .iter()
                .any(|table| self.matches_without_captures(table))
            && wanted
                .file
                .as_ref()
                .is_none_or(|file| rewrite::first_file(&file.root, &file.try_files, self).is_some())
    }

    /// Whether each header condition holds for some line. Searches count towards the request's
    /// budget, and fail beyond it.
    ///
    /// An absent header meets no condition. The patterns of `headers` ignore case, whereas
    /// `header_regex` sees each line as it was sent.
    fn has_headers(&self, wanted: &MatchSpec) -> bool {
        // Only a pattern like `*text*` searches the whole line. Others compare its start or end,
        // and need no budget.
        let has_text = |(name, pattern): (&String, &Pattern)| match pattern.searched_text() {
            Some(text) => {
                let text = text.to_ascii_lowercase();
                self.folded_header(name)
                    .iter()
                    .any(|line| self.memo.may_scan(line.len()) && contains_text(line, &text))
            }
            None => self
                .header_lines(name)
                .any(|line| pattern.matches_in_any_case(line)),
        };

        let matches_regex = |(name, regex): (&String, &RegexPattern)| {
            let folded = self.folded_header(name);
            let mut surcharge = 0;
            for (line, folded) in self.header_lines(name).zip(folded.iter()) {
                let may_match = self.memo.may_scan(folded.len()) && regex.may_match(folded);
                if !may_match {
                    continue;
                }

                if self.memo.may_search(line.len() + surcharge)
                    && regex.compiled().is_match(&String::from_utf8_lossy(line))
                {
                    return true;
                }

                // The budget ignores the first `FREE_BYTES` of each search. The surcharge cancels
                // that allowance after the first search, because many short lines would otherwise
                // cost nothing.
                surcharge = FREE_BYTES;
            }
            false
        };

        wanted.headers.iter().all(has_text) && wanted.header_regex.iter().all(matches_regex)
    }

    fn has_parameters(&self, wanted: &MatchSpec) -> bool {
        wanted.query.iter().all(|(name, pattern)| {
            let values = self.parameter(name);
            let may_test = |value: &String| {
                pattern.searched_text().is_none() || self.memo.may_scan(value.len())
            };
            self.memo.may_search(values.len())
                && values
                    .iter()
                    .any(|value| may_test(value) && pattern.matches(value))
        })
    }

    /// Whether the path matches. If it does, its groups become the values of `{re.1}` and so on.
    fn capture(&self, regex: &RegexPattern) -> bool {
        let path = self.normal_path();
        if !self.memo.may_scan(path.len())
            || !regex.may_match(self.folded_path())
            || !self.memo.may_search(path.len())
        {
            return false;
        }
        let Some(groups) = regex.compiled().captures(path) else {
            return false;
        };

        let groups = groups
            .iter()
            .map(|group| rewrite::encode_path(group.map_or("", |group| group.as_str())));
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
