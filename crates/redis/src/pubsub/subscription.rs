//! The Pub/Sub subscriptions of one connection.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_resp::frame::detach;
use rkv_resp::reply::{write_bulk, write_length};
use rkv_resp::{Protocol, Reply};

use super::cluster::ClusterPubSub;
use super::{Kind, Subscriber, write_push};
use crate::clients::client::Client;
use crate::cluster::peers::link::{Link, NodeLink};

/// A connection's subscriptions. Dropping it unsubscribes from all of them.
pub(crate) struct Subscription<L: Link = NodeLink> {
    pubsub: Arc<ClusterPubSub<L>>,
    client: Arc<Client>,
    subscriber: Arc<Subscriber>,
    /// Channel names and patterns, indexed by [`Kind`].
    names: [BTreeSet<Bytes>; 3],
}

impl<L: Link> Subscription<L> {
    pub(crate) fn new(pubsub: Arc<ClusterPubSub<L>>, client: Arc<Client>) -> Subscription<L> {
        Subscription {
            pubsub,
            subscriber: Arc::new(Subscriber::new(client.clone())),
            client,
            names: Default::default(),
        }
    }

    /// Returns the connection's message queue.
    pub(crate) fn subscriber(&self) -> &Subscriber {
        &self.subscriber
    }

    /// Returns the channels and patterns.
    pub(crate) fn names(&self) -> impl Iterator<Item = (Kind, &Bytes)> {
        let of_kind = |kind| self.names[kind as usize].iter().map(move |it| (kind, it));
        Kind::ALL.into_iter().flat_map(of_kind)
    }

    /// Returns whether no subscription is left.
    pub(crate) fn is_over(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Returns the count for a confirmation: channels plus patterns, or sharded channels.
    fn count(&self, kind: Kind) -> usize {
        let [channels, patterns, sharded] = self.names.each_ref().map(BTreeSet::len);
        match kind {
            Kind::Channel | Kind::Pattern => channels + patterns,
            Kind::Sharded => sharded,
        }
    }

    /// Subscribes to `names` and returns one confirmation for each.
    pub(crate) fn add(&mut self, kind: Kind, names: &[Bytes], protocol: Protocol) -> Reply {
        let mut out = BytesMut::new();
        self.pubsub.clone().add_subscriptions(|local| {
            for name in names {
                let name = detach(name);
                if self.names[kind as usize].insert(name.clone()) {
                    local.subscribe(kind, &name, &self.subscriber);
                }
                self.confirm(kind, false, Some(&name), protocol, &mut out);
            }
        });
        self.show();
        Reply::Written(out.freeze())
    }

    /// Unsubscribes from `names`, or from all of this kind if `names` is empty.
    pub(crate) fn remove(&mut self, kind: Kind, names: &[Bytes], protocol: Protocol) -> Reply {
        let mut out = BytesMut::new();
        let names = match names {
            [] => self.names[kind as usize].iter().cloned().collect(),
            names => names.to_vec(),
        };
        for name in &names {
            if self.names[kind as usize].remove(name) {
                self.pubsub.local.unsubscribe(kind, name, &self.subscriber);
            }
            self.confirm(kind, true, Some(name), protocol, &mut out);
        }
        if names.is_empty() {
            self.confirm(kind, true, None, protocol, &mut out);
        }
        self.show();
        Reply::Written(out.freeze())
    }

    fn confirm(
        &self,
        kind: Kind,
        is_over: bool,
        name: Option<&Bytes>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) {
        let action: &[u8] = match (kind, is_over) {
            (Kind::Channel, false) => b"subscribe",
            (Kind::Channel, true) => b"unsubscribe",
            (Kind::Pattern, false) => b"psubscribe",
            (Kind::Pattern, true) => b"punsubscribe",
            (Kind::Sharded, false) => b"ssubscribe",
            (Kind::Sharded, true) => b"sunsubscribe",
        };
        write_push(protocol, 3, out);
        write_bulk(action, out);
        match name {
            Some(name) => write_bulk(name, out),
            None => Reply::Null.write(protocol, out),
        }
        write_length(b':', self.count(kind), out);
    }

    fn show(&self) {
        self.client.info.lock().subscriptions = self.names.each_ref().map(BTreeSet::len);
    }
}

impl<L: Link> Drop for Subscription<L> {
    fn drop(&mut self) {
        for kind in Kind::ALL {
            for name in &self.names[kind as usize] {
                self.pubsub.local.unsubscribe(kind, name, &self.subscriber);
            }
        }
        self.client.info.lock().subscriptions = [0; 3];
        if !self.is_over() {
            self.pubsub.announce_subscribers();
        }
    }
}
