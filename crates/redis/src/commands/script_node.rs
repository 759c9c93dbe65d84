//! Executes commands about the node, such as INFO, for the scripts that run on it.

use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_groups::ScriptNode;
use rkv_resp::acl::Rules;
use rkv_resp::arguments::connection;
use rkv_resp::{Arguments, CommandError, Reply, Request, table};
use tokio::runtime::Handle;

use super::{Handler, Work};
use crate::quorum::operation::{KeyOp, Run};
use crate::replies::inbox::{Access, Inbox, OpResult, ReplyHandle, Ticket};
use crate::server::Server;
use crate::server::scope::Scope;
use crate::session::Session;

/// How long a script waits for a command that queries other nodes.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the commands of `server` available to scripts. Must be called within a Tokio runtime.
pub(crate) fn attach(server: &Arc<Server>) {
    if let Some(strong) = &server.config.strong {
        strong.serve_scripts(Arc::new(Node {
            server: Arc::downgrade(server),
            runtime: Handle::current(),
        }));
    }
}

struct Node {
    server: Weak<Server>,
    runtime: Handle,
}

impl Node {
    /// Returns the server and the name of the keyspace with this number.
    fn find(&self, keyspace: u32) -> Option<(Arc<Server>, String)> {
        let server = self.server.upgrade()?;
        let view = server.node_core.view();
        let (_, entry) = view.ring().keyspaces.all().find(|it| it.0 == keyspace)?;
        Some((server, entry.name.clone()))
    }
}

impl ScriptNode for Node {
    fn execute(&self, keyspace: u32, rules: Option<&Rules>, args: &[Bytes]) -> Option<Reply> {
        let spec = table::resolve(args).ok()?;
        // A Rust client has no rules, yet must not administer the node.
        if spec.is_in_category(b"admin") || spec.group == "rkv" {
            return None;
        }
        let (server, keyspace) = self.find(keyspace)?;
        if server.config.is_standalone && spec.group == "cluster" {
            return Some(CommandError::ClusterDisabled.into());
        }
        let _runtime = self.runtime.enter();
        let args = args.iter().cloned().collect();
        let mut args = Arguments::new(spec.name, Request { args });
        let rules = rules.cloned().map(Arc::new);
        let scope = Scope::new(&server, &keyspace).for_user(rules.clone());
        match super::handler(spec.name)? {
            Handler::Session(handler) => {
                let mut session = Session::of_script(scope, rules);
                Some(handler(&mut session, &mut args).unwrap_or_else(Reply::from))
            }
            Handler::Node(plan) => match plan(&scope, &mut args) {
                Ok(Work::Reply(reply)) => Some(reply),
                Ok(Work::Key(key, KeyOp::Run(_, run))) => Some(wait_for(run, &scope, key)),
                Ok(Work::AfterWrites(KeyOp::Run(_, run))) => {
                    Some(wait_for(run, &scope, Bytes::new()))
                }
                // INFO queries the leaders of a database with a limit, which is only a read.
                Ok(Work::Exclusive(KeyOp::Run(_, run))) if spec.text == "info" => {
                    Some(wait_for(run, &scope, Bytes::new()))
                }
                Ok(_) => None,
                Err(error) => Some(error.into()),
            },
            _ => None,
        }
    }

    fn is_database(&self, keyspace: u32, index: &Bytes) -> Result<bool, CommandError> {
        let index = connection::select(index)?;
        let (server, keyspace) = self.find(keyspace).ok_or(CommandError::DbIndex)?;
        let name = server.cluster.databases().get(index);
        Ok(*name.ok_or(CommandError::DbIndex)? == keyspace)
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Starts an operation and blocks until it has replied.
fn wait_for(run: Run, scope: &Arc<Scope>, key: Bytes) -> Reply {
    let inbox = Arc::new(Inbox::default());
    let ticket = Ticket {
        access: Access::Read,
        ..Ticket::unordered(0, 0, 0)
    };
    run(scope, key, ReplyHandle::new(inbox.clone(), ticket));
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let deadline = Instant::now() + TIMEOUT;
    while inbox.poll(&Context::from_waker(&waker)).is_pending()
        && let Some(left) = deadline.checked_duration_since(Instant::now())
    {
        thread::park_timeout(left);
    }
    let mut answers = Vec::new();
    inbox.take(&mut answers);
    match answers.pop() {
        Some((_, OpResult::Reply(reply))) => reply,
        _ => Reply::error("TRYAGAIN the other nodes did not reply in time"),
    }
}
