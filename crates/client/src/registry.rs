//! Registers, lists and drops keyspaces at run time, and gets and sets their policies.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::keyspace::Settings;

use crate::client::{Client, unexpected_reply};
use crate::error::Error;
use crate::keyspaces::Policy;
use crate::typed::decode;

/// A keyspace, as [`Client::list_keyspaces`] returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceInfo {
    /// The keyspace's name.
    pub name: String,
    /// The name of its state machine, or `None` if it holds plain values.
    pub machine: Option<String>,
    /// Its policy, or `None` if it is not replicated with Raft.
    pub policy: Option<Policy>,
}

/// The reason why a keyspace could not be registered, described or changed.
///
/// Nothing has changed, unless it is a [`Request`](KeyspaceError::Request) error that
/// [may have been applied](Error::was_maybe_applied). The other variants hold the node's message.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyspaceError {
    /// A keyspace, machine or service already has the name.
    #[error("{0}")]
    AlreadyRegistered(String),
    /// No keyspace has the name.
    #[error("{0}")]
    NoSuchKeyspace(String),
    /// No member's program has a Raft-backed state machine of that name.
    #[error("{0}")]
    UnknownMachine(String),
    /// A property is out of range, or the policy would split a single-instance state machine.
    #[error("{0}")]
    InvalidPolicy(String),
    /// The name does not consist of 1 to 64 ASCII letters, digits and `-_.@`.
    #[error("{0}")]
    InvalidName(String),
    /// The request failed for another reason, such as a missing permission or a timeout.
    #[error("{0}")]
    Request(#[source] Error),
}

impl From<Error> for KeyspaceError {
    fn from(error: Error) -> KeyspaceError {
        let Error::Invalid { reason, message } = error else {
            return KeyspaceError::Request(error);
        };
        match reason.as_str() {
            "keyspace_exists" => KeyspaceError::AlreadyRegistered(message),
            "no_such_keyspace" => KeyspaceError::NoSuchKeyspace(message),
            "unknown_machine" => KeyspaceError::UnknownMachine(message),
            "bad_property" => KeyspaceError::InvalidPolicy(message),
            "bad_name" => KeyspaceError::InvalidName(message),
            _ => KeyspaceError::Request(Error::Invalid { reason, message }),
        }
    }
}

/// # Managing keyspaces
impl Client {
    /// Creates the keyspace `name` for the Raft-backed state machine that the nodes' program has
    /// registered as `machine`. One machine can have any number of independent keyspaces.
    ///
    /// ```no_run
    /// # use rkv_client::{Client, KeyspaceError, Machine, Policy};
    /// # async fn run<Stock: Machine>(client: Client) -> Result<(), KeyspaceError> {
    /// let policy = Policy::default().shards(1..=16);
    /// match client.register_keyspace("stock-eu", "stock", policy).await {
    ///     Ok(()) | Err(KeyspaceError::AlreadyRegistered(_)) => {}
    ///     Err(error) => return Err(error),
    /// }
    /// let figs = client.machines::<Stock>("stock-eu").at("figs");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Fails while a member runs a release without this feature.
    pub async fn register_keyspace(
        &self,
        name: &str,
        machine: &str,
        policy: Policy,
    ) -> Result<(), KeyspaceError> {
        let machine = Bytes::copy_from_slice(machine.as_bytes());
        let args = ["register".into(), machine].into_iter();
        let args = args.chain(policy.arguments()).collect();
        self.change_keyspace(name, args).await
    }

    /// Drops a state machine's keyspace or a Raft keyspace, **with all its data**. The nodes
    /// delete their replicas in the background.
    ///
    /// The drop first waits until a continuous backup has the keyspace's earlier writes, and is
    /// refused if that takes over 15 seconds.
    ///
    /// The keyspace that has a machine's own name is created again, empty, by the next call.
    pub async fn deregister_keyspace(&self, name: &str) -> Result<(), KeyspaceError> {
        self.change_keyspace(name, vec!["deregister".into()]).await
    }

    /// Returns all keyspaces in order of creation. The keyspace `strong` and those that have a
    /// machine's own name exist from their first use.
    pub async fn list_keyspaces(&self) -> Result<Vec<KeyspaceInfo>, KeyspaceError> {
        self.describe_keyspaces("list", "").await
    }

    /// Returns the policy of a state machine's keyspace or of a Raft keyspace.
    pub async fn keyspace_policy(&self, name: &str) -> Result<Policy, KeyspaceError> {
        let described = self.describe_keyspaces("describe", name).await?.pop();
        let policy = described.and_then(|keyspace| keyspace.policy);
        Ok(policy.ok_or_else(unexpected_reply)?)
    }

    /// Replaces the policy of a state machine's keyspace or of a Raft keyspace. Limits that
    /// `policy` does not set return to their defaults. Shards adapt in the background.
    pub async fn set_keyspace_policy(
        &self,
        name: &str,
        policy: Policy,
    ) -> Result<(), KeyspaceError> {
        let args = ["set-policy".into()].into_iter().chain(policy.arguments());
        self.change_keyspace(name, args.collect()).await
    }

    /// Changes the properties that `policy` names and keeps the others, as `rkv keyspace set` does.
    /// It works on every kind of keyspace. The value `"default"` resets a property.
    pub async fn alter_keyspace(&self, name: &str, policy: Policy) -> Result<(), KeyspaceError> {
        self.change_keyspace(name, policy.named_arguments("alter"))
            .await
    }

    /// Returns the `rule` of any keyspace and the properties that are set.
    pub async fn keyspace_properties(
        &self,
        name: &str,
    ) -> Result<BTreeMap<String, String>, KeyspaceError> {
        match self
            .keyspace_command(name, vec!["properties".into()])
            .await?
        {
            Reply::Bulk(encoded) => Ok(decode(&encoded)?),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn change_keyspace(&self, name: &str, args: Vec<Bytes>) -> Result<(), KeyspaceError> {
        match self.keyspace_command(name, args).await? {
            Reply::Integer(_) => Ok(()),
            _ => Err(unexpected_reply().after_write().into()),
        }
    }

    async fn describe_keyspaces(
        &self,
        verb: &'static str,
        name: &str,
    ) -> Result<Vec<KeyspaceInfo>, KeyspaceError> {
        let Reply::Bulk(encoded) = self.keyspace_command(name, vec![verb.into()]).await? else {
            return Err(unexpected_reply().into());
        };
        let described: Vec<(String, Option<String>, Option<Settings>)> = decode(&encoded)?;
        let parse = |settings| Policy::from_settings(settings).ok_or_else(unexpected_reply);
        let keyspaces = described.into_iter().map(|(name, machine, settings)| {
            Ok(KeyspaceInfo {
                name,
                machine,
                policy: settings.map(parse).transpose()?,
            })
        });
        keyspaces.collect()
    }
}
