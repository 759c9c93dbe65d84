//! Inputs for the unit tests of a replica's components.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, GroupReply, Hello};
use rkv_raft::{
    CommandId, Fault, GroupId, Options, PersistentState, ReplicaId, Role, StoreAddress, StoreId,
};
use rkv_resp::Protocol;
use rkv_ring::{ClusterId, NodeName};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Store};

use super::TaskOutput;
use super::context::{NodeActivity, NodeSettings, ReplicaContext, SharedStorage};
use super::pending::{Arrival, LeaderRequest, PendingRequests};
use super::raft_node::RaftNode;
use super::request_context::RequestContext;
use super::stats::ReplicaStats;
use super::timeline::Timeline;
use crate::coordinator::Coordinator;
use crate::evaluator::Evaluator;
use crate::event::{Effect, Event, Writer};
use crate::machine::Machines;
use crate::outbox::Outbox;
use crate::replica::service_binding::ServiceBinding;
use crate::request::Request;
use crate::state::State;
use crate::store::prefixes::Prefixes;
use crate::store::read_guard::ReadGuard;
use crate::store::space::Space;
use crate::store::write_queue::{After, WriteQueue};

pub(crate) const GROUP: GroupId = GroupId {
    cluster: ClusterId(1),
    number: 1 << 32,
    generation: 1,
};

pub(crate) fn replica_id(node: &str) -> ReplicaId {
    let site = StoreAddress {
        node: node.into(),
        store: StoreId(1),
    };
    ReplicaId { site, number: 1 }
}

/// Returns the first attempt of a command from node b. Its words are separated by spaces.
pub(super) fn arrival(number: u64, command: &str, waits_ms: Option<u64>) -> Arrival {
    let args = command.split(' ').map(|it| Bytes::from(it.to_owned()));
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![args.collect()],
        waits_ms,
    };
    Arrival {
        from: "b".into(),
        id: CommandId {
            node: "b".into(),
            boot: 1,
            number,
            lowest_open: 0,
        },
        attempt: 1,
        part: None,
        body: request.encode(),
        client_writes: Vec::new(),
    }
}

pub(super) fn request(number: u64, command: &str) -> LeaderRequest {
    LeaderRequest::decode(arrival(number, command, None), 0)
}

/// Node a, with an in-memory store.
pub(super) struct TestNode {
    pub(super) now: u64,
    pub(super) settings: NodeSettings,
    pub(super) store: Arc<dyn Store>,
    pub(super) guard: Arc<ReadGuard>,
    pub(super) storage: SharedStorage,
    activity: NodeActivity,
    out: Outbox,
    hellos: BTreeMap<NodeName, Hello>,
    coordinator: Coordinator,
}

impl TestNode {
    pub(super) fn new() -> TestNode {
        TestNode::on(Arc::new(Direct::new(
            Arc::new(Memory::new()),
            Faults::default(),
        )))
    }

    pub(super) fn on(store: Arc<dyn Store>) -> TestNode {
        TestNode {
            now: 1,
            settings: NodeSettings::default(),
            activity: NodeActivity::default(),
            guard: ReadGuard::new(store.clone()),
            storage: SharedStorage::new(Prefixes::open(store.clone(), std::iter::empty()).unwrap()),
            store,
            out: Outbox::default(),
            hellos: BTreeMap::new(),
            coordinator: Coordinator::new("a".into(), 1, Fault::None),
        }
    }

