//! Caddyfiles.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| twinsite_caddyfile::fuzz::check_document(bytes));
