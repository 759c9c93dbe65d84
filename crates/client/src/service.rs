//! Service calls, and key-value calls that also return the node and partition that replied.

use std::time::Duration;

use bytes::Bytes;
use rkv_messages::machine::MAX_HEADER_COMMAND_BYTES;
use rkv_messages::request::{Reply, Request};
use rkv_messages::service::{
    ALREADY_APPLIED, ServiceOp, ServiceRequest, VNODES_SERVICE, pack, unpack,
};
use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus};
use rkv_ring::{NodeName, Partition, Slot};

use crate::client::{Client, unexpected_reply};
use crate::coverage::{Coverage, CoverageOptions};
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::dispatch::target::Target;
use crate::error::{Error, Result};
use crate::machine::Merging;
use crate::outcome::{Outcome, ReadOptions, WriteOptions};
use crate::typed::{decode, encode};

/// A result, with the node and partition of the first replica that returned it.
pub type Located<T> = (T, NodeName, Partition);

/// Options of one call of a user-defined service.
///
/// In a cluster with fewer nodes than replicas, `w` is capped at the number of distinct owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CallOptions {
    /// Restricts the call to the first `n` replicas of the key. The others receive its writes
    /// later, through anti-entropy.
    pub n: Option<u32>,
    /// The number of owners to wait for. The default is a majority of `n`; a call that executes on
    /// one owner then also waits for all other reachable ones.
    pub w: Option<u32>,
    /// The timeout of the call. `None` uses the client's timeout.
    pub timeout: Option<Duration>,
    /// See [`request_id`](CallOptions::request_id()).
    pub request_id: Option<u128>,
    /// See [`sloppy`](CallOptions::sloppy).
    pub is_sloppy: bool,
}

impl CallOptions {
    /// Restricts the call to the first `n` replicas of the key.
    pub fn n(mut self, n: u32) -> CallOptions {
        self.n = Some(n);
        self
    }

    /// Sets the number of owners to wait for.
    pub fn w(mut self, w: u32) -> CallOptions {
        self.w = Some(w);
        self
    }

    /// Sets the timeout of the call.
    pub fn timeout(mut self, timeout: Duration) -> CallOptions {
        self.timeout = Some(timeout);
        self
    }

    /// Makes a call of a `Handler` safe to repeat after any error. For `delete.grace_s` after it has
    /// succeeded, a call with the same key and ID executes nothing and returns the same reply.
    ///
    /// If that reply was deferred or exceeds 4 KiB, the repetition fails instead, with an error for
    /// which [`Error::is_already_applied`] holds. The call needs a majority quorum, and cannot be
    /// sloppy.
    pub fn request_id(mut self, id: u128) -> CallOptions {
        self.request_id = Some(id);
        self
    }

    /// Lets fallbacks store the call's writes for the owners that are down, and count towards `w`.
    ///
    /// The call runs on the first live owner, whose entries may lack recent writes, so concurrent
    /// updates can be lost. It cannot use timers or messages. With no owner up, it runs on a
    /// fallback if [`Handler::runs_on_fallbacks`](crate::Handler::runs_on_fallbacks) allows that.
    pub fn sloppy(mut self) -> CallOptions {
        self.is_sloppy = true;
        self
    }

    fn has_extras(&self) -> bool {
        self.request_id.is_some() || self.is_sloppy
    }
}

impl Error {
    /// Returns whether an earlier call with this [request ID](CallOptions::request_id()) was applied,
    /// but its reply was not kept. Repeating the call would fail in the same way.
    pub fn is_already_applied(&self) -> bool {
        matches!(self, Error::Unknown(text) if text == ALREADY_APPLIED)
    }
}

/// A [`Client`] whose calls report the replica that replied. Created by [`Client::service`].
#[derive(Debug, Clone)]
pub struct ServiceClient {
    client: Client,
}

#[doc(hidden)]
pub use crate::compat::service_names::*;

impl ServiceClient {
    pub(crate) fn new(client: Client) -> ServiceClient {
        ServiceClient { client }
    }

