//! The client's end of a tunnelled Redis connection. [`rkv_messages::tunnel`] describes the
//! protocol.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rkv_messages::request;
use rkv_messages::tunnel::{
    EVENTS_DISABLED, NO_REDIS, TUNNEL_SERVICE, TunnelMode, TunnelRequest, TunnelState,
};
use rkv_resp::{Reply, ReplyLimits, ReplyParser};
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_ring::{NodeName, Slot};
use tokio::time::{Instant, timeout_at};

use super::Redis;
use super::command::Input;
use crate::client::{Client, unexpected_reply};
use crate::dispatch::calls::Response;
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::dispatch::survey::cut_off_text;
use crate::dispatch::target::Target;
use crate::error::{Error, Result};

/// How long the node holds a request while there is no output.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// A Redis connection to one node. Dropping it closes the connection. It must be dropped if a call
/// fails or is cancelled.
pub(super) struct Tunnel {
    client: Client,
    timeout: Duration,
    node: NodeName,
    /// The tunnel fails if its node is cut off from this.
    target: Target,
    state: TunnelState,
    /// Whether the node closes the tunnel on its own.
    is_complete: bool,
    output: BytesMut,
    parser: ReplyParser,
}

/// A failed request on a tunnel.
pub(super) struct Failure {
    error: Error,
    /// Whether the node may have received the request's input.
    was_sent: bool,
}

impl Tunnel {
    /// Opens a tunnel to any available node, sends `input`, and returns its replies.
    pub(super) async fn open(
        redis: &Redis,
        mode: TunnelMode,
        input: &Input,
    ) -> Result<(Tunnel, Vec<Reply>)> {
        let (client, timeout) = (redis.client.clone(), redis.timeout()?);
        let deadline = Instant::now() + timeout;
        let keyspace = client.space();
        let target = Target {
            keyspace: Some(keyspace.as_deref().unwrap_or(DEFAULT_NAME).to_owned()),
            slot: input.key.as_deref().map(Slot::of),
        };
        let written = WrittenKeys::all(keyspace.as_deref(), &input.written_keys);
        let request = TunnelRequest::Open { keyspace, mode };
        let any_key = || client.shared().calls.number().to_string().into();
        let operation = Operation {
            key: input.key.clone().unwrap_or_else(any_key),
            target: Some(target.clone()),
            value: input.bytes.clone(),
            is_repeatable: input.is_repeatable,
            written,
            ..Operation::of_service("redis", TUNNEL_SERVICE, &request, timeout)?
        };
        let (reply, output) = client.run(&operation).await.map_err(|error| match error {
            // These are temporary only while a node starts, which the retries have covered.
            Error::Again { reason, message } if [NO_REDIS, EVENTS_DISABLED].contains(&&*reason) => {
                Error::Invalid { reason, message }
            }
            error => error.if_unsupported("Redis commands from a Rust client"),
        })?;
        let (node, state) = decode(reply).map_err(|error| operation.bad_reply(error))?;
        let mut tunnel = Tunnel {
            client,
            timeout,
            node,
            target,
            state,
            is_complete: false,
            output: output.into(),
            parser: ReplyParser::new(ReplyLimits::default()),
        };
        let replies = tunnel.replies(input, Some(deadline)).await?;
        tunnel.is_complete = mode == TunnelMode::OneShot;
        Ok((tunnel, replies))
    }

    /// Sends commands and returns their replies.
    pub(super) async fn call(&mut self, input: &Input) -> Result<Vec<Reply>> {
        self.call_since(input, Instant::now()).await
    }

    /// Like [`call`](Tunnel::call), as a later step of an operation that began at `started`.
    pub(super) async fn call_since(
        &mut self,
        input: &Input,
        started: Instant,
    ) -> Result<Vec<Reply>> {
        let deadline = (!input.may_block).then(|| started + self.timeout);
        if !input.is_repeatable {
            self.client.writes.add();
        }
        let sent = self.exchange(input.bytes.clone(), deadline).await;
        sent.map_err(|failure| match failure.was_sent {
            true => after_sending(input, failure.error),
            false => failure.error,
        })?;
        self.replies(input, deadline).await
    }

