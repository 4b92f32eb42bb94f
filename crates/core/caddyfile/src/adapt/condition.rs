//! Request conditions that a single route can match on.

use super::directives::files::inherit_root;
use super::values::host;
use super::values::path::Paths;
use std::collections::BTreeMap;
use std::path::Path;
use twinsite_model::spec::{FileCondition, MatchSpec, PathGlob, Pattern, Scheme};

/// A request must satisfy all fields. An empty field matches any request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Condition {
    /// The host must be one of these.
    pub(super) hosts: Vec<String>,
    pub(super) paths: Paths,
    /// The method must be one of these.
    pub(super) methods: Vec<String>,
    pub(super) scheme: Option<Scheme>,
    /// Patterns by lower-case header name.
    pub(super) headers: BTreeMap<String, Pattern>,
    pub(super) query: BTreeMap<String, Pattern>,
    pub(super) port: Option<u16>,
    /// Conditions of which none may hold.
    pub(super) excluded: Vec<Condition>,
    /// Further conditions, which are compared only for equality. An empty `root` stands for that of
    /// the site.
    pub(super) tables: Vec<MatchSpec>,
}

/// The intersection of two conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Intersection {
    /// No request matches both.
    Never,
    /// The condition that matches exactly the requests that match both.
    Is(Box<Condition>),
}

impl Condition {
    pub(super) fn of_file(file: FileCondition) -> Self {
        Self {
            tables: vec![MatchSpec {
                file: Some(file),
                ..MatchSpec::default()
            }],
            ..Self::default()
        }
    }

    /// Gives the site's root to each file condition that has none; `None` if one stays without.
    pub(super) fn inherit_root(&mut self, site_root: Option<&Path>) -> Option<()> {
        for file in self
            .tables
            .iter_mut()
            .filter_map(|table| table.file.as_mut())
        {
            inherit_root(&mut file.root, site_root)?;
        }
        self.excluded
            .iter_mut()
            .try_for_each(|excluded| excluded.inherit_root(site_root))
    }

    /// Returns the intersection of two conditions.
    pub(super) fn and(&self, other: &Self) -> Intersection {
        let Some(hosts) = intersect_lists(&self.hosts, &other.hosts, |a, b| {
            host::and(a, b).map(str::to_owned)
        }) else {
            return Intersection::Never;
        };

        let same = |a: &String, b: &String| (a == b).then(|| a.clone());
        let Some(methods) = intersect_lists(&self.methods, &other.methods, same) else {
            return Intersection::Never;
        };
        let Some(paths) = self.paths.and(&other.paths) else {
            return Intersection::Never;
        };
        if self.scheme.is_some() && other.scheme.is_some() && self.scheme != other.scheme {
            return Intersection::Never;
        }

        let mut tables = union(&self.tables, &other.tables);
        let headers = patterns(&self.headers, &other.headers, |headers| {
            tables.push(MatchSpec {
                headers,
                ..MatchSpec::default()
            });
        });
        let query = patterns(&self.query, &other.query, |query| {
            tables.push(MatchSpec {
                query,
                ..MatchSpec::default()
            });
        });

        let scheme = self.scheme.or(other.scheme);
        let port = self.port.or(other.port);
        let mut both = Self {
            hosts,
            paths,
            methods,
            scheme,
            headers,
            query,
            port,
            excluded: Vec::new(),
            tables,
        };
        if both
            .tables
            .iter()
            .any(|table| both.decides(table) == Some(false))
        {
            return Intersection::Never;
        }

        both.tables = both
            .tables
            .iter()
            .filter(|table| both.decides(table).is_none())
            .cloned()
            .collect();

        let mut excluded = union(&self.excluded, &other.excluded);
        excluded.retain(|excluded| both.and(excluded) != Intersection::Never);
        both.excluded = excluded;
        if both.excluded.iter().any(|excluded| excluded.covers(&both)) {
            return Intersection::Never;
        }
        Intersection::Is(Box::new(both))
    }

