//! Recognises a URL that was given in place of a path.
//!
//! The file system would accept `s3://bucket/prod` as a relative path, and create a directory `s3:`.

use std::path::Path;

/// Returns the scheme if `path` starts with `SCHEME:/`. One slash is enough, because programs that
/// normalise paths drop the second.
pub fn scheme(path: &Path) -> Option<&str> {
    let bytes = path.as_os_str().as_encoded_bytes().trim_ascii_start();
    let end = bytes.windows(2).position(|pair| pair == b":/")?;
    let scheme = str::from_utf8(&bytes[..end]).ok()?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    let is_scheme =
        scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.chars().all(is_allowed);
    is_scheme.then_some(scheme)
}

/// Fails if `path` is a URL. The error follows the name of a flag or key, and quotes only the
/// scheme, because a URL may contain a password.
pub fn reject(path: &Path) -> Result<(), String> {
    let Some(scheme) = scheme(path) else {
        return Ok(());
    };
    let remedy = match &*scheme.to_ascii_lowercase() {
        "file" => "remove `file://`",
        "redis" | "rediss" => "to copy the keys of a server, use `rkv import --redis URL`",
        _ => "use a local path, and transfer the files with another tool",
    };
    Err(format!(
        "must be a local path, not a URL ({scheme}://...): {remedy}. For a local directory named \
         `{scheme}:`, start the path with `./`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_scheme_makes_a_url() {
        for (path, expected) in [
            ("s3://bucket/prod", Some("s3")),
            ("S3:/bucket", Some("S3")),
            (" git+ssh://host", Some("git+ssh")),
            ("file:///backup", Some("file")),
            ("./s3://bucket", None),
            ("/mnt/s3://bucket", None),
            ("backup-2026-01-01T10:00:00/full", None),
            ("10:/x", None),
            ("-", None),
        ] {
            assert_eq!(scheme(Path::new(path)), expected, "{path}");
        }
    }
}
