//! Starts and stops the parts of a node in order.
//!
//! Up: folder, ring, store, vnodes, keeper, gossip, and last the peers' listener. Down: the reverse, each part finishing
//! what it has begun.

use std::sync::Arc;
use std::time::Duration;

use rkv_kv::Engine;
use rkv_ring::Status;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::clients::Clients;
use crate::inbox::Inbox;
use crate::membership::note_membership;
use crate::opening::{Parts, open};
use crate::reached::look_for_members;
use crate::redis_peers::RedisPeers;
use crate::routine::{TICK, go_on, tick};
use crate::seeds::join_seeds;
use crate::settings::{Settings, Switches};
use crate::strong::Strong;
use crate::twins::Twin;

/// How long clients are still told to ask elsewhere before connections close.
const LAST_CALL: Duration = Duration::from_millis(300);
/// How often it is looked whether every part is still there.
const VITAL_SIGNS: Duration = Duration::from_millis(500);
/// How long the start waits for the result of probing the seeds.
const FIRST_SEED_CHOICE: Duration = Duration::from_secs(1);
/// How long the last messages may take to leave.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// How long a node that holds its data in memory waits until its groups can do without it.
const GROUPS_LET_GO: Duration = Duration::from_secs(10);

/// What [`Node::broken`] says when the disk has kept the store from opening again for a minute.
pub const DISK: &str = "the disk";

/// Why a node ends by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The cluster let it go.
    LetGo,
    /// Another process was started from its folder or a copy of it, and took its place in the cluster.
    Superseded {
        /// Whether its folder may be started again: the node then takes its place back with a new incarnation, and keeps its
        /// data. Else the folder is older than its cluster.
        may_return: bool,
    },
    /// It runs on a copy of the folder of a node that is there.
    IsCopy(Twin),
}

/// One node that runs. To be closed: dropping it leaves its threads running.
pub struct Node {
    parts: Parts,
    clients: Arc<Clients>,
    redis: Arc<RedisPeers>,
    ticker: JoinHandle<()>,
    usher: JoinHandle<()>,
    joiner: JoinHandle<()>,
    scout: JoinHandle<()>,
    notary: JoinHandle<()>,
    ending: watch::Receiver<Option<Ending>>,
}

impl Node {
    /// Opens the folder, or makes it, and serves peers on `listener` (and gossip on the same number). Tasks run on the
    /// runtime that this is called in. Fails with a [`Twin`] where the folder is a copy of a running node's.
    pub async fn start(
        settings: &Settings,
        listener: TcpListener,
        switches: Switches,
    ) -> anyhow::Result<Node> {
        let (end, ending) = watch::channel(None);
        let parts = open(settings, &listener, switches, end).await?;
        let clients = Arc::new(Clients::new(parts.world.clone(), settings.users.clone()));
        let engine = Arc::downgrade(&parts.engine);
        let redis = Arc::new(RedisPeers::new(parts.world.clone(), engine));
        let inbox = Inbox {
            redis: redis.clone(),
            engine: Arc::downgrade(&parts.engine),
            strong: Arc::downgrade(&parts.strong),
            world: parts.world.clone(),
            clients: clients.clone(),
        };
        parts.transport.start(Some(listener), Arc::new(inbox));
        let ticker = tokio::spawn(tick(
            Arc::downgrade(&parts.engine),
            Arc::downgrade(&parts.strong),
            parts.pulse.clone(),
        ));
        let usher = tokio::spawn(go_on(Arc::downgrade(&parts.engine)));
        let seeds = settings.seeds.clone();
        let (has_chosen, chosen) = oneshot::channel();
        let joiner = tokio::spawn(join_seeds(
            seeds,
            Arc::downgrade(&parts.engine),
            Arc::downgrade(&parts.world),
            has_chosen,
        ));
        let scout = tokio::spawn(look_for_members(
            Arc::downgrade(&parts.engine),
            Arc::downgrade(&parts.world),
        ));
        let engine = Arc::downgrade(&parts.engine);
        let membership = note_membership(parts.identity.clone(), engine, parts.comes_back);
        let notary = tokio::spawn(membership);
        // The bootstrap node of a new cluster should serve its very first request. After the
        // timeout the node starts anyway, and rejects requests until the seeds are probed.
        let _ = tokio::time::timeout(FIRST_SEED_CHOICE, chosen).await;
        Ok(Node {
            parts,
            clients,
            redis,
            ticker,
            usher,
            joiner,
            scout,
            notary,
            ending,
        })
    }

