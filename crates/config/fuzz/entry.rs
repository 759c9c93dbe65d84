//! The fuzzing entry point, which the tests also call. A panic indicates a bug.

use std::path::Path;

use super::redis_conf::{convert, syntax};

/// Converts `data` as a `redis.conf`, without reading other files. The result must be TOML that
/// matches the configuration's schema.
pub(crate) fn redis_conf(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let directives: Result<_, _> = syntax::parse(&text, Path::new("redis.conf"))
        .filter(|it| !it.as_ref().is_ok_and(|it| it.name == "aclfile"))
        .collect();
    if let Ok(conversion) = directives.and_then(convert) {
        toml::from_str::<super::Config>(&conversion.toml).unwrap();
    }
}
