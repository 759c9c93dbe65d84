//! Recognises the configuration files of Redis and Valkey, and converts them.
//!
//! **Invariant:** the Redis listener admits no login and permits no command that the original
//! denies to that user. A restriction without an equivalent becomes a stricter one, or an error.
//! If the original restricts local processes, the other listeners get random secrets.
//! Every directive is converted, or named in the result. Errors and notes quote no password.
//!
//! - [`syntax`]: splits a file into directives
//! - [`directives`]: the known directives, and why they have no equivalent
//! - `includes`: reads a file and those that it includes; `acl_file` reads its `aclfile`
//! - `rules`: rewrites the ACL rules of one user
//! - `converter`: the state of a conversion, which `listener`, `users`, `server` and `secrets` fill

#[cfg(feature = "from-redis")]
mod acl_file;
#[cfg(feature = "from-redis")]
mod converter;
pub mod directives;
#[cfg(feature = "from-redis")]
mod includes;
#[cfg(feature = "from-redis")]
mod listener;
#[cfg(feature = "from-redis")]
mod rules;
#[cfg(feature = "from-redis")]
mod secrets;
#[cfg(feature = "from-redis")]
mod server;
pub mod syntax;
#[cfg(all(test, feature = "from-redis"))]
mod tests;
#[cfg(feature = "from-redis")]
mod users;

use std::path::Path;

#[cfg(feature = "from-redis")]
pub use converter::{Conversion, Omitted};

/// Returns whether `text` starts with a directive of Redis.
pub(crate) fn is_redis_conf(text: &str) -> bool {
    let first = syntax::parse(text, Path::new("")).next();
    matches!(first, Some(Ok(it)) if directives::reason(&it.name).is_some())
}

/// Converts the file at `path` and those that it includes. The error names the file and the line.
#[cfg(feature = "from-redis")]
pub fn convert_file(path: &Path) -> Result<Conversion, String> {
    convert(includes::read(path)?)
}

/// Converts directives whose includes have been expanded. Reads the file that `aclfile` names.
#[cfg(feature = "from-redis")]
pub fn convert(directives: Vec<syntax::Directive>) -> Result<Conversion, String> {
    let is_empty = directives.is_empty();
    let mut converter = converter::Converter::new(directives);
    if is_empty {
        converter.add_note("the file has no directives, so the defaults of Redis were converted");
    }
    server::convert(&mut converter)?;
    let reach = users::convert(&mut converter)?;
    listener::convert(&mut converter, reach)?;
    secrets::convert(&mut converter)?;
    Ok(converter.finish())
}
