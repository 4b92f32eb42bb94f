//! Any text yields a specification that survives a round trip, or an error with its location.
#![allow(clippy::unwrap_used, reason = "a failed check ends the test")]

use super::{from_json, from_toml, to_json, to_toml};

/// Checks the reader of `cluster.toml` on one input.
pub fn check_specification(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match from_toml(&text) {
        Ok(spec) => {
            if let Ok(written) = to_toml(&spec) {
                assert_eq!(&from_toml(&written).unwrap(), &spec);
            }
            assert_eq!(from_json(&to_json(&spec)).unwrap(), spec);
        }
        Err(error) => assert!(
            error
                .in_file("cluster.toml", &text)
                .to_string()
                .starts_with("cluster.toml")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Cidr, DayTime, Template};
    use crate::{RoomKey, Token, UpstreamName};
    use proptest::prelude::*;
    use std::fmt::{Debug, Display};
    use std::str::FromStr;
    use twinsite_fuzz::{config, corpus, mutated};

    fn inputs() -> impl Strategy<Value = Vec<u8>> {
        mutated(corpus(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/example"),
            "toml",
        ))
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_specification(bytes in inputs()) {
            check_specification(&bytes);
        }

        /// Mutates a valid specification in the JSON form that the log stores.
        #[test]
        fn fuzz_specification_in_the_log(bytes in mutated(vec![to_json(&crate::samples::sound_spec())])) {
            if let Ok(spec) = from_json(&bytes) {
                prop_assert_eq!(from_json(&to_json(&spec)).unwrap(), spec);
            }
        }

        /// Short values from files, API requests, Redis and other programs either survive a round
        /// trip or are rejected.
        #[test]
        fn fuzz_short_texts(bytes in mutated(
            ["{scheme}://{host}{uri}#{{x}} {header.X-Id} {re.1}", "10.1.0.0/16", "2001:db8::/32", "1.7", "02:30",
                "00112233445566778899aabbccddeeff", "gra-meet-1", "1h 30m"].map(Vec::from).into()
        )) {
            fn same<T: FromStr + Display + PartialEq + Debug>(text: &str) -> Result<(), TestCaseError> {
                if let Ok(read) = text.parse::<T>() {
                    prop_assert_eq!(read.to_string().parse().ok(), Some(read));
                }
                Ok(())
            }
            let text = String::from_utf8_lossy(&bytes);
            same::<Template>(&text)?;
            same::<Cidr>(&text)?;
            same::<DayTime>(&text)?;
            same::<Token>(&text)?;
            same::<RoomKey>(&text)?;
            same::<UpstreamName>(&text)?;
        }
    }
}
