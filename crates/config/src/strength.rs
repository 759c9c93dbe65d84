//! Judges whether a secret could be guessed.
//!
//! Both ends of a connection prove that they know the secret by a hash that is quick to compute. Whoever records one can try
//! guesses without asking anybody, so a secret must be too long for that: one drawn at random is.

use super::Config;
use super::doors::is_loopback;

/// The fewest characters of a secret that others can try guesses on.
const LEAST: usize = 16;

impl Config {
    /// What is wrong with the secrets of the peer listener, if it is within reach of others.
    pub fn weak_secret(&self) -> Option<String> {
        if is_loopback(&self.listen.peer) {
            return None;
        }
        let secrets = [
            ("cluster.secret", &self.cluster.secret),
            ("cluster.client_secret", &self.cluster.client_secret),
        ];
        let mut secrets = secrets
            .into_iter()
            .filter_map(|(key, secret)| Some((key, secret.as_ref()?.expose().chars().count())));
        let (key, length) = secrets.find(|(_, length)| *length < LEAST)?;
        Some(format!(
            "{key} has {length} characters, which a stranger who listens on the network can guess: it needs at least {LEAST}. \
             Make one with `head -c 32 /dev/urandom | base64 > FILE`, give the file to all nodes and set {key}_file to it"
        ))
    }

    /// Whether `node.data_dir` is a node's already.
    pub fn has_folder(&self) -> bool {
        self.node.data_dir.join("identity").exists()
    }

    /// What keeps this node from starting, or else what its owner should know. Who runs with a short secret already is
    /// not stopped: all nodes of a cluster change it together.
    pub fn judge(&self) -> Result<Option<String>, String> {
        self.check_doors().map_err(|error| error.to_string())?;
        match self.weak_secret() {
            Some(weak) if !self.has_folder() => Err(weak),
            weak => Ok(weak),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a cluster that is open to the network behind a secret of one letter.
    #[test]
    fn a_short_secret_is_refused_for_a_new_folder_and_named_for_an_old_one() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = folder.path().to_owned();
        config.listen.peer = "10.0.0.1:7379".into();
        config.cluster.secret = Some("x".into());
        let refused = config.judge().unwrap_err();
        assert!(refused.contains("cluster.secret_file") && refused.contains("urandom"));
        std::fs::write(folder.path().join("identity"), "").unwrap();
        assert_eq!(config.judge(), Ok(Some(refused)));
        config.cluster.secret = Some("0123456789abcdef".into());
        assert_eq!(config.judge(), Ok(None));
        config.cluster.client_secret = Some("short".into());
        let named = config.judge().unwrap().unwrap();
        assert!(named.starts_with("cluster.client_secret"), "{named}");
        config.listen.peer = "127.0.0.1:7379".into();
        assert_eq!(config.judge(), Ok(None));
    }
}
