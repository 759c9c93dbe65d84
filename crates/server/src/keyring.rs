//! All keys that a node derives from its secrets and passwords, replaceable while it runs.
//!
//! They authenticate connections and datagrams. Nothing that a node stores depends on them.

mod replacement;

use std::fmt;

use rkv_wire::Secrets;
use rkv_wire::handshake::Role;
use rkv_wire::login::{Credentials, Verifier};
use rkv_wire::secret_usage::SecretNames;

use crate::access::users::Users;
use crate::gossip::GossipKeys;

/// A secret that can be rotated.
#[derive(Clone, Copy, Default)]
pub struct SecretPair<'a> {
    /// The secret that the node proves and accepts.
    pub primary: Option<&'a str>,
    /// A secret that it only accepts.
    pub secondary: Option<&'a str>,
}

/// The secrets of the peer listener.
#[derive(Clone, Copy, Default)]
pub struct NodeSecrets<'a> {
    /// `cluster.secret`
    pub cluster: SecretPair<'a>,
    /// `cluster.client_secret`
    pub client: SecretPair<'a>,
    /// `cluster.standby_secret`
    pub standby: SecretPair<'a>,
}

impl<'a> NodeSecrets<'a> {
    /// Returns the secret for connecting to the other site, and the others that it may use.
    fn of_sites(&self) -> (Option<&'a str>, Vec<&'a str>) {
        let is_set = |secret: &&str| !secret.is_empty();
        let (primary, inherited) = match self.standby.primary.filter(is_set) {
            Some(dedicated) => (Some(dedicated), None),
            None => (self.cluster.primary, self.cluster.secondary),
        };
        let secondary = [self.standby.secondary, inherited].into_iter().flatten();
        (primary, secondary.filter(is_set).collect())
    }

    /// Returns the configuration key of each secret. A value that is set twice has its first key.
    fn names(&self) -> SecretNames {
        let (site_secret, secondary_site_secrets) = self.of_sites();
        let (node, client) = (Some(Role::Peer), Some(Role::Client));
        let keys = [
            ("cluster.standby_secret", self.standby.primary, None),
            ("cluster.secret", self.cluster.primary, node),
            ("cluster.client_secret", self.client.primary, client),
            (
                "cluster.secondary_standby_secret",
                self.standby.secondary,
                None,
            ),
            ("cluster.secondary_secret", self.cluster.secondary, node),
            (
                "cluster.secondary_client_secret",
                self.client.secondary,
                client,
            ),
        ];
        let mut names = SecretNames::new();
        for (key, secret, role) in keys {
            let Some(secret) = secret.filter(|secret| !secret.is_empty()) else {
                continue;
            };
            let is_for_sites = role != client
                && (site_secret == Some(secret) || secondary_site_secrets.contains(&secret));
            let of_sites = is_for_sites.then(|| Credentials::of_standby(Some(secret)).id());
            for id in role
                .map(|role| role.secret_id(secret))
                .into_iter()
                .chain(of_sites)
            {
                names.entry(id).or_insert_with(|| key.to_owned());
            }
        }
        names
    }
}

/// The keys of a node. Clones share them, and follow [`Keyring::replace`].
#[derive(Clone)]
pub struct Keyring {
    /// For the peer listener, and for connections to other members.
    pub(crate) transport: Secrets,
    /// For connections to the other site of a primary and standby pair.
    pub(crate) other_site: Secrets,
    pub(crate) gossip: GossipKeys,
}

impl Keyring {
    /// Derives the keys.
    pub fn new(secrets: &NodeSecrets<'_>, users: &Users) -> Keyring {
        let (cluster, client) = (secrets.cluster, secrets.client);
        let (site_secret, secondary_site_secrets) = secrets.of_sites();
        let verifier = secondary_site_secrets.into_iter().map(Some).fold(
            users.verifier().with_standby(site_secret),
            Verifier::with_standby,
        );
        Keyring {
            transport: Secrets::new(cluster.primary, client.primary)
                .with_secondary(cluster.secondary, client.secondary)
                .with_verifier(verifier)
                .with_names(secrets.names()),
            other_site: Secrets::new(site_secret, None)
                .with_credentials(Credentials::of_standby(site_secret)),
            gossip: GossipKeys::new(cluster.primary, cluster.secondary),
        }
    }

    /// Puts the keys of `new` into force, and closes the connections that only the previous keys
    /// would have admitted.
    pub fn replace(&self, new: &Keyring) {
        self.transport.replace(&new.transport);
        self.other_site.replace(&new.other_site);
        self.gossip.replace(&new.gossip);
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring(***)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_follow_the_cluster_secret_unless_they_have_their_own() {
        let pair = |primary, secondary| SecretPair { primary, secondary };
        for (standby, expected) in [
            (pair(None, None), (Some("a"), vec!["b"])),
            (pair(None, Some("d")), (Some("a"), vec!["d", "b"])),
            (pair(Some("c"), None), (Some("c"), vec![])),
            (pair(Some("c"), Some("d")), (Some("c"), vec!["d"])),
        ] {
            let secrets = NodeSecrets {
                cluster: pair(Some("a"), Some("b")),
                standby,
                ..NodeSecrets::default()
            };
            assert_eq!(secrets.of_sites(), expected);
        }
    }
}
