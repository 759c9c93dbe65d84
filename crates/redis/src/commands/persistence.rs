//! SAVE, BGSAVE and LASTSAVE.
//!
//! A node persists writes continuously, so saving means syncing whatever `storage.durability` has
//! left unsynced on this node.

use std::sync::Arc;

use parking_lot::Mutex;
use rkv_resp::{Arguments, CommandError, Reply};

use super::{Work, count};
use crate::pipeline::key_order::Access;
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::ReplyHandle;
use crate::server::Server;
use crate::server::scope::Scope;
use crate::session::Session;

const VOLATILE: &str =
    "ERR storage.backend is memory, so there is no disk to save to: use `rkv backup`";

/// The state of this node's saves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Saves {
    /// The Unix time in seconds at which the last save completed, or the node started.
    pub(crate) last_s: u64,
    /// The value of [`Server::key_changes`] when that save started.
    pub(crate) key_changes: u64,
    pub(crate) is_in_background: bool,
    pub(crate) has_failed: bool,
}

impl Saves {
    pub(crate) fn since(wall_ms: u64) -> Mutex<Saves> {
        Mutex::new(Saves {
            last_s: wall_ms / 1_000,
            key_changes: 0,
            is_in_background: false,
            has_failed: false,
        })
    }
}

impl Server {
    /// Returns the number of key changes that this node has logged as a Raft leader.
    pub(crate) fn key_changes(&self) -> u64 {
        let strong = self.config.strong.as_ref();
        strong.map_or(0, |it| it.stats().counts().changes)
    }
}

/// Syncs the store, and then calls `done` with the reply to SAVE.
fn sync(server: &Arc<Server>, done: impl FnOnce(&Server, Reply) + Send + 'static) {
    let (key_changes, store) = (server.key_changes(), server.node_core.host().store());
    let server = server.clone();
    store.sync(Box::new(move |result| {
        let mut saves = server.saves.lock();
        saves.has_failed = result.is_err();
        let reply = match result {
            Ok(()) => {
                saves.last_s = server.node_core.wall_ms() / 1_000;
                saves.key_changes = key_changes;
                Reply::OK
            }
            Err(error) => Reply::error(format!("ERR failed to sync the store: {error}")),
        };
        drop(saves);
        done(&server, reply);
    }));
}

pub(super) fn save(scope: &Scope, _: &mut Arguments) -> Result<Work, CommandError> {
    if scope.node_core.host().store().is_volatile() {
        return Ok(Work::Reply(Reply::error(VOLATILE)));
    }
    let save = |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        sync(scope.server(), move |_, reply| handle.reply(reply));
    };
    Ok(Work::Exclusive(KeyOp::run(Access::Read, save)))
}

pub(super) fn bgsave(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    match args.from(1) {
        [] => {}
        [option] if option.eq_ignore_ascii_case(b"SCHEDULE") => {}
        _ => return Err(CommandError::Syntax),
    }
    let server = &session.server;
    if server.node_core.host().store().is_volatile() {
        return Ok(Reply::error(VOLATILE));
    }
    if std::mem::replace(&mut server.saves.lock().is_in_background, true) {
        return Ok(Reply::error("ERR Background save already in progress"));
    }
    sync(server, |server, _| {
        server.saves.lock().is_in_background = false
    });
    Ok(Reply::simple("Background saving started"))
}

pub(super) fn lastsave(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(count(session.server.saves.lock().last_s))
}
