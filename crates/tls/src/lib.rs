//! Certificates: read from files, judged, and renewed without a restart.
//!
//! **Invariant:** a listener always has a certificate that worked when it was read. Files that are broken change nothing.
//!
//! In reading order: `pem` what a file holds · [`server`] the certificate of a listener · [`gate`] accepts TLS and plaintext
//! on one port · [`client`] whom a client trusts.
//! Errors name the key or flag, the file and the cause.

pub mod client;
pub mod gate;
mod pem;
pub mod server;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

pub use rustls;

/// A file, and the configuration key or flag that names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// `tls.cert_file`, `--ca-file`
    pub name: &'static str,
    /// Where it is.
    pub path: PathBuf,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.path.display())
    }
}

/// Why a file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {why}")]
pub struct Unusable {
    /// Which.
    pub file: Source,
    /// The cause, and what helps.
    pub why: String,
}

impl Unusable {
    fn new(file: &Source, why: impl Into<String>) -> Unusable {
        Unusable {
            file: file.clone(),
            why: why.into(),
        }
    }
}

/// The ciphers of all connections.
///
/// The other provider also resists computers that do not exist yet, and takes minutes to build.
#[allow(deprecated)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Why the other end of a connection was not accepted, or did not accept this one, in words that say what to do.
pub fn why(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else {
        return match error {
            Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
            Error::AlertReceived(alert) => format!("it refused with {alert:?}"),
            other => other.to_string(),
        };
    };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("its certificate expired on {}", day(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "its certificate is valid from {} on: is the clock right?",
            day(*not_before)
        ),
        CertificateError::UnknownIssuer => {
            "its certificate is signed by no authority that is trusted here".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let names: Vec<&str> = presented.iter().map(|name| plain_name(name)).collect();
            let expected = expected.to_str();
            match names.as_slice() {
                [] => format!("its certificate names no host, and not {expected}"),
                names => format!(
                    "its certificate is for {}, not {expected}",
                    names.join(", ")
                ),
            }
        }
        other if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "its certificate is an authority's own: sign another one with it for the server"
                .to_owned()
        }
        other => format!("its certificate is not accepted: {other}"),
    }
}

/// `DnsName("db1")` as `db1`.
fn plain_name(name: &str) -> &str {
    let inner = name.split_once('(').map_or(name, |(_, rest)| rest);
    inner.trim_end_matches(')').trim_matches('"')
}

/// As people write it: 2026-12-24.
pub fn day(time: UnixTime) -> String {
    let days = i64::try_from(time.as_secs() / 86_400).unwrap_or(i64::MAX / 2);
    // Howard Hinnant's `civil_from_days`, for days since 1970: years begin in March, so that leap days come last.
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

/// This machine's time.
fn now() -> UnixTime {
    let since = std::time::SystemTime::now().duration_since(UNIX_EPOCH);
    UnixTime::since_unix_epoch(since.unwrap_or(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: an operator looks for a certificate that ended on another day.
    #[test]
    fn days_are_those_of_the_calendar() {
        for (seconds, said) in [
            (0, "1970-01-01"),
            (951_782_400, "2000-02-29"),
            (951_868_800, "2000-03-01"),
            (1_798_761_599, "2026-12-31"),
            (4_102_444_800, "2100-01-01"),
        ] {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            assert_eq!(day(time), said);
        }
    }
}
