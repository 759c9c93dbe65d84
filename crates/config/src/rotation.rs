//! The secrets of a node. Each has a secondary key, whose value is also accepted, so that it can be
//! rotated one node at a time.

use std::path::PathBuf;

use rkv_server::access::users::Users;
use rkv_server::keyring::{Keyring, NodeSecrets, SecretPair};

use crate::{Config, Secret};

/// The value of a secret, and the file that it is read from.
pub(crate) struct SecretField<'a> {
    pub(crate) key: &'static str,
    pub(crate) value: &'a mut Option<Secret>,
    pub(crate) file: &'a mut Option<PathBuf>,
}

/// Returns the fields of the key `SECTION.VALUE`.
macro_rules! field {
    ($config:ident, $section:ident . $value:ident, $file:ident) => {
        SecretField {
            key: concat!(stringify!($section), ".", stringify!($value)),
            value: &mut $config.$section.$value,
            file: &mut $config.$section.$file,
        }
    };
}

impl Config {
    /// Returns the fields of each secret and of its secondary.
    pub(crate) fn secret_fields(&mut self) -> [[SecretField<'_>; 2]; 5] {
        [
            [
                field!(self, cluster.secret, secret_file),
                field!(self, cluster.secondary_secret, secondary_secret_file),
            ],
            [
                field!(self, cluster.client_secret, client_secret_file),
                field!(
                    self,
                    cluster.secondary_client_secret,
                    secondary_client_secret_file
                ),
            ],
            [
                field!(self, cluster.standby_secret, standby_secret_file),
                field!(
                    self,
                    cluster.secondary_standby_secret,
                    secondary_standby_secret_file
                ),
            ],
            [
                field!(self, redis.password, password_file),
                field!(self, redis.secondary_password, secondary_password_file),
            ],
            [
                field!(self, http.token, token_file),
                field!(self, http.secondary_token, secondary_token_file),
            ],
        ]
    }

    /// Returns an error message for each secondary secret whose listener has no primary one.
    pub(crate) fn secondaries_without_primary(&self) -> Vec<String> {
        let mut config = self.clone();
        let cluster = &mut config.cluster;
        cluster.standby_secret = cluster.standby_secret.take().or(cluster.secret.clone());
        let pairs = config.secret_fields().into_iter();
        pairs
            .filter(|[primary, secondary]| primary.value.is_none() && secondary.value.is_some())
            .map(|[primary, secondary]| {
                format!("{} needs {}: set both", secondary.key, primary.key)
            })
            .collect()
    }

    /// Returns a warning for each secondary secret, which is easily forgotten after a rotation.
    pub(crate) fn unfinished_rotations(&self) -> Vec<String> {
        let mut config = self.clone();
        let pairs = config.secret_fields().into_iter();
        pairs
            .filter(|[_, secondary]| secondary.value.is_some())
            .map(|[primary, secondary]| {
                format!(
                    "{} is also accepted. If it is the new value, swap it with {} once all nodes \
                     have it. If it is the old one, remove it once `rkv config secrets` shows it \
                     unused",
                    secondary.key, primary.key
                )
            })
            .collect()
    }

    /// Returns the users that Rust clients may log in as.
    pub fn login_users(&self) -> Users {
        Users {
            accounts: self.login_accounts(),
            scope: self.login_scope(),
        }
    }

    /// Derives the keys of the peer listener and of gossip.
    pub fn keyring(&self) -> Keyring {
        let cluster = &self.cluster;
        let secrets = NodeSecrets {
            cluster: pair(&cluster.secret, &cluster.secondary_secret),
            client: pair(&cluster.client_secret, &cluster.secondary_client_secret),
            standby: pair(&cluster.standby_secret, &cluster.secondary_standby_secret),
        };
        Keyring::new(&secrets, &self.login_users())
    }

    /// Returns the tokens that the HTTP listener accepts.
    pub fn http_tokens(&self) -> Vec<String> {
        let tokens = self.http.token.iter().chain(&self.http.secondary_token);
        tokens.map(|token| token.expose().to_owned()).collect()
    }
}

fn pair<'a>(primary: &'a Option<Secret>, secondary: &'a Option<Secret>) -> SecretPair<'a> {
    SecretPair {
        primary: primary.as_ref().map(Secret::expose),
        secondary: secondary.as_ref().map(Secret::expose),
    }
}
