//! The init argument of a state machine: its initial state, and callbacks that are local to a node.

use std::any::Any;
use std::sync::Arc;

use rkv_client::Machine;
use rkv_groups::machine::{NewRole, QueryContext, ReplicaInfo, ReplicaStop, guarded};

/// The init argument of a state machine: a value of your own type that a node keeps beside the
/// replicated state. Every method has a default.
///
/// Put into it the handles that callbacks and side effects need, such as channels and connection
/// pools. Callbacks get it as `self`, and commands through [`Cx::init_arg`](crate::Cx::init_arg).
/// Pass it to [`Node::machine_with`](crate::Node::machine_with),
/// [`machines_with`](crate::Node::machines_with) or [`merging_with`](crate::Node::merging_with).
///
/// ```
/// use rkv_node::{Cx, Hooks, Machine, Node, ReplicaInfo, NewRole};
/// use tokio::sync::mpsc;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account(u64);
///
/// struct Bank {
///     opening_balance: u64,
///     receipts: mpsc::Sender<u64>,
/// }
///
/// impl Hooks<Account> for Bank {
///     fn init(&self) -> Account {
///         Account(self.opening_balance)
///     }
///
///     fn on_transition(&self, replica: &ReplicaInfo, role: &NewRole) {
///         println!("shard {} of {}: {role:?}", replica.shard, replica.keyspace);
///     }
/// }
///
/// impl Machine for Account {
///     type Command = u64;
///     type Reply = ();
///     type Query = ();
///     type Answer = u64;
///
///     fn apply(&mut self, cx: &mut Cx<'_>, deposit: u64) {
///         self.0 += deposit;
///         if let Some(bank) = cx.init_arg::<Bank>() {
///             let receipts = bank.receipts.clone();
///             cx.on_leader(async move {
///                 let _ = receipts.send(deposit).await;
///             });
///         }
///     }
///
///     fn query(&self, (): ()) -> u64 {
///         self.0
///     }
/// }
///
/// let (receipts, _receiver) = mpsc::channel(64);
/// let node = Node::default().machine_with("account", Bank { opening_balance: 100, receipts });
/// ```
///
/// Callbacks may run outside the tokio runtime; keep a `Handle` to spawn from them. A panic in an
/// `on_` method is logged, and affects neither the call nor later callbacks.
pub trait Hooks<M: Machine>: Any + Send + Sync {
    /// Returns the state of a key that has none, or the single state before its first command.
    ///
    /// Every replica calls this, also when it replays its log. The result must therefore be the
    /// same on all nodes and after every restart. To change it, use a command.
    fn init(&self) -> M {
        M::default()
    }

    /// Called after a query has been evaluated, on the shard's leader and before the reply is sent.
    /// For a merging machine, it is called on the owner that evaluated the query.
    ///
    /// It is not called for stale reads. A query that is retried may be reported twice. Like
    /// [`Machine::query`], a slow call delays its shard.
    fn on_query(&self, event: &QueryEvent<'_, M>) {
        let _ = event;
    }

    /// Called with the first Raft role of each local replica, and with every later one. A follower
    /// is also reported when its leader changes.
    ///
    /// The calls for one replica run in order, on a thread of their own. A slow call delays only
    /// the later ones, so the role may have changed again: do not use it as a lock. If more than
    /// 1,024 calls are waiting, the oldest are dropped.
    fn on_transition(&self, replica: &ReplicaInfo, role: &NewRole) {
        let _ = (replica, role);
    }

    /// Called when a local replica stops, after its last transition. `state` is the state of a
    /// single-instance machine that has applied a command.
    ///
    /// A graceful shutdown waits up to 2 seconds for these calls. There is none after a crash, so
    /// correctness must not depend on it.
    fn on_stop(&self, replica: &ReplicaInfo, reason: &ReplicaStop, state: Option<&M>) {
        let _ = (replica, reason, state);
    }
}

/// A query that has been evaluated. See [`Hooks::on_query`].
#[non_exhaustive]
pub struct QueryEvent<'a, M: Machine> {
    /// The keyspace's name.
    pub keyspace: &'a str,
    /// The key, which is empty for a single-instance state machine.
    pub key: &'a [u8],
    /// The key's state, or `None` if it has none.
    pub state: Option<&'a M>,
    /// The query.
    pub query: &'a M::Query,
    /// Its answer.
    pub answer: &'a M::Answer,
}

/// The init argument of a state machine, if it was registered with one.
pub(crate) struct InitArg<M>(Option<Arc<dyn Hooks<M>>>);

impl<M> Clone for InitArg<M> {
    fn clone(&self) -> InitArg<M> {
        InitArg(self.0.clone())
    }
}

impl<M: Machine> InitArg<M> {
    pub(crate) fn none() -> InitArg<M> {
        InitArg(None)
    }

    pub(crate) fn new(hooks: impl Hooks<M>) -> InitArg<M> {
        InitArg(Some(Arc::new(hooks)))
    }

    pub(crate) fn hooks(&self) -> Option<&dyn Hooks<M>> {
        self.0.as_deref()
    }

    pub(crate) fn as_any(&self) -> Option<&(dyn Any + Send + Sync)> {
        self.hooks().map(|hooks| hooks as &(dyn Any + Send + Sync))
    }

    pub(crate) fn initial_state(&self) -> M {
        self.hooks().map_or_else(M::default, Hooks::init)
    }

    /// Evaluates a query, and reports it to the hook unless it is a stale read. `query` decodes it,
    /// which happens twice if there is a hook. Returns the answer and the query's load.
    pub(crate) fn query(
        &self,
        state: &M,
        cx: QueryContext<'_>,
        query: impl Fn() -> Result<M::Query, String>,
    ) -> Result<(M::Answer, u32), String> {
        let decoded = query()?;
        let load = state.query_load(&decoded);
        let answer = match cx.exists {
            true => state.query(decoded),
            false => state.query_missing(decoded),
        };
        if let Some(hooks) = self.hooks().filter(|_| !cx.is_stale) {
            let event = QueryEvent {
                keyspace: cx.keyspace,
                key: cx.key,
                state: cx.exists.then_some(state),
                query: &query()?,
                answer: &answer,
            };
            let called = guarded(|| {
                hooks.on_query(&event);
                Ok(())
            });
            if let Err(error) = called {
                tracing::warn!(
                    target: "rkv_node::hooks",
                    keyspace = cx.keyspace, %error, "a query hook failed"
                );
            }
        }
        Ok((answer, load))
    }
}