    pub(super) fn env(&mut self) -> ReplicaContext<'_> {
        ReplicaContext {
            now: self.now,
            writer: Writer::Replica(GROUP, 1),
            out: &mut self.out,
            storage: &self.storage,
            activity: &self.activity,
            settings: &self.settings,
            view: None,
            change_bytes: u64::MAX,
            hellos: &self.hellos,
            coordinator: &self.coordinator,
            guard: self.guard.clone(),
            fault: Fault::None,
        }
    }

    pub(super) fn empty_state(&mut self) -> State {
        State::open(
            self.store.clone(),
            self.storage.lock().prefixes.allocate(),
            Machines::default(),
        )
        .unwrap()
    }

    /// Returns the leader of a new group of one, and advances `state` to its last entry.
    pub(super) fn sole_leader(&mut self, state: &mut State) -> RaftNode {
        let (id, saved) = ((GROUP, replica_id("a")), PersistentState::default());
        let mut raft = RaftNode::open(id, saved, state, 1, Options::default(), self.now).unwrap();
        raft.bootstrap(self.now, Vec::new());
        let mut leads = false;
        loop {
            let mut effects = Vec::new();
            raft.settle(&mut effects, &mut self.env());
            if effects.is_empty() && leads {
                state.applied.index = raft.last();
                return raft;
            } else if effects.is_empty() {
                self.now = raft.due().unwrap();
                raft.take(self.now, rkv_raft::Event::Tick);
            }
            for effect in effects {
                leads |= matches!(effect, rkv_raft::Effect::Role(Role::Leader));
                if let rkv_raft::Effect::Write { write, .. } = effect {
                    raft.take(self.now, rkv_raft::Event::Landed { write });
                }
            }
        }
    }

    /// Takes the effects emitted so far.
    pub(super) fn effects(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.out
            .post(&"a".into(), None, &mut effects, &mut VecDeque::new());
        effects
    }

    /// Takes the effects, and returns the messages among them.
    pub(super) fn messages(&mut self) -> Vec<(GroupMessage, Bytes)> {
        let messages = self
            .effects()
            .into_iter()
            .filter_map(|effect| match effect {
                Effect::Send { message, body, .. } => Some((message, body)),
                _ => None,
            });
        messages.collect()
    }

    /// Takes the effects, and returns the replies among them with their request numbers.
    pub(super) fn replies(&mut self) -> Vec<(u64, GroupReply)> {
        let replies = self
            .messages()
            .into_iter()
            .filter_map(|(message, _)| match message {
                GroupMessage::Answer { asked, answer, .. } => Some((asked.1, answer)),
                _ => None,
            });
        replies.collect()
    }

    /// Takes the effects, and runs the task that is the last of them.
    pub(super) fn run_task(&mut self) -> TaskOutput {
        let Some(Effect::Task(task)) = self.effects().pop() else {
            panic!("no task")
        };
        let Event::TaskDone(result) = task.run(&|| false) else {
            unreachable!()
        };
        result.into_output()
    }

    /// Stores all queued writes, and returns their follow-up actions.
    pub(super) fn write(&self, queue: &mut WriteQueue) -> Vec<After> {
        while let Some((batch, _)) = queue.submit(self.now, false, || false) {
            self.store.apply(&batch).unwrap();
            if let Some(written) = queue.batch_written(self.now, &Ok(())) {
                return written.after;
            }
        }
        Vec::new()
    }
}

/// The parts of a [`RequestContext`], for the empty state of a group of one.
pub(super) struct Serving {
    pub(super) node: TestNode,
    pub(super) raft: RaftNode,
    pub(super) pending: PendingRequests,
    pub(super) state: State,
    pub(super) space: Space,
    pub(super) service: ServiceBinding,
    evaluator: Evaluator,
    stats: ReplicaStats,
    timeline: Timeline,
}

impl Serving {
    pub(super) fn new() -> Serving {
        Serving::on(TestNode::new())
    }

    pub(super) fn on(mut node: TestNode) -> Serving {
        let mut state = node.empty_state();
        Serving {
            raft: node.sole_leader(&mut state),
            node,
            pending: PendingRequests::default(),
            state,
            space: Space::default(),
            service: ServiceBinding::default(),
            evaluator: Evaluator::new(1),
            stats: ReplicaStats::default(),
            timeline: Timeline::default(),
        }
    }

    pub(super) fn with<T>(&mut self, run: impl FnOnce(&mut RequestContext<'_, '_>) -> T) -> T {
        run(request_context!(self, &mut self.node.env()))
    }
}
