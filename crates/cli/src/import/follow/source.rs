//! The commands that inspect and fence the source.

use rkv_records::commands::text;
use rkv_resp::Reply;

use super::info::Info;
use super::position::Fence;
use crate::failure::{Failure, Kind};
use crate::import::redis::{Redis, words};

/// A value of `min-replicas-to-write` that no server meets.
const FENCE_REPLICAS: u64 = 1_000;

impl Redis {
    /// Runs `INFO section`.
    pub(super) fn info(&mut self, section: &str) -> Result<Info, Failure> {
        Ok(match self.call(&words(&format!("INFO {section}")))? {
            Reply::Bulk(text) => Info::parse(&String::from_utf8_lossy(&text)),
            _ => Info::parse(""),
        })
    }

    fn setting(&mut self, name: &str) -> Result<u64, Failure> {
        let reply = self.call(&words(&format!("CONFIG GET {name}")));
        let reply =
            reply.map_err(|it| it.about(&format!("cannot read {name} for the cut-over"), None))?;
        let value = match &reply {
            Reply::Array(pair) => pair.get(1).and_then(text),
            _ => None,
        };
        value
            .and_then(|it| str::from_utf8(&it).ok()?.parse().ok())
            .ok_or_else(|| {
                let text = format!("the Redis server at {} has no setting {name}", self.host);
                Failure::new(Kind::Refused, "redis", text)
            })
    }

    /// Returns the settings that [`Redis::fence`] will replace.
    pub(super) fn unfenced_settings(&mut self) -> Result<Fence, Failure> {
        Ok(Fence {
            host: self.host.clone(),
            min_replicas: self.setting("min-replicas-to-write")?,
            was_disabled: self.setting("min-replicas-max-lag")? == 0,
        })
    }

    /// Makes the source refuse writes with NOREPLICAS. CLIENT PAUSE would only delay them.
    pub(super) fn fence(&mut self, fence: &Fence) -> Result<(), Failure> {
        let lag = if fence.was_disabled {
            " min-replicas-max-lag 10"
        } else {
            ""
        };
        let command = format!("CONFIG SET min-replicas-to-write {FENCE_REPLICAS}{lag}");
        self.call(&words(&command)).map(drop)
    }

    pub(super) fn is_fenced(&mut self) -> Result<bool, Failure> {
        Ok(self.setting("min-replicas-to-write")? == FENCE_REPLICAS
            && self.setting("min-replicas-max-lag")? > 0)
    }

    /// Restores the settings, unless someone else has lifted the fence.
    pub(super) fn unfence(&mut self, fence: &Fence) -> Result<(), Failure> {
        if self.setting("min-replicas-to-write")? == FENCE_REPLICAS {
            self.call(&words(&fence.undo_command()))?;
        }
        Ok(())
    }

    /// Sends the command that restores the settings, without waiting. A frozen source that has yet
    /// to execute the fence then lifts it right afterwards.
    pub(super) fn send_unfence(&mut self, fence: &Fence) {
        // The caller confirms the result on a new connection.
        self.send_only(words(&fence.undo_command()));
    }
}