    /// Like [`Client::put`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Located<()>, Error> {
        let options = WriteOptions::default();
        located(self.client.put_with(key, value, &options).await?).map_err(Error::after_write)
    }

    /// Like [`Client::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Located<Option<Bytes>>, Error> {
        located(self.client.get_with(key, &ReadOptions::default()).await?)
    }

    /// Like [`Client::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Located<()>, Error> {
        let options = WriteOptions::default();
        located(self.client.delete_with(key, &options).await?).map_err(Error::after_write)
    }

    /// Executes `command` on `key` in a user-defined service, which defines the command's format.
    /// The reply is sent once a majority of the key's owners have stored the command's writes.
    pub async fn call(
        &self,
        service: &str,
        key: impl AsRef<[u8]>,
        command: impl AsRef<[u8]>,
    ) -> Result<Located<Bytes>> {
        let options = CallOptions::default();
        self.call_with(service, key, command, &options).await
    }

    /// Like [`call`](ServiceClient::call), with a quorum and a timeout. One owner executes the command,
    /// and replies once `w` of the first `n` owners have stored its writes.
    pub async fn call_with(
        &self,
        service: &str,
        key: impl AsRef<[u8]>,
        command: impl AsRef<[u8]>,
        options: &CallOptions,
    ) -> Result<Located<Bytes>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let command = Bytes::copy_from_slice(command.as_ref());
        let CallOptions {
            n,
            w,
            timeout,
            request_id,
            is_sloppy,
        } = *options;
        if (n, w) == (None, None) && !options.has_extras() {
            let call = (service.to_owned(), key, command);
            return self.client.command("call", call, false, timeout).await;
        }
        let op = match options.has_extras() {
            true => ServiceOp::CallWith {
                n,
                w,
                request_id,
                is_sloppy,
            },
            false => ServiceOp::Call { n, w },
        };
        let call = (key, command);
        self.client.service_op(service, op, call, timeout).await
    }

    /// Executes `command` on each of the first `n` owners of `key`, and returns the first `w`
    /// replies. Fails with [`Error::QuorumNotMet`] if fewer owners execute it.
    ///
    /// Each owner stores only its own writes, and anti-entropy merges them later. Use it to read
    /// from several replicas, or for commands that have the same effect on each.
    pub async fn call_each(
        &self,
        service: &str,
        key: impl AsRef<[u8]>,
        command: impl AsRef<[u8]>,
        options: &CallOptions,
    ) -> Result<Vec<Located<Bytes>>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let command = Bytes::copy_from_slice(command.as_ref());
        if options.has_extras() {
            let message = "`call_each` takes no request ID, and cannot be sloppy";
            return Err(Error::invalid("unsupported", message));
        }
        let CallOptions { n, w, timeout, .. } = *options;
        let (op, call) = (ServiceOp::CallEach { n, w }, (key, command));
        let (replies, _, partition) = self.client.service_op(service, op, call, timeout).await?;
        let replies: Option<Vec<(NodeName, Bytes)>> = unpack(&replies);
        let replies = replies.ok_or_else(|| unexpected_reply().after_write())?;
        let located = |(node, reply)| (reply, node, partition);
        Ok(replies.into_iter().map(located).collect())
    }

    /// Runs `query` on all entries of a user-defined service whose keys start with `prefix`. The
    /// service defines the format of the query and of the results.
    pub fn coverage(
        &self,
        service: &str,
        prefix: impl AsRef<[u8]>,
        query: impl Into<Bytes>,
        options: &CoverageOptions,
    ) -> Coverage<Bytes> {
        let call = (service, prefix.as_ref(), Ok(query.into()));
        self.client.cover(call, options, Ok)
    }

    /// Runs `query` on each state of a merging machine whose key starts with `prefix`, and streams
    /// the keys with their answers. States for which `is_gone` holds are skipped.
    pub fn query_all<M: Merging>(
        &self,
        machine: &str,
        prefix: impl AsRef<[u8]>,
        query: M::Query,
        options: &CoverageOptions,
    ) -> Coverage<(Bytes, M::Answer)> {
        let call = (machine, prefix.as_ref(), encode(&query));
        self.client.cover(call, options, |item| decode(&item))
    }

    /// Like [`Client::ping`].
    pub async fn ping(&self, value: i64) -> Result<Located<i64>, Error> {
        let key = Bytes::from(format!("ping{value}"));
        let call = ("ping".to_owned(), key, Bytes::from(value.to_string()));
        let (reply, node, partition) = self.client.command("ping", call, true, None).await?;
        let text = std::str::from_utf8(&reply).ok();
        let pong = text.and_then(|text| text.parse().ok());
        let pong =
            pong.ok_or_else(|| Error::Protocol(format!("{node} did not reply with a number")))?;
        Ok((pong, node, partition))
    }
}

