//! Sizes a test for the tier that runs it.

/// Returns `default` under `cargo test`, and `system` under `scripts/system`, which sets
/// `RKV_TEST_TIER=system`.
pub fn by_tier<T>(default: T, system: T) -> T {
    match std::env::var("RKV_TEST_TIER").as_deref() {
        Err(_) | Ok("default") => default,
        Ok("system") => system,
        Ok(other) => panic!("RKV_TEST_TIER must be `default` or `system`, not `{other}`"),
    }
}