    /// What coordinates requests and knows the ring.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.parts.engine
    }

    /// The Redis listeners of other nodes.
    pub fn redis_peers(&self) -> &Arc<RedisPeers> {
        &self.redis
    }

    /// What serves strong keyspaces.
    pub fn strong(&self) -> &Arc<Strong> {
        &self.parts.strong
    }

    /// Until this node is to end by itself, and why; never, if it is not.
    pub async fn let_go(&self) -> Ending {
        let mut ending = self.ending.clone();
        let why = ending.wait_for(Option::is_some).await;
        match why.ok().and_then(|why| why.clone()) {
            Some(why) => why,
            None => std::future::pending().await,
        }
    }

    /// Compares this node's service numbers with those of its cluster. Returns whether the node has
    /// adopted other numbers, which take effect when it is started again.
    pub fn reconcile_services(&self) -> bool {
        self.parts.registry.reconcile(self.parts.engine.host())
    }

    /// Calls [`reconcile_services`](Node::reconcile_services) periodically until it returns true.
    pub async fn services_renumbered(&self) {
        while !self.reconcile_services() {
            tokio::time::sleep(VITAL_SIGNS).await;
        }
    }

    /// Whether this node is on its way out of the cluster. It may not know yet that nothing is left to hand off.
    pub fn is_leaving_ring(&self) -> bool {
        let view = self.parts.engine.view();
        let me = view.ring().members.get(view.me());
        me.is_some_and(|member| matches!(member.status, Status::Leaving | Status::Exiting))
    }

    /// Until a part without which a node only seems to live has ended by a fault, nearly always a panic: what it was.
    /// Never, if none does. Then [`kill`](Node::kill) is the way out: a crash is what every promise is made for.
    pub async fn broken(&self) -> &'static str {
        let mut pulse = tokio::time::interval(VITAL_SIGNS);
        loop {
            pulse.tick().await;
            let parts = &self.parts;
            let signs = [
                ("the clock of the vnodes", self.ticker.is_finished()),
                ("the usher of the transfers", self.usher.is_finished()),
                ("the keeper of the ring", parts.keeper.is_finished()),
                ("gossip", parts.gossip.has_ended()),
                ("the strong keyspaces", parts.strong.has_ended()),
                ("the writer of the storage", parts.store.has_ended()),
                (DISK, parts.store.is_lost()),
                ("a step of a vnode", parts.engine.host().is_broken()),
            ];
            if let Some((part, _)) = signs.into_iter().find(|(_, has_ended)| *has_ended) {
                return part;
            }
        }
    }

    /// Until the groups of strong keyspaces have let this node go, where its data ends with it: else they would lose a voter with
    /// each node that is restarted. To be called before [`say_goodbye`](Node::say_goodbye).
    pub async fn leave_groups(&self) {
        let is_alone = self.parts.engine.view().peers_up().next().is_none();
        if self.parts.is_volatile && !is_alone {
            let left = tokio::time::timeout(GROUPS_LET_GO, self.parts.strong.leave()).await;
            if left.is_err() {
                tracing::warn!(
                    "this node stops before the strong keyspaces have another copy of what it holds: wait for `rkv cluster can-stop`"
                );
            }
        }
    }

    /// Tells the other nodes, and clients that ask, that this one is about to stop.
    pub fn say_goodbye(&self) {
        self.clients.drain();
        self.parts.gossip.say_goodbye();
        self.joiner.abort();
    }

    /// Until clients had the time to hear that they are to ask elsewhere, and no request is under way here. What is on its
    /// way when the connection closes would have to count as unknown.
    pub async fn finished(&self) {
        if self.parts.transport.has_clients() {
            tokio::time::sleep(LAST_CALL).await;
        }
        let in_flight = || self.parts.engine.in_flight() + self.parts.strong.in_flight();
        while in_flight() > 0 {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Stops: what was written is on disk, and the folder says that the stop was clean.
    pub async fn close(self) -> anyhow::Result<()> {
        self.ticker.abort();
        self.usher.abort();
        self.joiner.abort();
        self.scout.abort();
        self.notary.abort();
        let _ = self.notary.await;
        // The ring's keeper ends when nobody can ask it for anything any more.
        drop((self.clients, self.redis));
        self.parts.transport.close(LAST_WORDS).await;
        let closing = self.parts.store.clone();
        let strong = self.parts.strong.clone();
        let close = move || {
            strong.close();
            closing.close()
        };
        let closed = tokio::task::spawn_blocking(close).await?;
        let parts = self.parts;
        match closed {
            Ok(()) => parts.identity.lock().mark_clean()?,
            Err(error) => tracing::error!(%error, "storage did not close cleanly"),
        }
        if *self.ending.borrow() == Some(Ending::Superseded { may_return: true })
            && let Some(me) = parts.engine.view().ring().members.get(parts.engine.me())
        {
            parts.identity.lock().begin_anew(me.incarnation)?;
        }
        tokio::task::spawn_blocking(move || parts.end()).await?;
        tracing::info!("stopped");
        Ok(())
    }

    /// Ends at once, as a crash would: nobody is told and nothing is finished. For tests; afterwards the addresses and
    /// the folder are free.
    pub async fn kill(self) -> anyhow::Result<()> {
        self.ticker.abort();
        self.usher.abort();
        self.joiner.abort();
        self.scout.abort();
        self.notary.abort();
        let _ = self.notary.await;
        // The ring's keeper ends when nobody can ask it for anything any more.
        drop((self.clients, self.redis));
        self.parts.transport.abort().await;
        let parts = self.parts;
        Ok(tokio::task::spawn_blocking(move || parts.end()).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::opening::KEEPER_ENDS;

    /// Lost without it: a node goes on without a part that it needs, and is not missed, or ends though nothing is wrong.
    #[tokio::test]
    async fn a_node_knows_when_a_part_of_it_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), folder.path().to_owned(), peer);
        let node = Node::start(&settings, listener, Switches::default())
            .await
            .unwrap();
        let whole = tokio::time::timeout(2 * VITAL_SIGNS, node.broken()).await;
        assert!(whole.is_err(), "{whole:?} is missed");

        node.ticker.abort();
        assert_eq!(node.broken().await, "the clock of the vnodes");
        node.kill().await.unwrap();
    }

    /// Lost without it: each restart takes two seconds longer, in which nobody can be asked anything.
    #[tokio::test]
    async fn nothing_is_waited_for_in_vain_at_a_stop() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), folder.path().to_owned(), peer);
        let node = Node::start(&settings, listener, Switches::default())
            .await
            .unwrap();
        let begun = std::time::Instant::now();
        node.close().await.unwrap();
        assert!(begun.elapsed() < KEEPER_ENDS, "{:?}", begun.elapsed());
    }
}
