//! The JSON Schema of the format, for editors and other programs.
//!
//! The schema is written by hand and describes every key. A test checks that it matches the types:
//! the parser lists the accepted keywords when it meets an unknown one, and these must equal the
//! schema's. Only [`super::Scenario::parse`] finds errors that depend on other values, such as "no
//! earlier step has hit a node".

/// The schema, draft 2020-12.
pub const fn json_schema() -> &'static str {
    include_str!("schema.json")
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod validation;
