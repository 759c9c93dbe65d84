//! Splits advertised addresses for the replies that name other nodes.

/// Splits `host:port`. An invalid address yields port 0. An IPv6 host is returned without brackets,
/// as in Redis.
pub(crate) fn split(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host.to_owned(), port.parse().unwrap_or(0))
}
