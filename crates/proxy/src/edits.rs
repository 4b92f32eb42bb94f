//! The header edits of a route. They are prepared once per table, except for values that depend on the request.

use crate::match_input::MatchInput;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use twinsite_model::spec::{self, HeaderEdits, Template};

/// A route's header edits for one direction.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, Value)>,
    add: Vec<(HeaderName, Value)>,
}

#[derive(Debug)]
enum Value {
    /// The same for all requests.
    Fixed(HeaderValue),
    /// A template that uses parts of the request.
    Of(Template),
}

impl Edits {
    pub(crate) fn new(spec: &HeaderEdits) -> Self {
        let all = |headers: &std::collections::BTreeMap<spec::HeaderName, Template>| {
            headers.iter().filter_map(|(header, value)| Some((name(header)?, Value::new(value)))).collect()
        };
        Self {
            remove: spec.remove.iter().filter_map(name).collect(),
            set: all(&spec.set),
            add: all(&spec.add),
        }
    }

    /// Evaluates the templates in advance, because the request may be gone when the edits are applied.
    pub(crate) fn values(&self, facts: &MatchInput<'_>) -> Values {
        let both = self.set.iter().chain(&self.add);
        let values = both.filter_map(|(_, value)| match value {
            Value::Fixed(_) => None,
            Value::Of(template) => Some(facts.header_value(template)),
        });
        Values(values.collect())
    }

    /// Applies the edits, using the values evaluated from the request.
    pub(crate) fn apply(&self, values: Values, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        let mut values = values.0.into_iter();
        let mut value = |of: &Value| match of {
            Value::Fixed(value) => Some(value.clone()),
            Value::Of(_) => values.next().flatten(),
        };
        for (name, of) in &self.set {
            // An empty value removes the header, so that a value from the sender does not pass through.
            match value(of) {
                Some(value) => drop(headers.insert(name, value)),
                None => drop(headers.remove(name)),
            }
        }
        for (name, of) in &self.add {
            if let Some(value) = value(of) {
                headers.append(name, value);
            }
        }
    }
}

/// Converts a header name. Every name that the specification allows is valid.
fn name(header: &spec::HeaderName) -> Option<HeaderName> {
    HeaderName::from_bytes(header.as_str().as_bytes()).ok()
}

impl Value {
    fn new(template: &Template) -> Self {
        let fixed = template.is_fixed().then(|| template.render(|_, _| ()));
        match fixed.and_then(|text| HeaderValue::try_from(text).ok()) {
            Some(fixed) => Self::Fixed(fixed),
            None => Self::Of(template.clone()),
        }
    }
}

/// The evaluated templates, in order. `None` for an empty or invalid header value.
#[derive(Debug)]
pub(crate) struct Values(Vec<Option<HeaderValue>>);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::match_input::tests::with_facts;

    #[test]
    fn headers_are_removed_then_set_then_added() {
        let spec: HeaderEdits = serde_json::from_value(serde_json::json!({
            "remove": ["server", "x-gone"],
            "set": { "cache-control": "public", "x-host": "{host}", "x-empty": "{header.X-None}", "x-bad": "{query.bad}" },
            "add": { "x-more": "{method}", "x-gone": "again" },
        }))
        .unwrap();
        let mut headers = HeaderMap::new();
        for name in ["server", "x-gone", "cache-control", "x-host", "x-empty", "x-bad", "x-more", "x-kept"] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static("old"));
        }
        let edits = Edits::new(&spec);
        with_facts("GET /x?bad=a%0d%0ab HTTP/1.1\r\nhost: meet.example.org:81\r\n", |facts| {
            edits.apply(edits.values(facts), &mut headers);
        });
        let all = |name: &str| {
            headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(all("cache-control"), ["public"]);
        assert_eq!(all("x-host"), ["meet.example.org"]);
        assert_eq!(all("x-more"), ["old", "GET"]);
        assert_eq!((all("x-gone"), all("x-kept")), (vec!["again"], vec!["old"]));
        for gone in ["server", "x-empty", "x-bad"] {
            assert!(all(gone).is_empty(), "{gone}");
        }
    }
}
