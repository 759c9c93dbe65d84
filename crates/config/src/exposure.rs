//! Keeps one listener from bypassing the authentication of another, or warns where it does.

use std::collections::BTreeMap;

use rkv_resp::acl::Account;
use rkv_server::access::users::LoginScope;

use crate::listener_auth::is_loopback;
use crate::{AuthClients, Config, SocketAccess, StoredUsers, TlsMode, User};

impl Config {
    /// Returns a warning for each listener that is less protected than the rest of the
    /// configuration suggests. A node without any secret is open on purpose and gets none.
    pub fn security_warnings(&self) -> Vec<String> {
        let mut warnings = self.missing_secrets();
        warnings.extend(self.unchecked_certificates());
        warnings.extend(self.unfinished_rotations());
        warnings.extend(self.stray_text_warnings());
        let default = self.redis.users.get("default").map(User::account);
        let has_own_login = |it: Account| it.is_off || !it.needs_no_password;
        if self.redis.password.is_some() && default.is_some_and(has_own_login) {
            warnings.push(
                "redis.password is accepted although the user `default` is `off` or has its own \
                 password, unlike requirepass in Redis: remove redis.password if it was revoked"
                    .to_owned(),
            );
        }
        if self.redis.stored_users == StoredUsers::Ignore {
            warnings.push(
                "redis.stored_users is `ignore`, so this node accepts users and passwords that \
                 have been revoked: set redis.stored_users to `enforce`"
                    .to_owned(),
            );
        }
        warnings
    }

    fn missing_secrets(&self) -> Vec<String> {
        let has_client_secret = self.cluster.client_secret.is_some();
        let has_cluster_secret = self.cluster.secret.is_some();
        let has_password = self.redis.password.is_some() || !self.redis.users.is_empty();
        let has_token = self.http.token.is_some();
        let authenticates_clients = has_client_secret || has_password || has_token;
        let warning = |key: &str, access: &str, listener: &str| {
            format!(
                "{key} is not set, so any local process can {access} through {listener}: set {key}_file"
            )
        };
        let (data, mut warnings) = ("read and write all data", Vec::new());
        if !has_client_secret && (authenticates_clients || has_cluster_secret) {
            warnings.push(warning("cluster.client_secret", data, "listen.peer"));
        }
        if authenticates_clients {
            // A disabled listener needs no secret.
            let has_password = has_password || self.listen.redis.is_empty();
            let has_token = has_token || self.listen.http.is_empty();
            let others = [
                (
                    has_cluster_secret,
                    "cluster.secret",
                    "act as a node",
                    "listen.peer",
                ),
                (has_password, "redis.password", data, "listen.redis"),
                (has_token, "http.token", data, "listen.http"),
            ];
            let missing = others.into_iter().filter(|(is_set, ..)| !is_set);
            warnings
                .extend(missing.map(|(_, key, access, listener)| warning(key, access, listener)));
        }
        warnings
    }

    fn unchecked_certificates(&self) -> Vec<String> {
        if self.tls.auth_clients == AuthClients::No {
            return Vec::new();
        }
        let listeners = [("tls.redis", self.tls.redis), ("tls.http", self.tls.http)];
        let warning = |(key, configured)| {
            let mode = match self.tls.speaks(configured) {
                TlsMode::Required => return None,
                TlsMode::Optional => "optional",
                TlsMode::Off => "off",
            };
            Some(format!(
                "tls.auth_clients is `yes` but {key} is `{mode}`, so a client that connects \
                 without TLS needs no certificate: set {key} to `required`"
            ))
        };
        let socket = self.listen.redis_socket.as_ref().map(|_| {
            "tls.auth_clients is `yes`, but clients of listen.redis_socket need no certificate: \
             restrict them with listen.redis_socket_access"
                .to_owned()
        });
        let socket = socket.filter(|_| self.listen.redis_socket_access == SocketAccess::All);
        let warnings = listeners.into_iter().filter_map(warning);
        warnings.chain(socket).collect()
    }

