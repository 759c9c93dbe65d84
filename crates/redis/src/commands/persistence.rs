//! SAVE, BGSAVE and LASTSAVE.
//!
//! A node persists writes continuously, so saving means syncing whatever `storage.durability` has
//! left unsynced on this node.

use std::sync::Arc;

use rkv_resp::{Arguments, CommandError, Reply};

use super::{CommandResult, Work};
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::Server;
use crate::server::scope::Scope;
use crate::session::Session;

const VOLATILE: &str =
    "ERR storage.backend is memory, so there is no disk to save to: use `rkv backup`";

/// Syncs the store, and then calls `done` with the reply to SAVE.
fn sync(server: &Arc<Server>, done: impl FnOnce(&Server, Reply) + Send + 'static) {
    let (key_changes, store) = (
        server.cluster.key_changes(),
        server.node_core.host().store(),
    );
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

pub(super) fn save(scope: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    if scope.node_core.host().store().is_volatile() {
        return Ok(Work::Reply(Reply::error(VOLATILE)));
    }
    let save = |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        sync(scope.server(), move |_, reply| handle.reply(reply));
    };
    Ok(Work::Exclusive(KeyOp::run(Access::Read, save)))
}

pub(super) fn bgsave(session: &mut Session, args: &mut Arguments) -> CommandResult {
    match args.from(1) {
        [] => {}
        [option] if option.eq_ignore_ascii_case(b"SCHEDULE") => {}
        _ => return Err(CommandError::Syntax),
    }
    let server = session.server.clone();
    if server.node_core.host().store().is_volatile() {
        return Ok(Reply::error(VOLATILE));
    }
    // The save must include the connection's earlier writes.
    session.defer_reply(move |handle| {
        if std::mem::replace(&mut server.saves.lock().is_in_background, true) {
            return handle.reply(Reply::error("ERR Background save already in progress"));
        }
        sync(&server, |server, _| {
            server.saves.lock().is_in_background = false
        });
        handle.reply(Reply::simple("Background saving started"));
    });
    Ok(Reply::OK)
}

pub(super) fn lastsave(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::count(session.server.saves.lock().last_s))
}
