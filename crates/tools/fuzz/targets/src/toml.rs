//! Specifications in TOML.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| twinsite_model::spec::fuzz::check_specification(bytes));