    async fn replies(&mut self, input: &Input, deadline: Option<Instant>) -> Result<Vec<Reply>> {
        let mut replies = Vec::with_capacity(input.len());
        while replies.len() < input.len() {
            match self.buffered_reply() {
                Ok(Some(reply)) => replies.push(reply),
                Ok(None) => {
                    let received = self.receive(deadline).await;
                    received.map_err(|error| after_sending(input, error))?;
                }
                Err(error) => return Err(after_sending(input, error)),
            }
        }
        self.client
            .writes
            .remove_if(|| input.was_rejected(&replies));
        Ok(replies)
    }

    /// Returns the next reply or Pub/Sub message, if it has arrived.
    pub(super) fn buffered_reply(&mut self) -> Result<Option<Reply>> {
        let reply = self.parser.next(&mut self.output);
        reply.map_err(|error| Error::Protocol(error.to_string()))
    }

    /// Waits for more output. Returns after [`POLL_TIMEOUT`] if there is none.
    pub(super) async fn receive(&mut self, deadline: Option<Instant>) -> Result<()> {
        let received = self.exchange(Bytes::new(), deadline).await;
        received.map_err(|failure| failure.error)
    }

    /// Returns how often the node has seen another node fail or return.
    pub(super) fn peer_changes(&self) -> u64 {
        self.state.peer_changes
    }

    async fn exchange(&mut self, input: Bytes, deadline: Option<Instant>) -> Result<(), Failure> {
        let lost = || Error::Unreachable(format!("the Redis connection to {} was lost", self.node));
        let failure = |was_sent| move |error| Failure { error, was_sent };
        let (not_sent, sent) = (failure(false), failure(true));
        if self.state.is_closed {
            return Err(not_sent(lost()));
        }
        let request = TunnelRequest::Exchange { id: self.state.id };
        // The node executes input only within the timeout of its request.
        let timeout = match (input.is_empty(), deadline) {
            (true, _) => POLL_TIMEOUT,
            (false, Some(deadline)) => deadline.saturating_duration_since(Instant::now()),
            (false, None) => self.timeout,
        };
        let operation = Operation::of_service("redis", TUNNEL_SERVICE, &request, timeout);
        let operation = Operation {
            value: input,
            ..operation.map_err(not_sent)?
        };
        let dispatcher = &self.client.inner().dispatcher;
        let Some(pending) = dispatcher.send_to(&self.node, &operation) else {
            return Err(not_sent(lost()));
        };
        let deadline = deadline.unwrap_or_else(|| Instant::now() + POLL_TIMEOUT + self.timeout);
        let (splits, nodes) = (&dispatcher.shared.splits, [&self.node]);
        let response = tokio::select! {
            biased;
            response = timeout_at(deadline, pending.response()) => response,
            () = splits.wait_until_cut_off(&nodes, Instant::now(), || self.target.clone()) => {
                return Err(sent(Error::Unreachable(cut_off_text(&self.node))));
            }
        };
        match response {
            Ok(Response::Reply(_, reply, output)) => match *reply {
                request::Reply::Refused(error) => Err(not_sent((*error).into())),
                reply => {
                    self.state = decode(reply).map_err(sent)?.1;
                    self.output.extend_from_slice(&output);
                    Ok(())
                }
            },
            Ok(Response::NotSent) => Err(not_sent(lost())),
            Ok(Response::Lost) => Err(sent(lost())),
            Err(_) => Err(sent(Error::Timeout(self.timeout))),
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        if self.is_complete || self.state.is_closed {
            return;
        }
        let request = TunnelRequest::Close { id: self.state.id };
        if let Ok(close) = Operation::of_service("redis", TUNNEL_SERVICE, &request, self.timeout) {
            // The caller may be outside any runtime. If this message is lost, so is the connection
            // that the tunnel belongs to.
            let inner = self.client.inner();
            let _runtime = inner.runtime.enter();
            drop(inner.dispatcher.send_to(&self.node, &close));
        }
    }
}

/// Adapts an error that occurred after the node may have received `input`.
fn after_sending(input: &Input, error: Error) -> Error {
    match (input.is_repeatable, error) {
        (true, error) => error,
        (false, Error::Unreachable(text)) => Error::Unknown(text),
        (false, error) => Error::Unknown(error.to_string()),
    }
}

fn decode(reply: request::Reply) -> Result<(NodeName, TunnelState)> {
    let request::Reply::Custom { node, answer, .. } = reply else {
        return Err(unexpected_reply());
    };
    let state = rkv_ring::msgpack::from_slice(&answer).map_err(|_| unexpected_reply())?;
    Ok((node, state))
}
