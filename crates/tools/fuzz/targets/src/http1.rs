//! HTTP/1 responses of upstreams.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| twinsite_proxy::fuzz::check_response(bytes));
