//! The header edits of a route. They are prepared once, when the routing table is built. Only
//! templates with variables, such as `{host}`, are evaluated for each request.

use super::match_input::MatchInput;
use super::rewrite::replace_matches;
use http::header::{Entry, HeaderMap, HeaderName, HeaderValue};
use std::collections::BTreeMap;
use twinsite_model::spec::{self, HeaderEdits, RegexPattern, Template, Variable};

/// A route's header edits, either for requests or for responses.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, Value)>,
    add: Vec<(HeaderName, Value)>,
    default: Vec<(HeaderName, Value)>,
    replace: Vec<(HeaderName, RegexPattern, Template)>,
    /// Whether a value has the upstream's address.
    pub(crate) names_upstream: bool,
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
        let all = |headers: &BTreeMap<spec::HeaderName, Template>| {
            headers
                .iter()
                .filter_map(|(header, value)| Some((name(header)?, Value::new(value))))
                .collect()
        };
        let replace = spec
            .replace
            .iter()
            .filter_map(|it| Some((name(&it.name)?, it.regex.clone(), it.replace.clone())));

        Self {
            remove: spec.remove.iter().filter_map(name).collect(),
            set: all(&spec.set),
            add: all(&spec.add),
            default: all(&spec.default),
            replace: replace.collect(),
            names_upstream: spec
                .templates()
                .flat_map(Template::variables)
                .any(|it| *it == Variable::Upstream),
        }
    }

    /// Evaluates the templates in advance, because the request may be gone when the edits are
    /// applied.
    pub(crate) fn values(&self, input: &MatchInput<'_>) -> Values {
        let values = self
            .set
            .iter()
            .chain(&self.add)
            .chain(&self.default)
            .filter_map(|(_, value)| match value {
                Value::Fixed(_) => None,
                Value::Of(template) if self.names_upstream => {
                    Some(Text::new(template, |it| input.value(it)))
                }
                Value::Of(template) => Some(Text::Whole(input.text(template))),
            });

        // A `$` from the request must not name a group.
        let replacements = self
            .replace
            .iter()
            .map(|(_, _, with)| Text::new(with, |it| input.value(it).replace('$', "$$")));
        Values(values.chain(replacements).collect())
    }

    /// Applies the edits. `values` must come from `Self::values` of the same edits.
    ///
    /// `remove` comes first. Then `set` overwrites a header, `add` appends a line, `default` fills
    /// in a missing header, and `replace` edits the text of the resulting lines.
    pub(crate) fn apply(&self, values: Values, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }

        // The texts are in the order of `Self::values`, so the loops below must keep that order.
        let mut texts = values.0.into_iter().map(Text::into_string);
        // A request can contain any bytes, so a value may be invalid.
        let mut value = |of: &Value| match of {
            Value::Fixed(value) => Some(value.clone()),
            Value::Of(_) => texts
                .next()
                .filter(|text| !text.is_empty())
                .and_then(|text| text.try_into().ok()),
        };

        for (name, of) in &self.set {
            // A template with an empty or invalid result removes the header. Otherwise the sender's
            // own value would pass for one that the proxy has set.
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

        for (name, of) in &self.default {
            if let Some(value) = value(of) {
                headers.entry(name).or_insert(value);
            }
        }

        for ((name, regex, _), with) in self.replace.iter().zip(texts) {
            replace_within(headers, name, regex, &with);
        }
    }
}

/// Replaces text in each value of a header. A value that would become invalid is dropped.
fn replace_within(headers: &mut HeaderMap, name: &HeaderName, regex: &RegexPattern, with: &str) {
    let Entry::Occupied(entry) = headers.entry(name) else {
        return;
    };

    let values: Vec<_> = entry.remove_entry_mult().1.collect();
    for value in values {
        let text = String::from_utf8_lossy(value.as_bytes());
        let replaced = replace_matches(&text, regex, with, usize::MAX);
        let is_unchanged = replaced.as_deref() == Some(&text);
        if is_unchanged {
            headers.append(name, value);
        } else if let Some(replaced) = replaced
            && let Ok(value) = HeaderValue::try_from(replaced)
        {
            headers.append(name, value);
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

/// The evaluated templates, in order.
#[derive(Debug, Clone)]
pub(crate) struct Values(Vec<Text>);

impl Values {
    /// Sets the value of `{upstream}`. It is empty until then.
    pub(crate) fn set_upstream(&mut self, address: &str) {
        for text in &mut self.0 {
            if let Text::Around { upstream, .. } = text {
                address.clone_into(upstream);
            }
        }
    }
}

/// An evaluated template.
#[derive(Debug, Clone)]
enum Text {
    Whole(String),
    /// The pieces between which the upstream's address stands.
    Around {
        pieces: Vec<String>,
        upstream: String,
    },
}

impl Text {
    fn new(template: &Template, value: impl Fn(&Variable) -> String) -> Self {
        let mut pieces = Vec::new();
        let last = template.render(|variable, text| match variable {
            Variable::Upstream => pieces.push(std::mem::take(text)),
            _ => *text += &value(variable),
        });
        pieces.push(last);
        Self::Around {
            pieces,
            upstream: String::new(),
        }
    }

    fn into_string(self) -> String {
        match self {
            Self::Whole(text) => text,
            Self::Around { pieces, upstream } => pieces.join(&upstream),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::match_input::tests::with_input;

    #[test]
    fn defaults_and_replacements_come_last() {
        let spec: HeaderEdits = toml::from_str(
            "default = { x-new = 'new', x-old = 'new' }\n\
             replace = [{ name = 'x-old', regex = '^o(.)', replace = '$1{query.a}' }, { name = \
             'x-bad', regex = 'o', replace = '{query.b}' }]",
        )
        .unwrap();
        let mut headers = crate::exchange::headers::tests::headers(&[
            ("x-old", "old"),
            ("x-old", "kept"),
            ("x-bad", "old"),
        ]);

        let edits = Edits::new(&spec);
        with_input("GET /?a=-$0&b=%0d%0a HTTP/1.1\r\nhost: x\r\n", |input| {
            edits.apply(edits.values(input), &mut headers);
        });
        assert_eq!(
            headers,
            crate::exchange::headers::tests::headers(&[
                ("x-old", "l-$0d"),
                ("x-old", "kept"),
                ("x-new", "new")
            ])
        );
    }

    #[test]
    fn headers_are_removed_then_set_then_added() {
        let spec: HeaderEdits = serde_json::from_value(serde_json::json!({
            "remove": ["server", "x-gone"],
            "set": {
                "cache-control": "public",
                "x-host": "{host}",
                "x-empty": "{header.X-None}",
                "x-bad": "{query.bad}",
            },
            "add": { "x-more": "{method}", "x-gone": "again" },
        }))
        .unwrap();

        let mut headers = HeaderMap::new();
        for name in [
            "server",
            "x-gone",
            "cache-control",
            "x-host",
            "x-empty",
            "x-bad",
            "x-more",
            "x-kept",
        ] {
            headers.append(
                HeaderName::from_static(name),
                HeaderValue::from_static("old"),
            );
        }

        let edits = Edits::new(&spec);
        with_input(
            "GET /x?bad=a%0d%0ab HTTP/1.1\r\nhost: meet.example.org:81\r\n",
            |input| {
                edits.apply(edits.values(input), &mut headers);
            },
        );

        let all = |name: &str| {
            headers
                .get_all(name)
                .iter()
                .map(|value| value.to_str().unwrap())
                .collect::<Vec<_>>()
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
