//! The fuzzing entry points, which the tests also call. A panic indicates a bug.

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

/// Parses `data` as a `redis.users_file`. A user without rules must come from a line that is
/// exactly its name, which is one word, and its password.
pub(crate) fn users_file(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for (name, user) in super::keys::users_in(&text, '\n').unwrap_or_default() {
        let account = user.try_into::<super::User>().unwrap().account();
        if account.rules.is_none() {
            assert!(!name.contains(char::is_whitespace) && !name.starts_with([';', '#']));
            let pair = format!("{name}:{}", account.passwords[0]);
            assert!(text.lines().any(|line| line.trim_end().ends_with(&pair)));
        }
    }
}
