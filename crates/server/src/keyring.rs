//! All keys that a node derives from its secrets and passwords, replaceable while it runs.
//!
//! They authenticate connections and datagrams. Nothing that a node stores depends on them.

use std::fmt;

use rkv_wire::Secrets;
use rkv_wire::login::{Credentials, Verifier};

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
                .with_verifier(verifier),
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