    /// Returns whether a table of path patterns holds, if the route's own path decides that.
    fn decides(&self, table: &MatchSpec) -> Option<bool> {
        let globs = globs_of(table)?;
        if let Some(path) = self.paths.exact() {
            return Some(globs.iter().any(|glob| glob.matches(path)));
        }
        let mut plain = globs
            .iter()
            .filter_map(|glob| Paths::new(&glob.to_string()).ok());
        plain.any(|paths| paths.covers(&self.paths)).then_some(true)
    }

    /// Whether a table holds for every request that matches this condition.
    fn implies(&self, table: &MatchSpec) -> bool {
        let is_narrower = |own: &MatchSpec| {
            globs_of(own)
                .zip(globs_of(table))
                .is_some_and(|(own, all)| own.iter().all(|glob| all.contains(glob)))
        };
        self.tables
            .iter()
            .any(|own| own == table || is_narrower(own))
            || self.decides(table) == Some(true)
    }

    /// Whether every request that matches this condition also matches one of `earlier`.
    pub(super) fn is_covered_by(&self, earlier: &[Self]) -> bool {
        let is_covered = |condition: &Self| earlier.iter().any(|earlier| earlier.covers(condition));
        // One condition may take exactly the requests that another excludes.
        let has_complement = |one: &Self| {
            let rest_is_covered = |excluded: &Self| match self.and(excluded) {
                Intersection::Never => true,
                Intersection::Is(rest) => is_covered(&rest),
            };
            !one.excluded.is_empty()
                && Self {
                    excluded: Vec::new(),
                    ..one.clone()
                }
                .covers(self)
                && one.excluded.iter().all(rest_is_covered)
        };
        is_covered(self) || earlier.iter().any(has_complement)
    }

    /// Whether every request that matches `other` also matches this condition.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let hosts = self.hosts.is_empty()
            || !other.hosts.is_empty()
                && other
                    .hosts
                    .iter()
                    .all(|theirs| self.hosts.iter().any(|own| host::covers(own, theirs)));
        let methods = self.methods.is_empty()
            || !other.methods.is_empty()
                && other
                    .methods
                    .iter()
                    .all(|method| self.methods.contains(method));

        let scheme = self.scheme.is_none() || self.scheme == other.scheme;
        let all = |own: &BTreeMap<String, Pattern>, theirs: &BTreeMap<String, Pattern>| {
            own.iter().all(|(name, pattern)| {
                theirs
                    .get(name)
                    .is_some_and(|theirs| covers(pattern, theirs))
            })
        };

        hosts
            && methods
            && scheme
            && (self.port.is_none() || self.port == other.port)
            && self
                .excluded
                .iter()
                .all(|excluded| other.excluded.contains(excluded))
            && self.tables.iter().all(|table| other.implies(table))
            && self.paths.covers(&other.paths)
            && all(&self.headers, &other.headers)
            && all(&self.query, &other.query)
    }

    /// Returns the route's match conditions other than host and path.
    pub(super) fn matches(&self) -> MatchSpec {
        let mut matches = MatchSpec {
            methods: self.methods.clone(),
            scheme: self.scheme,
            headers: self.headers.clone(),
            query: self.query.clone(),
            ports: self.port.into_iter().collect(),
            not: self.excluded.iter().filter_map(Self::table).collect(),
            ..MatchSpec::default()
        };
        for table in &self.tables {
            add_table(&mut matches, table.clone());
        }
        matches
    }

    /// Returns all conditions as one table; `None` if only a route's own `path` can express the
    /// path.
    pub(super) fn table(&self) -> Option<MatchSpec> {
        let mut table = MatchSpec {
            hosts: self.hosts.clone(),
            ..self.matches()
        };

        // A table needs a condition.
        if !self.paths.is_any() || table.is_any() {
            add_table(
                &mut table,
                MatchSpec {
                    paths: vec![self.paths.glob()?],
                    ..MatchSpec::default()
                },
            );
        }

        Some(table)
    }
}

