//! Loads and validates TLS certificates, and reloads them without a restart.
//!
//! **Invariant:** a listener always has a certificate that was usable when it was loaded. Invalid
//! files never replace it. Errors name the configuration key or flag, the file and the cause.
//!
//! In reading order:
//!
//! - `pem`: parses certificates and keys
//! - `chain`, `usage`: verify a node's own certificate, and whether new files are safe to use
//! - [`server`]: the certificate of a node's listeners
//! - [`gate`]: accepts TLS and plaintext on one port
//! - [`client`]: the TLS configuration of clients

mod chain;
pub mod client;
mod compat;
pub mod gate;
mod pem;
pub mod server;
mod usage;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

#[doc(hidden)]
pub use compat::*;
pub use rustls;

/// A file, and the configuration key or flag that names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The key or flag, such as `tls.cert_file` or `--ca-file`.
    pub name: &'static str,
    /// The path of the file.
    pub path: PathBuf,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.path.display())
    }
}

/// The error for a certificate or key file that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {why}")]
pub struct TlsFileError {
    /// The file.
    pub file: Source,
    /// The cause and, where known, the remedy.
    pub why: String,
}

impl TlsFileError {
    fn new(file: &Source, reason: impl Into<String>) -> TlsFileError {
        TlsFileError {
            file: file.clone(),
            why: reason.into(),
        }
    }
}

/// Returns the crypto provider of all connections, `ring`.
///
/// The alternative, aws-lc-rs, adds post-quantum key exchange but takes minutes to build.
#[allow(deprecated)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Describes why a handshake failed, in terms that point to the remedy.
pub fn why(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else {
        return match error {
            Error::InvalidMessage(_) => "the peer does not use TLS".to_owned(),
            Error::AlertReceived(alert) => {
                format!("the peer rejected the connection with {alert:?}")
            }
            other => other.to_string(),
        };
    };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("its certificate expired on {}", day(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "its certificate is not valid until {}: check the clock",
            day(*not_before)
        ),
        // A bad signature usually comes from another CA with the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is signed by no authority in the trust store".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let names: Vec<&str> = presented.iter().map(|name| plain_name(name)).collect();
            let expected = expected.to_str();
            match names.as_slice() {
                [] => format!("its certificate lists no host names, expected {expected}"),
                names => format!(
                    "its certificate is for {}, not {expected}",
                    names.join(", ")
                ),
            }
        }
        other if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "its certificate is a CA certificate: use it to sign a separate server certificate"
                .to_owned()
        }
        other => format!("its certificate is not accepted: {other}"),
    }
}

/// Converts `DnsName("db1")` to `db1`.
fn plain_name(name: &str) -> &str {
    let inner = name.split_once('(').map_or(name, |(_, rest)| rest);
    inner.trim_end_matches(')').trim_matches('"')
}

/// Formats a time as a UTC date, such as 2026-12-24.
pub fn day(time: UnixTime) -> String {
    let days = i64::try_from(time.as_secs() / 86_400).unwrap_or(i64::MAX / 2);
    // Howard Hinnant's `civil_from_days`. Years start in March, so that the leap day comes last.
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

/// Returns the current system time.
fn now() -> UnixTime {
    let since = std::time::SystemTime::now().duration_since(UNIX_EPOCH);
    UnixTime::since_unix_epoch(since.unwrap_or(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_calendar_dates() {
        for (seconds, expected) in [
            (0, "1970-01-01"),
            (951_782_400, "2000-02-29"),
            (951_868_800, "2000-03-01"),
            (1_798_761_599, "2026-12-31"),
            (4_102_444_800, "2100-01-01"),
        ] {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            assert_eq!(day(time), expected);
        }
    }
}
