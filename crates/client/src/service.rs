//! Calls that also return which node and partition answered.

use std::time::Duration;

use bytes::Bytes;
use rkv_messages::machine::BODY_FROM;
use rkv_messages::request::{Reply, Request};
use rkv_quorum::outcome::{ReplicaResult, ResultWord};
use rkv_ring::{NodeName, Partition};

use crate::client::{Client, another_answer};
use crate::error::{Error, Result};
use crate::operation::Operation;
use crate::outcome::{Outcome, ReadOptions, WriteOptions};

/// A result, the node of the first replica that gave it, and its partition.
pub type Located<T> = (T, NodeName, Partition);

/// A [`Client`] that tells who answered. Made by [`Client::service`].
#[derive(Debug, Clone)]
pub struct Service {
    client: Client,
}

impl Service {
    pub(crate) fn new(client: Client) -> Service {
        Service { client }
    }

    /// As [`Client::put`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Located<()>, Error> {
        let options = WriteOptions::default();
        located(self.client.put_with(key, value, &options).await?).map_err(Error::after_write)
    }

    /// As [`Client::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Located<Option<Bytes>>, Error> {
        located(self.client.get_with(key, &ReadOptions::default()).await?)
    }

    /// As [`Client::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Located<()>, Error> {
        let options = WriteOptions::default();
        located(self.client.delete_with(key, &options).await?).map_err(Error::after_write)
    }

    /// Has a service of the nodes' own program carry out a command on `key`. What the command means is between the service and its
    /// callers. What it wrote is on a majority of the key's owners before the answer comes.
    pub async fn call(
        &self,
        service: &str,
        key: impl AsRef<[u8]>,
        command: impl AsRef<[u8]>,
    ) -> Result<Located<Bytes>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let command = Bytes::copy_from_slice(command.as_ref());
        let asked = (service.to_owned(), key, command);
        self.client.command("call", asked, false, None).await
    }

    /// As [`Client::ping`].
    pub async fn ping(&self, value: i64) -> Result<Located<i64>, Error> {
        let key = Bytes::from(format!("ping{value}"));
        let asked = ("ping".to_owned(), key, Bytes::from(value.to_string()));
        let (answer, node, partition) = self.client.command("ping", asked, true, None).await?;
        let text = std::str::from_utf8(&answer).ok();
        let pong = text.and_then(|text| text.parse().ok());
        let pong = pong.ok_or_else(|| Error::Protocol(format!("{node} answered no number")))?;
        Ok((pong, node, partition))
    }
}

impl Client {
    /// Has a service carry out a command: its name, the key that decides where, and the command.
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
        let is_long = name == "machine" && command.len() > BODY_FROM;
        let (command, value) = match is_long {
            true => (Bytes::new(), command),
            false => (command, Bytes::new()),
        };
        let led = (name == "machine").then(|| Bytes::copy_from_slice(service.as_bytes()));
        let operation = Operation {
            name,
            led,
            key: routed,
            request: Request::Custom {
                service,
                key,
                command,
            },
            value,
            is_repeatable,
            timeout: self.within(timeout)?,
        };
        match self.run(&operation).await? {
            (
                Reply::Custom {
                    node,
                    partition,
                    answer,
                },
                body,
            ) => {
                let answer = if answer.is_empty() { body } else { answer };
                Ok((answer, node, partition))
            }
            _ => Err(operation.bad_reply(another_answer())),
        }
    }
}

fn located<V>(outcome: Outcome<V>) -> Result<Located<V>, Error> {
    let Outcome { value, result, .. } = outcome;
    let has_answered =
        |replica: &&ReplicaResult| matches!(replica.result, ResultWord::Ok | ResultWord::NotFound);
    let first = result.iter().find(has_answered).or(result.first());
    let first = first.ok_or_else(|| Error::Protocol("an outcome of no replica".to_owned()))?;
    Ok((value, first.node.clone(), first.partition))
}
