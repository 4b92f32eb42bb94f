//! Any text parses to a document, or to one error with a source location.

use crate::environment::SourceEnvironment;
use crate::read;

struct FuzzEnvironment;

impl SourceEnvironment for FuzzEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        name.len()
            .is_multiple_of(2)
            .then(|| format!("{name} {{ {name}"))
    }

    fn files(&self, pattern: &str, _: &str) -> Result<Vec<(String, String)>, String> {
        if pattern.contains('*') {
            Err("no".to_owned())
        } else {
            Ok(vec![("other".to_owned(), format!("{pattern} x"))])
        }
    }
}

/// Checks the reader on one input.
pub fn check_document(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match read("Caddyfile", &text, &FuzzEnvironment) {
        Ok(document) => assert!(document.sites.iter().all(|site| !site.addresses.is_empty())),
        Err(error) => {
            let lines = text.split('\n').count();
            assert!(error.place.line <= lines.max(1), "{error}");
            assert!(
                !error.to_string().contains('\n') || text.contains('\n'),
                "{error}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use twinsite_fuzz::{config, corpus, mutated};

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_caddyfile(bytes in mutated(corpus(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/example"), "Caddyfile"))) {
            check_document(&bytes);
        }
    }
}
