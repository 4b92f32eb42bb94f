//! Updates the text of a `cluster.toml` to match a specification, preserving the author's comments
//! and order.

use std::collections::BTreeSet;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike};
use twinsite_model::spec::{self, ClusterSpec};

/// Returns the text with the values of `wanted`. `None` if that can't be done; then the whole text
/// must be rewritten.
pub(crate) fn update_text(text: &str, wanted: &ClusterSpec) -> Option<String> {
    let known = spec::stored_from_toml(text).ok()?;
    if known == *wanted {
        return Some(text.to_owned());
    }

    // Normalise both, so that an omitted default does not count as a difference.
    let [before, after] = [&known, wanted].map(|spec| {
        let mut document = spec::to_toml(spec).ok()?.parse().ok()?;
        super::concise::shorten(&mut document);
        Some(document)
    });
    let mut document: DocumentMut = text.parse().ok()?;
    update_table(
        document.as_table_mut(),
        before?.as_table(),
        after?.as_table(),
    );
    let text = document.to_string();
    (spec::stored_from_toml(&text).ok().as_ref() == Some(wanted)).then_some(text)
}

/// Applies the difference between `before` and `after` to a table of the document.
fn update_table(table: &mut dyn TableLike, before: &dyn TableLike, after: &dyn TableLike) {
    let keys: BTreeSet<_> = before
        .iter()
        .chain(after.iter())
        .map(|(key, _)| key.to_owned())
        .collect();

    for key in keys {
        match (before.get(&key), after.get(&key)) {
            (Some(before), Some(after)) if whole_text(before) == whole_text(after) => {}
            (Some(before), Some(after)) if table.contains_key(&key) => {
                if let Some(item) = table.get_mut(&key) {
                    update_item(item, before, after);
                }
            }
            (_, Some(after)) => {
                table.insert(&key, without_position(after.clone()));
            }
            (_, None) => {
                table.remove(&key);
            }
        }
    }
}

/// Formats an item with the tables inside it, which its own `to_string` omits.
fn whole_text(item: &Item) -> String {
    let mut document = DocumentMut::new();
    document.insert("item", without_position(item.clone()));
    document.to_string()
}

fn update_item(item: &mut Item, before: &Item, after: &Item) {
    if let (Some(array), Some(before), Some(after)) = (
        item.as_array_of_tables_mut(),
        before.as_array_of_tables(),
        after.as_array_of_tables(),
    ) && [&*array, before, after]
        .iter()
        .all(|tables| tables.iter().all(|table| name(table).is_some()))
    {
        return update_named(array, before, after);
    }

    if let (Some(before), Some(after)) = (before.as_table_like(), after.as_table_like())
        && let Some(table) = item.as_table_like_mut()
    {
        return update_table(table, before, after);
    }

    let mut new = without_position(after.clone());
    if let (Some(value), Some(new)) = (item.as_value(), new.as_value_mut()) {
        // Keep the trailing comment.
        new.decor_mut().clone_from(value.decor());
    }
    *item = new;
}

/// Updates an array of tables, matching the tables by name.
fn update_named(array: &mut ArrayOfTables, before: &ArrayOfTables, after: &ArrayOfTables) {
    let named = |tables: &ArrayOfTables, wanted: &str| -> Option<Table> {
        tables
            .iter()
            .find(|table| name(table) == Some(wanted))
            .cloned()
    };
    array.retain(|table| name(table).is_some_and(|name| named(after, name).is_some()));
    for table in array.iter_mut() {
        let name = name(table).unwrap_or_default().to_owned();
        if let (Some(before), Some(after)) = (named(before, &name), named(after, &name)) {
            update_table(table, &before, &after);
        }
    }

    for new in after.iter().cloned() {
        if name(&new).is_some_and(|name| named(array, name).is_none()) {
            array.push(table_without_position(new));
        }
    }

    // A replaced node comes last. The order of the tables has a meaning, so the text follows it.
    if !array.iter().map(name).eq(after.iter().map(name)) {
        let first = array.iter().filter_map(Table::position).min();
        let ordered = after
            .iter()
            .filter_map(|table| named(array, name(table)?))
            .map(table_without_position);
        *array = ordered.collect::<Vec<_>>().into_iter().collect();
        array
            .iter_mut()
            .take(1)
            .for_each(|table| table.set_position(first));
    }
}