    /// Returns the accounts that Rust clients may log in as: `redis.users`, and `default` with
    /// `redis.password`.
    pub fn login_accounts(&self) -> BTreeMap<String, Account> {
        let users = self.redis.users.iter();
        let mut accounts: BTreeMap<_, _> = users
            .map(|(name, user)| (name.clone(), user.account()))
            .collect();
        for password in self
            .redis
            .password
            .iter()
            .chain(&self.redis.secondary_password)
        {
            let account = Account::from(password.expose());
            let default = accounts.entry("default".to_owned()).or_default();
            default.passwords.extend(account.passwords);
        }
        accounts
    }

    /// Returns from where Redis users may log in to the peer listener. A password must not be
    /// worth more there than on the Redis listener, which may be bound to loopback or demand a
    /// client certificate.
    pub fn login_scope(&self) -> LoginScope {
        let needs_certificate = self.tls.auth_clients == AuthClients::Yes
            && self.tls.speaks(self.tls.redis) == TlsMode::Required;
        if needs_certificate {
            LoginScope::Nowhere
        } else if is_loopback(&self.listen.redis) {
            LoginScope::Loopback
        } else {
            LoginScope::Anywhere
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the key that each warning tells the operator to set.
    fn keys(config: &Config) -> Vec<String> {
        let key = |warning: String| {
            let (_, remedy) = warning.split_once(": set ").unwrap();
            remedy.split(' ').next().unwrap().to_owned()
        };
        config.security_warnings().into_iter().map(key).collect()
    }

    #[test]
    fn missing_secrets_are_reported_once_another_is_set() {
        let mut config = Config::default();
        assert_eq!(keys(&config), [""; 0]);
        config.cluster.secret = Some("x".into());
        assert_eq!(keys(&config), ["cluster.client_secret_file"]);
        config.redis.users.insert("ann".into(), "x".into());
        let both = ["cluster.client_secret_file", "http.token_file"];
        assert_eq!(keys(&config), both);
        config.http.token = Some("x".into());
        config.cluster.client_secret = Some("x".into());
        assert_eq!(keys(&config), [""; 0]);
        config.cluster.secret = None;
        config.redis.users.clear();
        let both = ["cluster.secret_file", "redis.password_file"];
        assert_eq!(keys(&config), both);
    }

    #[test]
    fn client_certificates_that_plaintext_bypasses_are_reported() {
        let mut config = Config::default();
        config.tls.cert_file = Some("node.pem".into());
        config.tls.redis = Some(TlsMode::Optional);
        assert_eq!(keys(&config), [""; 0]);
        config.tls.auth_clients = AuthClients::Yes;
        assert_eq!(keys(&config), ["tls.redis"]);
        config.tls.http = Some(TlsMode::Off);
        assert_eq!(keys(&config), ["tls.redis", "tls.http"]);
        (config.tls.redis, config.tls.http) = (None, Some(TlsMode::Required));
        assert_eq!(keys(&config), [""; 0]);
    }

    #[test]
    fn password_that_redis_would_ignore_is_reported() {
        let mut config = Config::default();
        config.redis.password = Some("old".into());
        let is_reported = |it: &Config| it.security_warnings().concat().contains("revoked");
        assert!(!is_reported(&config));
        config.redis.users.insert("default".into(), "new".into());
        assert!(is_reported(&config));
    }

    #[test]
    fn logins_reach_no_further_than_the_redis_listener() {
        let mut config = Config::default();
        config.listen.peer = "192.0.2.1:7379".into();
        assert_eq!(config.login_scope(), LoginScope::Loopback);
        config.listen.redis = "192.0.2.1:6379".into();
        assert_eq!(config.login_scope(), LoginScope::Anywhere);
        config.tls.cert_file = Some("node.pem".into());
        config.tls.auth_clients = AuthClients::Yes;
        assert_eq!(config.login_scope(), LoginScope::Nowhere);
    }
}
