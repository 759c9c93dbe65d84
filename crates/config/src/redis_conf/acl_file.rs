//! Reads the ACL file of Redis. Unlike a `redis.conf` it has no quoting, and only spaces separate
//! its words.

use std::path::Path;

use super::includes::{MAX_DIRECTIVES, read_text};
use super::syntax::Directive;

/// Returns a `user` directive for each user in the file at `path`, which `aclfile` names.
pub(super) fn read(aclfile: &Directive, path: &Path) -> Result<Vec<Directive>, String> {
    let error = |cause: String| aclfile.error(&format!("cannot read {}: {cause}", path.display()));
    let text = read_text(path).map_err(|cause| error(cause.to_string()))?;
    let lines = (1..).zip(text.lines().map(|it| it.trim_matches([' ', '\t', '\r'])));
    let mut users = Vec::new();
    for (line, text) in lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
        let Some(words) = text.strip_prefix("user ") else {
            return Err(error(format!(
                "line {line} does not start with `user NAME`"
            )));
        };
        if users.len() == MAX_DIRECTIVES {
            return Err(error(format!("more than {MAX_DIRECTIVES} users")));
        }
        let words = words.split(' ').filter(|it| !it.is_empty());
        users.push(Directive {
            name: "user".to_owned(),
            args: words.map(Vec::from).collect(),
            file: path.to_owned(),
            line,
        });
    }
    Ok(users)
}