/// # Byte-oriented services
impl Client {
    /// Returns a handle whose calls also report the node and partition that replied.
    pub fn service(&self) -> ServiceClient {
        ServiceClient::new(self.clone())
    }

    /// Sends `value` through the ring to the `ping` service, which returns `value + 1`.
    pub async fn ping(&self, value: i64) -> Result<i64, Error> {
        self.service().ping(value).await.map(|(pong, ..)| pong)
    }

    /// Executes `command` in `service`. The request is routed by `key`, or by the service name if
    /// the key is empty.
    pub(crate) async fn command(
        &self,
        name: &'static str,
        (service, key, command): (String, Bytes, Bytes),
        is_repeatable: bool,
        timeout: Option<Duration>,
    ) -> Result<Located<Bytes>> {
        let routed = match key.is_empty() {
            true => Bytes::copy_from_slice(service.as_bytes()),
            false => key.clone(),
        };
        let is_long = name == "machine" && command.len() > MAX_HEADER_COMMAND_BYTES;
        let (command, value) = match is_long {
            true => (Bytes::new(), command),
            false => (command, Bytes::new()),
        };
        let leader_scope = (name != "ping").then(|| Bytes::copy_from_slice(service.as_bytes()));
        let operation = Operation {
            name,
            leader_scope,
            target: None,
            key: routed,
            written: WrittenKeys::one(Some(&service), &key),
            request: Request::Custom {
                service,
                key,
                command,
            },
            value,
            is_repeatable,
            timeout: self.timeout_for(timeout)?,
        };
        self.run_custom(&operation).await
    }

    /// Executes a call with quorums, or reads a page of a coverage call.
    pub(crate) async fn service_op(
        &self,
        service: &str,
        op: ServiceOp,
        (key, value): (Bytes, Bytes),
        timeout: Option<Duration>,
    ) -> Result<Located<Bytes>> {
        let is_repeatable = matches!(op, ServiceOp::Cover { .. });
        let has_executor = matches!(op, ServiceOp::Call { .. } | ServiceOp::CallWith { .. });
        let leader_scope = has_executor.then(|| Bytes::copy_from_slice(service.as_bytes()));
        let service = service.to_owned();
        let target = match &op {
            ServiceOp::Cover { range, .. } => Some(Target {
                keyspace: Some(service.clone()),
                slot: Slot::try_from(range.from.slot).ok(),
            }),
            _ => None,
        };
        let operation = Operation {
            name: if is_repeatable { "coverage" } else { "call" },
            leader_scope,
            target,
            key: key.clone(),
            written: WrittenKeys::one(Some(&service), &key),
            request: Request::Custom {
                service: VNODES_SERVICE.to_owned(),
                key,
                command: pack(&ServiceRequest { service, op }),
            },
            value,
            is_repeatable,
            timeout: self.timeout_for(timeout)?,
        };
        match self.run_custom(&operation).await {
            Err(Error::Invalid { reason, message })
                if reason == "no_such_service" && message.contains(VNODES_SERVICE) =>
            {
                let message = "a node does not support quorum and coverage calls; upgrade it";
                Err(Error::invalid("unsupported", message))
            }
            result => result,
        }
    }

    async fn run_custom(&self, operation: &Operation) -> Result<Located<Bytes>> {
        match self.run(operation).await? {
            (
                Reply::Custom {
                    node,
                    partition,
                    answer,
                },
                body,
            ) => {
                let result = if answer.is_empty() { body } else { answer };
                Ok((result, node, partition))
            }
            _ => Err(operation.bad_reply(unexpected_reply())),
        }
    }
}

fn located<V>(outcome: Outcome<V>) -> Result<Located<V>, Error> {
    let Outcome { value, result, .. } = outcome;
    let has_answered = |replica: &&ReplicaResult| {
        matches!(replica.result, ReplicaStatus::Ok | ReplicaStatus::NotFound)
    };
    let first = result.iter().find(has_answered).or(result.first());
    let first = first.ok_or_else(|| Error::Protocol("the reply lists no replicas".to_owned()))?;
    Ok((value, first.node.clone(), first.partition))
}
