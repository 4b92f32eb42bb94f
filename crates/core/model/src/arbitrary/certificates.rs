//! Arbitrary withdrawn certificates.

use super::values::{text, wall};
use crate::certificates::{CertificateSerial, Withdrawal};
use proptest::collection::btree_map;
use proptest::prelude::*;
use std::collections::BTreeMap;

pub(super) fn serial() -> impl Strategy<Value = CertificateSerial> {
    (1..u64::MAX).prop_map(|number| format!("{number:x}").parse().unwrap())
}

pub(super) fn withdrawn() -> impl Strategy<Value = BTreeMap<CertificateSerial, Withdrawal>> {
    let withdrawal =
        (wall(), text(), text()).prop_map(|(since, by, reason)| Withdrawal { since, by, reason });
    btree_map(serial(), withdrawal, 0..3)
}
