//! Refuses listeners without a secret.
//!
//! **Invariant of the program:** a listener that can be reached from other machines has a secret of its own.

use std::net::IpAddr;

use super::{Config, User, keys};

/// A listener that must not be opened as configured; the message names the key that helps.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DoorError {
    /// Reachable from outside, and anybody may come in.
    #[error(
        "{listen} = {address} can be reached from other machines, so it needs a secret: set {needs}, or listen on 127.0.0.1"
    )]
    Open {
        /// The listener's key.
        listen: &'static str,
        /// Where it would listen.
        address: String,
        /// What must be set.
        needs: &'static str,
    },
    /// Others would be told an address that is none.
    #[error(
        "{listen} = {address} is no address that others can use: set {advertise} to the one that they reach"
    )]
    Anywhere {
        /// The listener's key.
        listen: &'static str,
        /// Where it listens.
        address: String,
        /// What must be set.
        advertise: &'static str,
    },
}

impl Config {
    /// Refuses listeners off loopback without their own secret, and addresses that nobody can reach.
    pub fn check_doors(&self) -> Result<(), DoorError> {
        let (listen, advertise) = (&self.listen, &self.advertise);
        let redis = &self.redis;
        let is_open = redis.users.values().any(User::needs_no_password);
        let has_user = redis.password.is_some() || !redis.users.is_empty();
        let doors = [
            (
                "listen.redis",
                &listen.redis,
                has_user && !is_open,
                match is_open {
                    true => "a password for each of redis.users in place of `nopass`",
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
        for (key, address, is_locked, needs, (advertise, advertised)) in doors {
            if !is_loopback(address) && !is_locked {
                return Err(DoorError::Open {
                    listen: key,
                    address: address.clone(),
                    needs,
                });
            }
            if is_unspecified(address) && advertised.is_none() {
                return Err(DoorError::Anywhere {
                    listen: key,
                    address: address.clone(),
                    advertise,
                });
            }
        }
        Ok(())
    }

    /// Returns the configured names of the HTTP listener, or `None` if it accepts every name.
    pub fn http_hosts(&self) -> Option<Vec<String>> {
        let allowed = &self.http.allowed_hosts;
        if self.http.token.is_some() && allowed.is_empty() {
            return None;
        }
        let own = self.advertise.http.iter().chain([&self.listen.http]);
        Some(allowed.iter().chain(own).cloned().collect())
    }
}

fn ip(address: &str) -> Option<IpAddr> {
    keys::address(address)
        .ok()
        .and_then(|(host, _)| host.parse().ok())
}

/// Whether only this machine reaches `address`. A name counts as loopback only if it is `localhost`.
pub(crate) fn is_loopback(address: &str) -> bool {
    match ip(address) {
        Some(ip) => ip.is_loopback(),
        None => keys::address(address).is_ok_and(|(host, _)| host == "localhost"),
    }
}

/// Whether two listeners cannot be open at once, because they would be at the same place. Port 0 is a free one each time.
pub(crate) fn are_one(one: &str, other: &str) -> bool {
    let (Ok((host, port)), Ok((other_host, other_port))) =
        (keys::address(one), keys::address(other))
    else {
        return false;
    };
    // All of IPv6 is all of IPv4 as well.
    let covers = |one: &str, other: &str| match (one.parse(), other.parse()) {
        (Ok(IpAddr::V4(one)), Ok(IpAddr::V4(_))) => one.is_unspecified(),
        (Ok(IpAddr::V6(one)), Ok(_)) => one.is_unspecified(),
        _ => false,
    };
    let is_one_host = host.eq_ignore_ascii_case(other_host);
    port == other_port
        && port != 0
        && (is_one_host || covers(host, other_host) || covers(other_host, host))
}

fn is_unspecified(address: &str) -> bool {
    ip(address).is_some_and(|ip| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a store open to the whole network, the story of most Redis ransoms.
    #[test]
    fn a_listener_off_loopback_needs_its_own_secret() {
        let config = Config::default();
        assert_eq!(config.check_doors(), Ok(()));
        let open = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.check_doors().map_err(|error| error.to_string())
        };
        let refused = |change, key: &str| {
            let said = open(change).unwrap_err();
            assert!(said.contains(key), "{said}");
        };
        refused(
            |c| c.listen.redis = "10.0.0.1:6379".into(),
            "redis.password",
        );
        refused(
            |c| c.listen.peer = "[2001:db8::1]:7379".into(),
            "cluster.secret",
        );
        refused(|c| c.listen.http = "example.net:80".into(), "http.token");
        let elsewhere = |c: &mut Config| {
            c.listen.redis = "10.0.0.1:6379".into();
            c.cluster.secret = Some("x".into());
            c.http.token = Some("x".into());
        };
        refused(elsewhere, "redis.password");
        refused(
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

    /// Lost without it: a configuration that was checked does not start, for want of a port.
    #[test]
    fn two_listeners_need_two_places() {
        for (one, other, is_one) in [
            ("127.0.0.1:7000", "127.0.0.1:7000", true),
            ("127.0.0.1:7000", "127.0.0.1:7001", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("0.0.0.0:7000", "10.0.0.1:7000", true),
            ("10.0.0.1:7000", "10.0.0.2:7000", false),
            ("10.0.0.1:7000", "[::]:7000", true),
            ("0.0.0.0:7000", "[::1]:7000", false),
            ("db1:7000", "DB1:7000", true),
        ] {
            assert_eq!(are_one(one, other), is_one, "{one} {other}");
        }
    }
}
