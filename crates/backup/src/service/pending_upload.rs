//! Waits until the backup has a keyspace's writes, before its log is deleted with the keyspace.

use std::sync::Arc;
use std::time::Duration;

use rkv_changes::mirror::{self, MirrorError};
use rkv_changes::{Position, Reader, Transport};
use rkv_feed::sites::{fence, fence_by_time};

use super::BackupService;
use super::node_host::Message;
use crate::CONSUMER;
use crate::catalog::Definition;
use crate::error::BackupError;
use crate::host::Host;

/// The limit on the wait. It is half of the command line's timeout.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL_MS: u64 = 100;
/// The time between two requests for an upload, which may be lost.
const REQUEST_INTERVAL_MS: u64 = 1_000;

impl BackupService {
    /// Makes the drops that Rust clients request wait for this service.
    pub(super) fn connect_gate(self: &Arc<Self>) {
        let service = Arc::downgrade(self);
        let gate = self.host.strong.backup_gate();
        gate.connect(Box::new(move |name| {
            let service = service.upgrade();
            Box::pin(async move {
                let service = service.ok_or("the node is stopping")?;
                let result = service.await_upload(&name).await;
                result.map_err(|error| error.to_string())
            })
        }));
    }

    /// Waits until the store has the writes that a keyspace has acknowledged so far. Returns at once
    /// if the backup does not cover the keyspace.
    #[doc(hidden)]
    pub async fn await_upload(&self, name: &str) -> Result<(), BackupError> {
        let mut keyspaces = self.host.catalog().used().into_iter();
        let Some(keyspace) = keyspaces.find(|it| it.name == name && self.is_enabled()) else {
            return Ok(());
        };
        let mut cause = String::new();
        let upload = async {
            while let Err(error) = self.try_await_upload(&keyspace).await {
                cause = format!(" ({error})");
                self.host.sleep(POLL_INTERVAL_MS).await;
            }
        };
        let result = tokio::time::timeout(TIMEOUT, upload).await;
        result.map_err(|_| {
            BackupError::Refused(format!(
                "the continuous backup has not caught up with {name} within {} s{cause}",
                TIMEOUT.as_secs()
            ))
        })
    }

    async fn try_await_upload(&self, keyspace: &Definition) -> Result<(), MirrorError> {
        let log = self.host.transport(&keyspace.name);
        let Some(last_write) = self.last_write(keyspace, &log).await? else {
            return Ok(());
        };
        let (mut reader, mut request_due_ms) = (Reader::new(log), 0);
        loop {
            let consumers = reader.status().await?.consumers;
            let backup = consumers.iter().find(|consumer| consumer.name == CONSUMER);
            let uploaded = backup.and_then(|consumer| consumer.acknowledged);
            // A restore leaves out the records of the last millisecond.
            if uploaded.is_some_and(|position| position.ms > last_write.ms) {
                return Ok(());
            }
            if self.host.now_ms() >= request_due_ms {
                request_due_ms = self.host.now_ms() + REQUEST_INTERVAL_MS;
                self.broadcast(Message::Audit);
            }
            self.host.sleep(POLL_INTERVAL_MS).await;
        }
    }

    /// Returns a position that includes all acknowledged writes. `None` if a restore is filling the
    /// keyspace, which then has no writes of clients and is not uploaded.
    async fn last_write(
        &self,
        keyspace: &Definition,
        log: &Arc<dyn Transport>,
    ) -> Result<Option<Position>, MirrorError> {
        if !keyspace.is_quorum() {
            if mirror::status(log).await?.is_mirror() {
                return Ok(None);
            }
            return Ok(Some(Reader::new(log.clone()).status().await?.last));
        }
        let (feed, view) = (self.host.strong.feed()?, self.host.node_core.view());
        let position = match view.peers().all(|peer| view.is_up(peer)) {
            true => fence(&*feed, keyspace.number).await?,
            false => fence_by_time(&*feed, keyspace.number).await?,
        };
        Ok(Some(position))
    }
}
