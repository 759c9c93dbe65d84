//! The settings of continuous backup, and the locations of backups.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::url;

/// The values of `backup.url`, for error messages.
pub(crate) const ALLOWED_URLS: &str = "`s3://BUCKET/PREFIX` or the absolute path of a directory";

/// `[backup]`: continuous backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// The destination: `s3://BUCKET/PREFIX`, or a directory that all nodes share. Default none.
    pub url: Option<String>,
    /// How far back a restore can go. Default 604800, one week.
    pub retention_s: u64,
}

impl Default for Backup {
    fn default() -> Backup {
        Backup {
            url: None,
            retention_s: 604_800,
        }
    }
}

/// The location of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A directory.
    Directory(PathBuf),
    /// The objects below a prefix in an S3 bucket.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The prefix, without leading or trailing slashes. It may be empty.
        prefix: String,
    },
}

impl Location {
    /// Parses a path, a `file://` URL or an `s3://` URL. The error follows the name of an argument
    /// or key, and does not quote the URL, which may contain a password.
    pub fn parse(given: impl AsRef<Path>) -> Result<Location, String> {
        let given = given.as_ref();
        if given.as_os_str().is_empty() {
            return Err("must be a directory or `s3://BUCKET/PREFIX`, not empty".to_owned());
        }
        let Some(scheme) = url::scheme(given) else {
            return Ok(Location::Directory(given.to_owned()));
        };
        let text = given.to_str().ok_or("must be valid UTF-8")?;
        let rest = text.trim().split_once(':').map_or("", |(_, rest)| rest);
        match (&*scheme.to_ascii_lowercase(), rest.strip_prefix("//")) {
            ("s3", _) => parse_s3(rest.strip_prefix("//").unwrap_or(&rest[1..])),
            ("file", Some(path)) if path.starts_with('/') && !path.contains('%') => {
                Ok(Location::Directory(path.into()))
            }
            ("file", _) => Err("must be a plain path: remove `file://`".to_owned()),
            _ => Err(format!(
                "must be a directory or `s3://BUCKET/PREFIX`, not a URL of another kind \
                 ({scheme}://...). For an S3-compatible service, put its address in \
                 AWS_ENDPOINT_URL"
            )),
        }
    }
}

fn parse_s3(rest: &str) -> Result<Location, String> {
    let invalid = |problem: &str| Err(format!("must be `s3://BUCKET/PREFIX`{problem}"));
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.contains([':', '@']) || rest.contains(['?', '#']) {
        return invalid(
            " without credentials, a port or options: set AWS_ACCESS_KEY_ID, \
             AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL instead",
        );
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed) {
        return invalid(", with a bucket name of letters, digits and `-._`");
    }
    let parts = Vec::from_iter(prefix.split('/').filter(|part| !part.is_empty()));
    if parts.iter().any(|part| [".", ".."].contains(part)) || prefix.contains(char::is_control) {
        return invalid(" without `.`, `..` or control characters in the prefix");
    }
    Ok(Location::S3 {
        bucket: bucket.to_owned(),
        prefix: parts.join("/"),
    })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// Validates `backup.url`. A relative path is more likely a URL without its scheme than a directory
/// that all nodes share.
pub(crate) fn check_url(text: &str) -> Result<(), String> {
    match Location::parse(text)? {
        Location::Directory(path) if path.is_relative() => Err(format!("must be {ALLOWED_URLS}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn locations_are_normalised() {
        for (text, expected) in [
            ("s3://acme/rkv/prod", "s3://acme/rkv/prod"),
            (" S3://acme//rkv/ ", "s3://acme/rkv"),
            ("s3:/acme/", "s3://acme"),
            ("file:///mnt/backup", "/mnt/backup"),
            ("./s3://acme", "./s3://acme"),
        ] {
            assert_eq!(Location::parse(text).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn errors_name_the_cause_but_no_password() {
        for (text, cause) in [
            ("gs://ann:hunter2@acme/rkv", "gs://..."),
            ("s3://ann:hunter2@acme/rkv", "AWS_ACCESS_KEY_ID"),
            ("s3://acme/rkv?secret=hunter2", "options"),
            ("s3:///rkv", "bucket name"),
            ("s3://acme/../other", "`..`"),
            ("file://host/backup", "plain path"),
            ("acme/rkv", "absolute"),
        ] {
            let error = check_url(text).unwrap_err();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    proptest! {
        #![proptest_config(crate::property::seeded(500))]

        #[test]
        fn printed_location_parses_to_itself(text in "(s3:|file:|é)?/{0,3}[a-c/.:@é]{0,8}") {
            if let Ok(location) = Location::parse(text) {
                prop_assert_eq!(Location::parse(location.to_string()), Ok(location));
            }
        }
    }
}