fn name(table: &Table) -> Option<&str> {
    // A Redis server has no name, but its node has one.
    table.get("name").or_else(|| table.get("node"))?.as_str()
}

/// Clears the positions, which refer to another document. A table without a position follows its
/// predecessor.
fn without_position(mut item: Item) -> Item {
    match &mut item {
        Item::Table(table) => *table = table_without_position(std::mem::take(table)),
        Item::ArrayOfTables(array) => {
            for table in array.iter_mut() {
                *table = table_without_position(std::mem::take(table));
            }
        }
        Item::None | Item::Value(_) => {}
    }
    item
}

fn table_without_position(mut table: Table) -> Table {
    table.set_position(None);
    for (_, item) in table.iter_mut() {
        *item = without_position(std::mem::take(item));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = include_str!("../../../../../deploy/example/cluster.toml");

    fn updated(change: impl FnOnce(&mut ClusterSpec)) -> String {
        let mut wanted = spec::from_toml(TEXT).unwrap();
        change(&mut wanted);
        let text = update_text(TEXT, &wanted).unwrap();
        assert_eq!(spec::from_toml(&text).unwrap(), wanted);
        text
    }

    /// Returns the lines of `one` that `other` lacks.
    fn differing<'a>(one: &'a str, other: &str) -> Vec<&'a str> {
        one.lines()
            .filter(|line| !line.is_empty() && !other.lines().any(|known| known == *line))
            .collect()
    }

    #[test]
    fn an_unchanged_specification_leaves_the_text_alone() {
        assert_eq!(updated(|_| ()), TEXT);
    }

    #[test]
    fn only_changed_lines_are_rewritten() {
        let text = updated(|spec| spec.upstreams[1].address = "10.9.9.9:3443".to_owned());
        assert_eq!(differing(&text, TEXT), ["address = \"10.9.9.9:3443\""]);
        assert_eq!(text.matches('#').count(), TEXT.matches('#').count());
    }

    #[test]
    fn adding_or_removing_a_table_keeps_the_other_lines() {
        let text = updated(|spec| {
            let mut new = spec.upstreams[0].clone();
            new.name = "brand-new".parse().unwrap();
            new.address = "10.9.9.9:3443".to_owned();
            spec.upstreams.push(new);
        });
        assert_eq!(differing(TEXT, &text), Vec::<&str>::new());
        let text = updated(|spec| {
            spec.upstreams.pop();
        });
        assert_eq!(differing(&text, TEXT), Vec::<&str>::new());
    }

    #[test]
    fn an_invalid_specification_is_not_updated() {
        let wanted = spec::from_toml(TEXT).unwrap();
        assert_eq!(update_text("# empty", &wanted), None);
    }

    #[test]
    fn replacing_a_node_keeps_the_comments() {
        let text = updated(|spec| {
            let replaced = spec.nodes.remove(0);
            spec.nodes.push(spec::NodeSpec {
                id: twinsite_model::NodeId(6),
                ..replaced
            });
        });
        assert_eq!(differing(&text, TEXT), ["id = 6"]);
        assert_eq!(text.matches('#').count(), TEXT.matches('#').count());
    }

    #[test]
    fn a_change_within_a_nested_table_keeps_the_comments() {
        let text = format!("{TEXT}\n[[redis.server]]\nnode = 'gra-1'\naddress = '10.1.0.1:6380'\n");
        let mut wanted = spec::from_toml(&text).unwrap();
        wanted.redis.servers[0].address.set_port(6_381);
        assert!(update_text(&text, &wanted).unwrap().starts_with(TEXT));
    }
}
