//! The Sentinel listener: its section, its default addresses, and when it is enabled.

use serde::{Deserialize, Serialize};

use crate::Config;
use crate::keys::{self, OFF};
use crate::listener_auth::is_unspecified;

/// The distance between the default ports of Redis and Redis Sentinel, 6379 and 26379.
const PORT_OFFSET: u16 = 20_000;

/// `[sentinel]`: the Sentinel listener of standalone mode.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sentinel {
    /// The names under which clients ask for the master. Default `mymaster`, as in Redis's example.
    pub names: Vec<String>,
    /// How clients authenticate. Default `password`.
    pub auth: SentinelAuth,
}

impl Default for Sentinel {
    fn default() -> Sentinel {
        Sentinel {
            names: vec!["mymaster".to_owned()],
            auth: SentinelAuth::Password,
        }
    }
}

/// How clients of the Sentinel listener authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SentinelAuth {
    /// With the passwords of the Redis listener, if it has any.
    Password,
    /// Not at all. The listener then reveals addresses only.
    None,
}

impl Config {
    /// Returns the address of the Sentinel listener, or `None` if it is disabled.
    ///
    /// The default follows `listen.redis`, so that several nodes on one host need no further key.
    /// There is no default if the Redis port is 0 or above 45535.
    pub fn sentinel_address(&self) -> Option<String> {
        match self.listen.sentinel.as_deref() {
            _ if !self.redis.is_standalone() => None,
            None => beside(&self.listen.redis),
            Some(OFF) => None,
            Some(address) => Some(address.to_owned()),
        }
    }

    /// Returns the advertised address of a Sentinel listener that is bound to `bound`.
    pub fn advertised_sentinel(&self, bound: &str) -> String {
        let redis = self.advertise.redis.as_deref();
        let derived = match self.listen.sentinel {
            None => redis.and_then(beside),
            Some(_) => None,
        };
        let on_redis_host = || {
            let (host, _) = redis.unwrap_or(&self.listen.redis).rsplit_once(':')?;
            let (_, port) = keys::address(bound).ok()?;
            is_unspecified(bound).then(|| format!("{host}:{port}"))
        };
        let advertised = self.advertise.sentinel.clone().or(derived);
        advertised
            .or_else(on_redis_host)
            .unwrap_or_else(|| bound.to_owned())
    }

    /// Returns an error message if `listen.sentinel` is set but cannot take effect.
    pub(crate) fn sentinel_contradiction(&self) -> Option<String> {
        let remedy = if self.listen.sentinel.as_deref().is_none_or(|it| it == OFF) {
            return None;
        } else if !self.redis.is_standalone() {
            "redis.mode = standalone"
        } else if self.listen.redis.is_empty() {
            "listen.redis"
        } else {
            return None;
        };
        Some(format!("listen.sentinel needs {remedy}: set that as well"))
    }
}

/// Returns the Sentinel address that corresponds to a Redis address.
fn beside(redis: &str) -> Option<String> {
    let (host, port) = redis.rsplit_once(':')?;
    let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
    Some(format!("{host}:{}", port.checked_add(PORT_OFFSET)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    fn load(sets: &str) -> Result<Config, String> {
        let sets = ["redis.mode=standalone"]
            .into_iter()
            .chain(sets.split_whitespace());
        let sources = Sources {
            sets: sets.map(str::to_owned).collect(),
            ..Sources::default()
        };
        let loaded = Config::load(&sources).map_err(|error| error.to_string())?;
        Ok(loaded.config)
    }

    #[test]
    fn addresses_follow_those_of_the_redis_listener() {
        let wildcard = "listen.redis=0.0.0.0:6379 advertise.redis=db1:6380";
        for (sets, expected) in [
            ("", "127.0.0.1:26379 127.0.0.1:26379"),
            ("listen.redis=[::1]:6479", "[::1]:26479 [::1]:26479"),
            (wildcard, "0.0.0.0:26379 db1:26380"),
            (
                &format!("{wildcard} listen.sentinel=0.0.0.0:5000"),
                "0.0.0.0:5000 db1:5000",
            ),
            (
                &format!("{wildcard} advertise.sentinel=s1:1"),
                "0.0.0.0:26379 s1:1",
            ),
            (
                "listen.sentinel=localhost:5000",
                "localhost:5000 localhost:5000",
            ),
            ("listen.sentinel=OFF", ""),
            ("listen.redis=127.0.0.1:0", ""),
            ("listen.redis=127.0.0.1:45536", ""),
            ("redis.mode=cluster", ""),
        ] {
            let config = load(sets).unwrap();
            let both = |bound| format!("{bound} {}", config.advertised_sentinel(bound));
            let address = config.sentinel_address();
            assert_eq!(address.as_deref().map(both).unwrap_or_default(), expected);
        }
    }

    #[test]
    fn unusable_listener_is_rejected_with_the_remedy() {
        for (sets, remedy) in [
            (
                "redis.mode=cluster listen.sentinel=localhost:1",
                "redis.mode = standalone",
            ),
            ("listen.sentinel=127.0.0.1:6379", "its own port"),
            ("listen.sentinel=26379", "`host:port` or `off`"),
        ] {
            let error = load(sets).unwrap_err();
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn exposed_listener_needs_a_password_unless_auth_is_none() {
        let exposed = "listen.sentinel=192.0.2.1:26379";
        let error = load(exposed).unwrap().check_doors().unwrap_err();
        assert!(error.to_string().contains("sentinel.auth"), "{error}");
        let open = load(&format!("{exposed} sentinel.auth=none")).unwrap();
        assert_eq!(open.check_doors(), Ok(()));
    }
}
