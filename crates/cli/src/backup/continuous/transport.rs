//! Sends the steps of a restore to a keyspace through a node's HTTP API.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_api::backup::RestoreStepReply;
use rkv_changes::{Endpoint, Error, Transport};

use crate::api::retry::is_transient;
use crate::api::{Node, RESPONSE_TIMEOUT};

struct RestoreTransport {
    node: Node,
    keyspace: String,
    created_at: Instant,
}

/// Returns a transport for the endpoints of a mirror.
pub(super) fn to(node: &Node, keyspace: &str) -> Arc<dyn Transport> {
    Arc::new(RestoreTransport {
        node: node.clone(),
        keyspace: keyspace.to_owned(),
        created_at: Instant::now(),
    })
}

impl Transport for RestoreTransport {
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let (node, keyspace, slot) = (self.node.clone(), self.keyspace.clone(), slot.to_string());
        let request = move || {
            if endpoint == Endpoint::Log {
                return Err(Error::Failed(
                    "a restore cannot read the change log".to_owned(),
                ));
            }
            let query = [("keyspace", keyspace.as_str()), ("slot", slot.as_str())];
            let response = node.write("/v1/restore/step", &query, &body, RESPONSE_TIMEOUT);
            match response.and_then(|it| it.read::<RestoreStepReply>()) {
                Ok(reply) => BASE64_STANDARD
                    .decode(reply.status_base64)
                    .map(Bytes::from)
                    .map_err(failed),
                Err(failure) if is_transient(&failure) => Err(Error::Unavailable(failure.message)),
                Err(failure) => Err(failed(failure)),
            }
        };
        Box::pin(async { tokio::task::spawn_blocking(request).await.map_err(failed)? })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
    }

    fn now_ms(&self) -> u64 {
        self.created_at.elapsed().as_millis() as u64
    }
}

fn failed(error: impl ToString) -> Error {
    Error::Failed(error.to_string())
}
