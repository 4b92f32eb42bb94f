//! Shortens generated TOML, so that a reader sees only the settings that differ from the defaults.

use serde::Serialize;
use toml_edit::{DocumentMut, Item, Table};
use twinsite_model::spec::{AcmeSpec, HealthSpec, ProxySpec, RouteSpec};

/// Removes the keys that have their default from the routes, `[health]`, `[proxy]` and `[acme]`.
/// The meaning of the document stays.
pub(crate) fn shorten(document: &mut DocumentMut) {
    let tables = [
        ("health", as_table(&HealthSpec::default())),
        ("proxy", as_table(&ProxySpec::default())),
        ("acme", as_table(&AcmeSpec::default())),
    ];
    for (key, defaults) in tables {
        if let Some(table) = document.get_mut(key).and_then(Item::as_table_mut) {
            remove_defaults(table, &defaults);
        }
    }

    let plain_route = "plain".parse().map(RouteSpec::new);
    let mut defaults = plain_route.as_ref().map(as_table).unwrap_or_default();
    defaults.remove("name");

    let routes = document.get_mut("route");
    let routes = routes.and_then(Item::as_array_of_tables_mut);
    for route in routes.into_iter().flat_map(|routes| routes.iter_mut()) {
        remove_defaults(route, &defaults);
        write_with_dots(route);
    }
}

/// A value that TOML cannot hold gives an empty table, which removes no key.
fn as_table(defaults: &impl Serialize) -> Table {
    let text = toml::to_string(defaults).unwrap_or_default();
    let document: DocumentMut = text.parse().unwrap_or_default();
    document.into_table()
}

fn remove_defaults(table: &mut Table, defaults: &Table) {
    let text = |item: &Item| Some(item.as_value()?.to_string().trim().to_owned());
    table.retain(|key, item| {
        let default = defaults.get(key).and_then(text);
        default.is_none() || default != text(item)
    });
}

/// Writes `match.scheme = ...` in place of a table `[route.match]`, so that a route is one paragraph.
fn write_with_dots(table: &mut Table) {
    for (mut key, item) in table.iter_mut() {
        // Dotted keys cannot express an empty table, or a list of tables.
        let inner = item.as_table_mut().filter(|inner| has_only_values(inner));
        if let Some(inner) = inner {
            key.fmt();
            inner.set_dotted(true);
            write_with_dots(inner);
        }
    }
}

fn has_only_values(table: &Table) -> bool {
    let is_value = |item: &Item| item.is_value() || item.as_table().is_some_and(has_only_values);
    !table.is_empty() && table.iter().all(|(_, item)| is_value(item))
}
