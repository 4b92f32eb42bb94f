//! Commands and replies of Redis.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let step = 1 + bytes.len() % 7;
    twinsite_redis_endpoint::fuzz::check_commands(bytes, step);
    twinsite_redis_endpoint::fuzz::check_replies(bytes, step);
});
