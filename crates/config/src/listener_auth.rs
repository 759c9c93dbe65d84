//! Checks that listeners are authenticated and reachable.
//!
//! **Invariant:** every listener that other hosts can reach has its own secret.

use std::net::IpAddr;

use super::{Config, SentinelAuth, User, keys};

/// A listener configuration that prevents startup. The message names the key to set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListenerError {
    /// The listener is reachable from other hosts, but has no secret.
    #[error(
        "{listen} = {address} is reachable from other hosts, so it needs a secret: set {needs}, or listen on 127.0.0.1"
    )]
    Open {
        /// The configuration key of the listener.
        listen: &'static str,
        /// The listen address.
        address: String,
        /// The keys that would fix the error.
        needs: &'static str,
    },
    /// The listener binds a wildcard address, and no advertised address is set.
    #[error(
        "{listen} = {address} is a wildcard address: set {advertise} to the address at which \
         other hosts reach this node"
    )]
    Anywhere {
        /// The configuration key of the listener.
        listen: &'static str,
        /// The listen address.
        address: String,
        /// The key that must be set.
        advertise: &'static str,
    },
}

impl Config {
    /// Fails if a non-loopback listener has no secret, or a wildcard listener has no advertised
    /// address.
    pub fn check_doors(&self) -> Result<(), ListenerError> {
        let (listen, advertise) = (&self.listen, &self.advertise);
        let redis = &self.redis;
        let is_open = redis.users.values().any(User::needs_no_password);
        let has_user = redis.password.is_some() || !redis.users.is_empty();
        let listeners = [
            (
                "listen.redis",
                &listen.redis,
                has_user && !is_open,
                match is_open {
                    true => "a password for each of redis.users instead of `nopass`",
                    false => "redis.password_file (or redis.password, redis.users)",
                },
                ("advertise.redis", &advertise.redis),
            ),
            (
                "listen.peer",
                &listen.peer,
                self.cluster.secret.is_some(),
                "cluster.secret_file (or cluster.secret)",
                ("advertise.peer", &advertise.peer),
            ),
            (
                "listen.http",
                &listen.http,
                self.http.token.is_some(),
                "http.token_file (or http.token)",
                ("advertise.http", &advertise.http),
            ),
        ];
        for (key, address, has_secret, needs, (advertise, advertised)) in listeners {
            if !is_loopback(address) && !has_secret {
                return Err(ListenerError::Open {
                    listen: key,
                    address: address.clone(),
                    needs,
                });
            }
            if is_unspecified(address) && advertised.is_none() {
                return Err(ListenerError::Anywhere {
                    listen: key,
                    address: address.clone(),
                    advertise,
                });
            }
        }
        let is_protected = has_user && !is_open || self.sentinel.auth == SentinelAuth::None;
        match self.sentinel_address() {
            Some(address) if !is_loopback(&address) && !is_protected => Err(ListenerError::Open {
                listen: "listen.sentinel",
                address,
                needs: "redis.password_file (or sentinel.auth = none)",
            }),
            _ => Ok(()),
        }
    }

    /// Returns the configured names of the HTTP listener, or `None` if it accepts every name.
    pub fn http_hosts(&self) -> Option<Vec<String>> {
        let allowed = &self.http.allowed_hosts;
        if self.http.token.is_some() && allowed.is_empty() {
            return None;
        }
        let local_addresses = self.advertise.http.iter().chain([&self.listen.http]);
        Some(allowed.iter().chain(local_addresses).cloned().collect())
    }
}

fn ip(address: &str) -> Option<IpAddr> {
    keys::address(address)
        .ok()
        .and_then(|(host, _)| host.parse().ok())
}

/// Returns whether only this host can reach `address`. The only name that counts as loopback is
/// `localhost`. No host can reach the empty address of a disabled listener.
pub(crate) fn is_loopback(address: &str) -> bool {
    match ip(address) {
        Some(ip) => ip.is_loopback(),
        None if address.is_empty() => true,
        None => keys::address(address).is_ok_and(|(host, _)| host == "localhost"),
    }
}

