//! The drivers that use the Rust client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_client::builder::MAX_IN_FLIGHT;
use rkv_client::{Client, Error, Strong};

use super::{Call, Failed, Response, service};
use crate::plan::{BenchError, Driver, Plan, Quorum, ServiceCommands};

/// The clients for one cluster. There is one, unless the workers exceed a client's in-flight limit.
#[derive(Debug)]
pub(crate) struct Clients {
    clients: Vec<Client>,
    api: Api,
}

/// The client API that is measured.
#[derive(Debug, Clone)]
enum Api {
    Plain,
    Quorums(Quorum, Duration),
    Strong,
    Service(Arc<ServiceCommands>),
}

/// One worker's handle.
#[derive(Debug)]
pub(crate) struct NativeConnection {
    client: Client,
    strong: Strong<Bytes>,
    api: Api,
}

impl Clients {
    pub(crate) async fn open(plan: &Plan, seeds: &[String]) -> Result<Clients, BenchError> {
        let mut clients = Vec::new();
        for _ in 0..plan.workers.div_ceil(MAX_IN_FLIGHT) {
            let mut builder = Client::builder()
                .seeds(seeds)
                .name("bench")
                .timeout(plan.timeout);
            if let Some(secret) = &plan.secret {
                builder = builder.secret(secret);
            }
            let client = builder.build().await;
            clients.push(client.map_err(|error| connect_error(&error, seeds))?);
        }
        let api = match (plan.driver, &plan.service) {
            (Driver::Quorum, _) => Api::Quorums(plan.quorum, plan.timeout),
            (Driver::Strong, _) => Api::Strong,
            (Driver::Service, Some(commands)) => Api::Service(Arc::new(commands.clone())),
            _ => Api::Plain,
        };
        Ok(Clients { clients, api })
    }

    pub(crate) fn connection(&self, worker: usize) -> NativeConnection {
        let client = self.clients[worker % self.clients.len()].clone();
        NativeConnection {
            strong: client.strong("strong"),
            client,
            api: self.api.clone(),
        }
    }
}

fn connect_error(error: &Error, seeds: &[String]) -> BenchError {
    let text = format!(
        "{}: {error} (this driver needs peer addresses: see listen.peer)",
        seeds.join(", ")
    );
    match error {
        Error::Invalid { .. } => BenchError::Usage(text),
        Error::TurnedAway(_) => BenchError::Failed(text),
        _ => BenchError::Unreachable(text),
    }
}

impl NativeConnection {
    pub(crate) async fn call(&mut self, call: &Call) -> Result<Response, Failed> {
        let (client, key) = (&self.client, call.key.as_bytes());
        let reply = match (&call.put, &self.api) {
            (_, Api::Service(commands)) => service::call(client, commands, call).await,
            (None, Api::Plain) => client.get(key).await.map(Response::Got),
            (None, &Api::Quorums(Quorum { n, r, .. }, timeout)) => {
                let got = client.get_quorum(key, n, r, timeout).await;
                got.map(|got| Response::Got(got.value))
            }
            (None, Api::Strong) => self.strong.get(key).await.map(Response::Got),
            (Some(value), Api::Strong) => self.strong.put(key, value).await.map(|()| Response::Put),
            (Some(value), Api::Plain) => {
                let put = client.put(key, value.clone()).await;
                put.map(|()| Response::Put)
            }
            (Some(value), &Api::Quorums(Quorum { n, w, .. }, timeout)) => {
                let put = client.put_quorum(key, value.clone(), n, w, timeout).await;
                put.map(|_| Response::Put)
            }
        };
        reply.map_err(Failed::from)
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::new(kind(&error), error.to_string())
    }
}

/// Returns the category under which `error` is counted: the node's reason, if it gave one.
fn kind(error: &Error) -> String {
    match error {
        Error::Invalid { reason, .. } | Error::Again { reason, .. } => reason.clone(),
        Error::QuorumNotMet(error) => error.kind.clone(),
        Error::Redis { code, .. } => code.clone(),
        Error::NoLeader => "no_leader".to_owned(),
        Error::Unreachable(_) => "unreachable".to_owned(),
        Error::TurnedAway(_) => "turned_away".to_owned(),
        Error::Unknown(_) => "unknown".to_owned(),
        Error::Timeout(_) => "timeout".to_owned(),
        Error::Refused(_) => "refused".to_owned(),
        Error::Value(_) => "wrong_value".to_owned(),
        _ => "protocol".to_owned(),
    }
}
