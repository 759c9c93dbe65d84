//! Concurrently written values (siblings), in keyspaces with `rule=siblings`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::request::{Reply, Request};
use rkv_messages::siblings::{SIBLINGS_SERVICE, SiblingsOp, SiblingsReply, SiblingsRequest};
use rkv_quorum::clock::Timestamp;

use crate::client::{Client, unexpected_reply};
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::error::{Error, Result};
use crate::outcome::{Outcome, ReadOptions, WriteOptions};

/// The causal context of a read: identifies the values that it returned. A write that passes the
/// context replaces those values. The default context replaces none.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct CausalContext(String);

#[doc(hidden)]
pub use crate::compat::siblings_names::*;

/// All values of a key, and their context.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Siblings {
    /// The values, newest first. Empty if the key does not exist.
    pub values: Vec<Bytes>,
    /// Pass this to a write to replace these values.
    pub context: CausalContext,
}

/// # Siblings
impl Client {
    /// Reads all concurrent values of a key, in a keyspace with `rule=siblings`. Values of more than
    /// 32 MiB in total take several requests, each with its own timeout.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = rkv_client::TestCluster::start(1).await?;
    /// // As `rkv keyspace create carts rule=siblings` does.
    /// cluster.create_keyspace("carts", &[("rule", "siblings")]).await?;
    /// let carts = cluster.client().await?.keyspace("carts");
    /// let none = Default::default();
    /// carts.put_sibling("ann", "figs", &none).await?;
    /// carts.put_sibling("ann", "nuts", &none).await?;
    ///
    /// let seen = carts.get_siblings("ann").await?;
    /// assert_eq!(seen.values, ["nuts", "figs"]);
    /// carts.put_sibling("ann", "figs, nuts", &seen.context).await?;
    /// assert_eq!(carts.get_siblings("ann").await?.values, ["figs, nuts"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_siblings(&self, key: impl AsRef<[u8]>) -> Result<Siblings> {
        let got = self.get_siblings_with(key, &ReadOptions::default()).await;
        got.map(|got| got.value)
    }

    /// Like [`get_siblings`](Client::get_siblings), with explicit options.
    pub async fn get_siblings_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Outcome<Siblings>> {
        let (mut values, mut context) = (BTreeMap::<Timestamp, Bytes>::new(), String::new());
        loop {
            let request = SiblingsRequest {
                n: options.n,
                answers: options.r,
                owners: options.pr,
                except: Some(context),
                ..self.siblings_request(SiblingsOp::Get, &CausalContext::default())
            };
            let reply = self.run_siblings(key.as_ref(), request, Bytes::new(), options.timeout);
            let reply = reply.await?;
            for (stamp, value) in reply.context.split(',').zip(reply.values) {
                let invalid = |_| Error::Value(format!("invalid context {:?}", reply.context));
                values.insert(stamp.parse().map_err(invalid)?, value);
            }
            context = reply.context;
            if reply.omitted == 0 {
                let siblings = Siblings {
                    values: values.into_values().rev().collect(),
                    context: CausalContext(context),
                };
                return Ok(Outcome::finished(siblings, reply.replicas));
            }
        }
    }

    /// Replaces the values that `context` covers with `value`, and keeps all others as siblings.
    /// Returns the context of the new value.
    pub async fn put_sibling(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: &CausalContext,
    ) -> Result<CausalContext> {
        let options = WriteOptions::default();
        let put = self.put_sibling_with(key, value, context, &options).await;
        put.map(|put| put.value)
    }

    /// Like [`put_sibling`](Client::put_sibling), with explicit options. A TTL applies to the key
    /// with all its values.
    pub async fn put_sibling_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: &CausalContext,
        options: &WriteOptions,
    ) -> Result<Outcome<CausalContext>> {
        let siblings_request = self.write_request(SiblingsOp::Put, context, options);
        let reply = self.run_siblings(
            key.as_ref(),
            siblings_request,
            value.into(),
            options.timeout,
        );
        let reply = reply.await?;
        Ok(Outcome::finished(
            CausalContext(reply.context),
            reply.replicas,
        ))
    }

    /// Deletes only the values that `context` covers.
    pub async fn delete_siblings(
        &self,
        key: impl AsRef<[u8]>,
        context: &CausalContext,
    ) -> Result<()> {
        let options = WriteOptions::default();
        let siblings_request = self.write_request(SiblingsOp::Delete, context, &options);
        let reply = self.run_siblings(key.as_ref(), siblings_request, Bytes::new(), None);
        reply.await.map(drop)
    }

    fn siblings_request(&self, deed: SiblingsOp, context: &CausalContext) -> SiblingsRequest {
        SiblingsRequest {
            deed,
            keyspace: self.space(),
            context: context.0.clone(),
            ttl_ms: None,
            n: None,
            answers: None,
            owners: None,
            except: None,
        }
    }

    fn write_request(
        &self,
        deed: SiblingsOp,
        context: &CausalContext,
        options: &WriteOptions,
    ) -> SiblingsRequest {
        SiblingsRequest {
            ttl_ms: options.ttl.map(|ttl| ttl.as_millis() as u64),
            n: options.n,
            answers: options.w,
            owners: options.pw,
            ..self.siblings_request(deed, context)
        }
    }

    async fn run_siblings(
        &self,
        key: &[u8],
        siblings_request: SiblingsRequest,
        value: Bytes,
        timeout: Option<Duration>,
    ) -> Result<SiblingsReply> {
        let key = Bytes::copy_from_slice(key);
        let command = rmp_serde::to_vec_named(&siblings_request);
        let command = command.map_err(|error| Error::Value(error.to_string()))?;
        let operation = Operation {
            name: match siblings_request.deed {
                SiblingsOp::Get => "get_siblings",
                SiblingsOp::Put => "put_sibling",
                SiblingsOp::Delete => "delete_siblings",
            },
            key: key.clone(),
            written: WrittenKeys::one(self.space().as_deref(), &key),
            request: Request::Custom {
                service: SIBLINGS_SERVICE.to_owned(),
                key,
                command: command.into(),
            },
            value,
            leader_scope: None,
            target: None,
            is_repeatable: siblings_request.deed == SiblingsOp::Get,
            timeout: self.timeout_for(timeout)?,
        };
        match self.run(&operation).await? {
            (Reply::Custom { .. }, reply) => rkv_ring::msgpack::from_slice(&reply)
                .map_err(|_| operation.bad_reply(unexpected_reply())),
            _ => Err(operation.bad_reply(unexpected_reply())),
        }
    }
}