/// Returns whether two listeners would bind the same address. Port 0 never conflicts.
pub(crate) fn addresses_conflict(one: &str, other: &str) -> bool {
    let (Ok((host, port)), Ok((other_host, other_port))) =
        (keys::address(one), keys::address(other))
    else {
        return false;
    };
    // The IPv6 wildcard also covers IPv4.
    let covers = |one: &str, other: &str| match (one.parse(), other.parse()) {
        (Ok(IpAddr::V4(one)), Ok(IpAddr::V4(_))) => one.is_unspecified(),
        (Ok(IpAddr::V6(one)), Ok(_)) => one.is_unspecified(),
        _ => false,
    };
    let is_same_host = host.eq_ignore_ascii_case(other_host);
    port == other_port
        && port != 0
        && (is_same_host || covers(host, other_host) || covers(other_host, host))
}

pub(crate) fn is_unspecified(address: &str) -> bool {
    ip(address).is_some_and(|ip| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_loopback_listener_requires_its_own_secret() {
        let config = Config::default();
        assert_eq!(config.check_doors(), Ok(()));
        let open = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.check_doors().map_err(|error| error.to_string())
        };
        let assert_rejected = |change, key: &str| {
            let message = open(change).unwrap_err();
            assert!(message.contains(key), "{message}");
        };
        assert_rejected(
            |c| c.listen.redis = "10.0.0.1:6379".into(),
            "redis.password",
        );
        assert_rejected(
            |c| c.listen.peer = "[2001:db8::1]:7379".into(),
            "cluster.secret",
        );
        assert_rejected(|c| c.listen.http = "example.net:80".into(), "http.token");
        let elsewhere = |c: &mut Config| {
            c.listen.redis = "10.0.0.1:6379".into();
            c.cluster.secret = Some("x".into());
            c.http.token = Some("x".into());
        };
        assert_rejected(elsewhere, "redis.password");
        assert_rejected(
            |c| {
                c.listen.http = "0.0.0.0:80".into();
                c.http.token = Some("x".into());
            },
            "advertise.http",
        );
        let locked = |c: &mut Config| {
            c.listen.redis = "10.0.0.1:6379".into();
            c.redis.users.insert("ann".into(), "x".into());
        };
        assert_eq!(open(locked), Ok(()));
        assert_eq!(open(|c| c.listen.redis = "[::1]:0".into()), Ok(()));
        assert_eq!(open(|c| c.listen.redis = "localhost:0".into()), Ok(()));
    }

    #[test]
    fn host_names_are_checked_without_a_token_or_with_a_list() {
        let mut config = Config::default();
        config.advertise.http = Some("db1:8098".into());
        assert_eq!(config.http_hosts().unwrap(), ["db1:8098", "127.0.0.1:8098"]);
        config.http.token = Some("x".into());
        assert_eq!(config.http_hosts(), None);
        config.http.allowed_hosts.push("proxy".into());
        assert_eq!(config.http_hosts().unwrap()[..2], ["proxy", "db1:8098"]);
    }

    #[test]
    fn conflicting_listen_addresses_are_detected() {
        for (one, other, conflict) in [
            ("127.0.0.1:7000", "127.0.0.1:7000", true),
            ("127.0.0.1:7000", "127.0.0.1:7001", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("0.0.0.0:7000", "10.0.0.1:7000", true),
            ("10.0.0.1:7000", "10.0.0.2:7000", false),
            ("10.0.0.1:7000", "[::]:7000", true),
            ("0.0.0.0:7000", "[::1]:7000", false),
            ("db1:7000", "DB1:7000", true),
        ] {
            assert_eq!(addresses_conflict(one, other), conflict, "{one} {other}");
        }
    }
}
