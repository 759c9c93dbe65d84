//! The node-wide limit on the output that clients have not read.
//!
//! Replies, Pub/Sub messages, keyspace events, invalidations and the lines of MONITOR count towards
//! it. A message counts once, however many subscribers wait for it. Above the limit, clients are
//! disconnected in the order of [`HeldOutput::eviction_rank`].
//!
//! Disconnecting a client frees its shared messages only if it was their last holder. A scan
//! assumes that it was, and is repeated when the client has gone.
//!
//! [`HeldOutput::eviction_rank`]: super::held_output::HeldOutput::eviction_rank

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Clients;
use crate::stats::Stats;

/// The buffer size that a connection may always use.
pub(crate) const FREE_BYTES: usize = 64 << 10;
/// A scan of the clients is repeated once the use has changed by the limit divided by this.
const RESCAN_DIVISOR: usize = 128;

/// Disconnects clients while their output together exceeds the limit.
pub(crate) struct OutputLimit {
    clients: Weak<Clients>,
    stats: Arc<Stats>,
    /// The `client_buffers` part of the memory budget.
    budget_bytes: usize,
    /// The use at the last scan. Locked during a scan.
    scanned_bytes: Mutex<usize>,
}

impl OutputLimit {
    pub(super) fn new(clients: Weak<Clients>, stats: Arc<Stats>, budget_bytes: usize) -> Self {
        OutputLimit {
            clients,
            stats,
            budget_bytes,
            scanned_bytes: Mutex::new(0),
        }
    }

    fn max_bytes(&self) -> usize {
        self.budget_bytes / 2 * 3
    }

    /// Counts `bytes` of queued output until the result is dropped.
    pub(crate) fn charge(&self, bytes: usize) -> OutputCharge {
        let mut charge = OutputCharge {
            stats: self.stats.clone(),
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }

    /// Enforces the limit after some output has grown.
    pub(crate) fn enforce(&self) {
        let used_bytes = self.stats.client_buffer_bytes();
        if used_bytes <= self.max_bytes() {
            return;
        }
        let mut scanned_bytes = self.scanned_bytes.lock();
        if scanned_bytes.abs_diff(used_bytes) >= self.max_bytes() / RESCAN_DIVISOR {
            *scanned_bytes = used_bytes;
            self.evict();
        }
    }

    /// Enforces the limit after a killed client has released its output.
    pub(super) fn enforce_after_release(&self) {
        *self.scanned_bytes.lock() = 0;
        self.enforce();
    }

    #[cold]
    fn evict(&self) {
        let Some(clients) = self.clients.upgrade() else {
            return;
        };
        let mut candidates = Vec::new();
        let mut unread_bytes = 0;
        let mut releasing_bytes = 0;
        let mut has_oversized_reply = false;
        for client in clients.all() {
            let own_bytes = client.output.unread_bytes().saturating_sub(FREE_BYTES);
            let bytes = own_bytes + client.output.message_bytes();
            if client.is_killed() {
                releasing_bytes += bytes;
            } else if own_bytes > self.budget_bytes && !has_oversized_reply {
                // One such reply is exempt, because it could otherwise never be read.
                has_oversized_reply = true;
                continue;
            } else if bytes > 0 {
                let rank = client.output.eviction_rank(client.since.elapsed());
                candidates.push((rank, bytes, client));
            }
            unread_bytes += own_bytes;
        }
        // Read last, so that the messages of a client that has just gone are not included.
        let used_bytes = unread_bytes + self.stats.queued_output.load(Relaxed);
        candidates.sort_by_key(|(rank, bytes, _)| Reverse((*rank, *bytes)));
        for (_, bytes, client) in candidates {
            if used_bytes <= self.max_bytes() + releasing_bytes {
                break;
            }
            tracing::warn!(
                target: "rkv_redis::server::buffers",
                client = client.id,
                addr = %client.addr,
                bytes,
                "the connection buffers are full; disconnecting a client with unread replies or \
                 messages"
            );
            self.stats.evicted_clients.fetch_add(1, Relaxed);
            client.kill();
            releasing_bytes += bytes;
        }
    }
}

/// Memory outside the buffers of a connection that counts towards the limit until this is dropped.
pub(crate) struct OutputCharge {
    stats: Arc<Stats>,
    bytes: usize,
}

impl OutputCharge {
    /// Replaces the counted size.
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The addition wraps too, so this subtracts if the size has shrunk.
            self.stats
                .queued_output
                .fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for OutputCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::client::Client;
    use crate::pubsub::{Kind, PubSub, Subscriber};

    const MIB: usize = 1 << 20;

    /// Returns `N` clients that share a limit of 6 MiB.
    fn connect<const N: usize>() -> (Arc<Clients>, [Arc<Client>; N]) {
        let clients = Clients::new(Arc::default(), 4 * MIB);
        let connected = std::array::from_fn(|id| {
            let (addr, limit) = (([127, 0, 0, 1], 1).into(), clients.output_limit.clone());
            let client = Arc::new(Client::with_output_limit(id as u64, addr, 0, limit));
            clients.by_id.lock().insert(client.id, client.clone());
            client
        });
        (clients, connected)
    }

    fn hold_reply(clients: &Clients, client: &Client, bytes: usize) {
        client.output.set_unsent(bytes, 0);
        clients
            .output_limit
            .stats
            .buffered
            .fetch_add(bytes, Relaxed);
        clients.output_limit.enforce();
    }

    #[test]
    fn mailboxes_and_replies_share_the_limit() {
        let (clients, [large, small, reader]) = connect();
        hold_reply(&clients, &reader, 2 * MIB);
        large.push(&vec![0; 3 * MIB]);
        assert!(!large.is_killed());
        small.push(&vec![0; 2 * MIB]);
        assert!(large.is_killed());
        small.push(&vec![0; MIB]);
        clients.remove(large.id);
        assert!(!small.is_killed() && !reader.is_killed());
        assert_eq!(clients.output_limit.stats.client_buffer_bytes(), 5 * MIB);
    }

    #[test]
    fn large_message_evicts_smaller_backlogs_before_its_subscribers() {
        let (_clients, clients) = connect::<10>();
        let (monitors, readers) = clients.split_at(5);
        monitors
            .iter()
            .for_each(|client| client.push(&vec![0; MIB]));
        let pubsub = PubSub::default();
        for client in readers {
            let subscriber = Arc::new(Subscriber::new(client.clone()));
            pubsub.subscribe(Kind::Channel, &"a".into(), &subscriber);
        }
        pubsub.publish(false, &"a".into(), &vec![0; 5 * MIB / 2].into());
        assert!(readers.iter().all(|client| !client.is_killed()));
        assert_eq!(
            monitors.iter().filter(|client| client.is_killed()).count(),
            2
        );
    }

    #[test]
    fn only_one_reply_may_exceed_the_limit() {
        let (clients, [first, second]) = connect();
        hold_reply(&clients, &first, 10 * MIB);
        hold_reply(&clients, &second, 10 * MIB);
        assert!(!first.is_killed() && second.is_killed());
    }
}
