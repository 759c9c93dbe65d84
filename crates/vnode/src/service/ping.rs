//! A minimal service: `ping` returns its integer argument plus one.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::Partition;

use crate::service::{Context, Decision, Merged, Service, Vnode};

/// The ID of the ping service.
pub const PING: ServiceId = ServiceId(0);

/// The ping service. It stores no entries.
pub struct Ping;

impl Service for Ping {
    fn id(&self) -> ServiceId {
        PING
    }

    fn name(&self) -> &'static str {
        "ping"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(PingVnode)
    }

    fn has_entries(&self) -> bool {
        false
    }
}

struct PingVnode;

impl Vnode for PingVnode {
    fn handle_command(&mut self, _: &Context<'_>, command: Command, _: Bytes) -> Decision {
        let value = match &command {
            Command::Custom(bytes) => std::str::from_utf8(bytes)
                .ok()
                .and_then(|text| text.parse::<i64>().ok()),
            _ => None,
        };
        let reply = match value.and_then(|value| value.checked_add(1)) {
            Some(pong) => Answer::Custom(Bytes::from(pong.to_string())),
            None => Answer::Failed {
                text: "ping expects an integer below 2^63 - 1".to_owned(),
                maybe_applied: false,
            },
        };
        Decision::Answer(reply, Bytes::new())
    }

    fn merge(&self, _: Option<&Bytes>, _: &Bytes) -> Merged {
        Merged::Unchanged
    }
}
