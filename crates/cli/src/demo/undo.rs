//! The step that undoes a FLUSHALL from a continuous backup.

use std::path::Path;
use std::time::Duration;

use rkv_api::backup::BackupStatus;
use rkv_backup::time;
use rkv_config::backup::Location;
use rkv_resp::Reply;
use serde_json::json;

use super::nodes::BACKUP_DIR;
use super::{Demo, SETTLE_TIMEOUT, connection_failure, resp};
use crate::api::RESPONSE_TIMEOUT;
use crate::backup::continuous::ContinuousBackup;
use crate::backup::continuous::restore::{self, RestoreOptions};
use crate::failure::Failure;
use crate::now_ms;

/// The number of keys that are written after the base, so that only the log has them.
const ORDERS: usize = 200;
/// The time between the last write, the restored time and the FLUSHALL.
const MARGIN: Duration = Duration::from_millis(250);

impl Demo<'_> {
    /// Starts a continuous backup, flushes database 1, and restores the moment before.
    pub(super) fn undo_flushall(&mut self, dir: &Path) -> Result<(), Failure> {
        let (api, mut redis) = (self.nodes.api(0), self.nodes.redis(0)?);
        let mut call = |words: &[&str]| redis.call(words).map_err(connection_failure);
        call(&["SELECT", "1"])?;
        call(&["SET", "shop", "open"])?;
        api.post("/v1/backup/start", &json!({}), RESPONSE_TIMEOUT)?;
        let first_ms =
            |status: &BackupStatus| status.keyspaces.iter().map(|it| it.from_ms).min()?;
        let status = self.poll_within(
            SETTLE_TIMEOUT,
            || api.get_json("/v1/backup"),
            |it| first_ms(it).is_some(),
        )?;
        let first = first_ms(&status).map(time::format);
        let observed = first.as_deref().unwrap_or("no time");
        self.check(
            "continuous backup started, restorable from",
            observed,
            first.is_some(),
        )?;

        let orders = Vec::from_iter((0..ORDERS).map(|i| format!("order{i}")));
        for order in &orders {
            call(&["HSET", order, "id", order])?;
        }
        let keys = resp::text(&call(&["DBSIZE"])?).unwrap_or_default();
        std::thread::sleep(MARGIN);
        let at_ms = now_ms();
        std::thread::sleep(MARGIN);
        call(&["FLUSHALL"])?;
        let remaining = resp::text(&call(&["DBSIZE"])?).unwrap_or_default();
        self.check(
            "keys in database 1 after FLUSHALL",
            format!("{remaining} of {keys}"),
            remaining == "0",
        )?;

        let backup = ContinuousBackup::open(&Location::Directory(dir.join(BACKUP_DIR)))?;
        let backup = backup.ok_or_else(|| Failure::internal("the backup has disappeared"))?;
        let options = RestoreOptions {
            at_ms: Some(at_ms),
            keyspace: Some(rkv_ring::keyspace::STRONG_NAME),
            ..RestoreOptions::default()
        };
        restore::run(*self.output, &api, &backup, options)?;
        let restored = resp::text(&call(&["DBSIZE"])?).unwrap_or_default();
        let description = format!("keys after restore --at {}", time::format(at_ms));
        self.check(
            &description,
            format!("{restored} of {keys}"),
            restored == keys,
        )?;
        let mut correct = 0;
        for order in &orders {
            correct += usize::from(call(&["HGET", order, "id"])? == Reply::bulk(order.clone()));
        }
        self.check(
            "last writes before the FLUSHALL readable",
            format!("{correct} of {ORDERS}"),
            correct == ORDERS,
        )
    }
}
