//! Checks that the secrets of the peer listener are long enough.
//!
//! Both ends of a connection prove knowledge of the secret with a fast hash. A recorded handshake
//! therefore allows offline guessing, which only a long random secret withstands.

use super::Config;
use super::listener_auth::is_loopback;

/// Minimum length, in characters, of a secret that is exposed to offline guessing.
const MIN_SECRET_CHARS: usize = 16;

impl Config {
    /// Returns a message if the peer listener is not on loopback and one of its secrets is too
    /// short.
    pub fn weak_secret(&self) -> Option<String> {
        if is_loopback(&self.listen.peer) {
            return None;
        }
        let secrets = [
            ("cluster.secret", &self.cluster.secret),
            ("cluster.client_secret", &self.cluster.client_secret),
            ("cluster.standby_secret", &self.cluster.standby_secret),
            ("cluster.secondary_secret", &self.cluster.secondary_secret),
            (
                "cluster.secondary_client_secret",
                &self.cluster.secondary_client_secret,
            ),
            (
                "cluster.secondary_standby_secret",
                &self.cluster.secondary_standby_secret,
            ),
        ];
        let mut secrets = secrets
            .into_iter()
            .filter_map(|(key, secret)| Some((key, secret.as_ref()?.expose().chars().count())));
        let (key, length) = secrets.find(|(_, length)| *length < MIN_SECRET_CHARS)?;
        Some(format!(
            "{key} has {length} characters, so an eavesdropper could guess it: it needs at least \
             {MIN_SECRET_CHARS}. Generate one with `head -c 32 /dev/urandom | base64 > FILE`, \
             copy the file to all nodes and set {key}_file"
        ))
    }

    /// Returns whether `node.data_dir` already contains a node's identity.
    pub fn has_folder(&self) -> bool {
        let mut names = ["identity", "identity.copy"].into_iter();
        names.any(|name| self.node.data_dir.join(name).exists())
    }

    /// Runs the security checks for startup. Returns an optional warning, or an error that prevents
    /// startup.
    ///
    /// A short secret, or stray text in its file, is only a warning for an existing node, which
    /// must keep running until the secret has been rotated.
    pub fn judge(&self) -> Result<Option<String>, String> {
        self.check_doors().map_err(|error| error.to_string())?;
        if !self.has_folder() {
            self.reject_stray_text(None)?;
        }
        match self.weak_secret() {
            Some(weak) if !self.has_folder() => Err(weak),
            weak => Ok(weak),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_secret_is_an_error_for_a_new_node_and_a_warning_for_an_existing_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = dir.path().to_owned();
        config.listen.peer = "10.0.0.1:7379".into();
        config.cluster.secret = Some("x".into());
        let error = config.judge().unwrap_err();
        assert!(error.contains("cluster.secret_file") && error.contains("urandom"));
        std::fs::write(dir.path().join("identity"), "").unwrap();
        assert_eq!(config.judge(), Ok(Some(error)));
        config.cluster.secret = Some("0123456789abcdef".into());
        assert_eq!(config.judge(), Ok(None));
        config.cluster.client_secret = Some("short".into());
        let named = config.judge().unwrap().unwrap();
        assert!(named.starts_with("cluster.client_secret"), "{named}");
        config.listen.peer = "127.0.0.1:7379".into();
        assert_eq!(config.judge(), Ok(None));
    }
}
