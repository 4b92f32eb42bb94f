//! Lists the former name of a key in a JSON Schema.

use schemars::Schema;

/// Adds the former name of a key to the schema of its table, so that editors still accept it.
pub(crate) struct FormerKey {
    pub(crate) former: &'static str,
    pub(crate) current: &'static str,
}

impl schemars::transform::Transform for FormerKey {
    fn transform(&mut self, schema: &mut Schema) {
        let Some(keys) = schema
            .get_mut("properties")
            .and_then(|keys| keys.as_object_mut())
        else {
            return;
        };
        if let Some(mut key) = keys.get(self.current).cloned() {
            key["description"] = format!("The former name of `{}`.", self.current).into();
            key["deprecated"] = true.into();
            keys.insert(self.former.to_owned(), key);
        }
    }
}