/// Moves each condition of `table` to its key in `matches`, or to `all` if that key is taken.
fn add_table(matches: &mut MatchSpec, mut table: MatchSpec) {
    fn fill<T: Default + PartialEq>(key: &mut T, value: &mut T) {
        if *key == T::default() {
            std::mem::swap(key, value);
        }
    }

    if table.after_rewrite.is_empty() {
        fill(&mut matches.paths, &mut table.paths);
        fill(&mut matches.path_regex, &mut table.path_regex);
        fill(&mut matches.header_regex, &mut table.header_regex);
        fill(&mut matches.client_ips, &mut table.client_ips);
        fill(&mut matches.remote_ips, &mut table.remote_ips);
        fill(&mut matches.file, &mut table.file);
    }

    if !table.is_any() {
        matches.all.push(table);
    }
}

/// Returns the patterns of a table that tests only the client's path.
fn globs_of(table: &MatchSpec) -> Option<&[PathGlob]> {
    (!table.paths.is_empty() && table.after_rewrite.is_empty()).then_some(&table.paths)
}

fn union<T: Clone + PartialEq>(one: &[T], other: &[T]) -> Vec<T> {
    one.iter()
        .chain(other.iter().filter(|item| !one.contains(item)))
        .cloned()
        .collect()
}

/// Intersects two lists, where an empty list matches any value. Returns `None` if they are
/// disjoint.
fn intersect_lists<T: Clone + PartialEq>(
    one: &[T],
    other: &[T],
    and: impl Fn(&T, &T) -> Option<T>,
) -> Option<Vec<T>> {
    match (one, other) {
        ([], any) | (any, []) => Some(any.to_vec()),
        _ => {
            let mut both = Vec::new();
            for found in one
                .iter()
                .flat_map(|a| other.iter().filter_map(|b| and(a, b)))
            {
                if !both.contains(&found) {
                    both.push(found);
                }
            }
            (!both.is_empty()).then_some(both)
        }
    }
}

/// Merges two sets of patterns. A second pattern for the same name goes to `conflict`.
fn patterns(
    one: &BTreeMap<String, Pattern>,
    other: &BTreeMap<String, Pattern>,
    mut conflict: impl FnMut(BTreeMap<String, Pattern>),
) -> BTreeMap<String, Pattern> {
    let mut both = one.clone();
    for (name, theirs) in other {
        match both.get(name) {
            Some(own) if covers(theirs, own) => {}
            Some(own) if !covers(own, theirs) => {
                conflict(BTreeMap::from([(name.clone(), theirs.clone())]));
            }
            _ => {
                both.insert(name.clone(), theirs.clone());
            }
        }
    }
    both
}

fn covers(own: &Pattern, theirs: &Pattern) -> bool {
    let text = own.to_string();
    let other = theirs.to_string();
    own == theirs || text == "*" || !other.contains('*') && own.matches(&other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: &str, pattern: &str) -> Condition {
        let pattern = Pattern::try_from(pattern.to_owned()).unwrap();
        Condition {
            headers: BTreeMap::from([(name.to_owned(), pattern)]),
            ..Condition::default()
        }
    }

    #[test]
    fn conditions_add_up() {
        let get = Condition {
            methods: vec!["GET".to_owned()],
            ..Condition::default()
        };
        let post = Condition {
            methods: vec!["POST".to_owned()],
            ..Condition::default()
        };
        assert_eq!(get.and(&post), Intersection::Never);
        assert_eq!(
            get.and(&Condition::default()),
            Intersection::Is(Box::new(get.clone()))
        );
        assert!(Condition::default().covers(&get) && !get.covers(&Condition::default()));

        let both = header("a", "*").and(&header("a", "x"));
        assert_eq!(both, Intersection::Is(Box::new(header("a", "x"))));
        let Intersection::Is(two) = header("a", "x*").and(&header("a", "*y")) else {
            panic!()
        };

        assert_eq!(two.matches().all, [header("a", "*y").matches()]);
        assert!(
            header("a", "x*").covers(&header("a", "xy"))
                && !header("a", "x").covers(&header("b", "x"))
        );
    }
}
