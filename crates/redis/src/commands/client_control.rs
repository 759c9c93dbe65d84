//! Commands that act on other clients: MONITOR, CLIENT UNBLOCK, PAUSE and UNPAUSE.

use rkv_messages::redis::ClientOp;
use rkv_resp::{Arguments, Reply, integer};

use super::CommandResult;
use crate::clients::unblock::Unblock;
use crate::session::Session;
use crate::stats::monitor::Monitor;

pub(super) fn monitor(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let new = || Monitor::new(session.server.monitors.clone(), session.client.clone());
    session.monitor.get_or_insert_with(new);
    Ok(Reply::OK)
}

/// Returns the optional last argument of CLIENT UNBLOCK or PAUSE, in lower case.
fn option(args: &Arguments) -> Result<Option<Vec<u8>>, Reply> {
    match args.from(3) {
        [] => Ok(None),
        [option] => Ok(Some(option.to_ascii_lowercase())),
        _ => Err(Reply::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try CLIENT HELP.",
            String::from_utf8_lossy(&args.all()[1])
        ))),
    }
}

fn check_version(session: &Session) -> Result<(), Reply> {
    match session.server.cluster.all_support_client_control() {
        true => Ok(()),
        false => Err(Reply::error(
            "ERR this command requires all members to be up to date and reachable: see 'rkv cluster status'",
        )),
    }
}

pub(super) fn unblock(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(start_unblock(session, args)
        .err()
        .unwrap_or(Reply::Integer(0)))
}

fn start_unblock(session: &mut Session, args: &Arguments) -> Result<(), Reply> {
    let is_error = match option(args)?.as_deref() {
        None | Some(b"timeout") => false,
        Some(b"error") => true,
        Some(_) => {
            return Err(Reply::error(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };
    let Ok(id) = u64::try_from(args.integer(2)?) else {
        return Ok(());
    };
    let clients = session.visible_clients();
    if let Some(target) = clients.find_local(id) {
        check_version(session)?;
        session.defer_reply(move |handle| {
            let done = |has_unblocked: bool| handle.reply(Reply::Integer(has_unblocked.into()));
            target.unblock(Unblock::new(is_error, done));
        });
    } else if !session.server.cluster.standalone_peers().is_empty() {
        check_version(session)?;
        session.reply_later(move || async move {
            let op = ClientOp::Unblock { id, is_error };
            let replies = clients.on_other_nodes(op, &[], true).await?;
            let has_unblocked = replies.iter().any(|(_, it)| !it.texts.is_empty());
            Ok(Reply::Integer(has_unblocked.into()))
        });
    }
    Ok(())
}

pub(super) fn pause(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(start_pause(session, args).err().unwrap_or(Reply::OK))
}

fn start_pause(session: &mut Session, args: &Arguments) -> Result<(), Reply> {
    let is_all = match option(args)?.as_deref() {
        None | Some(b"all") => true,
        Some(b"write") => false,
        Some(_) => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let ms = args.from(2).first().and_then(|ms| integer::parse(ms));
    let ms = ms.ok_or(Reply::error(
        "ERR timeout is not an integer or out of range",
    ))?;
    let ms = u64::try_from(ms).map_err(|_| Reply::error("ERR timeout is negative"))?;
    if ms.saturating_add(session.server.node_core.wall_ms()) > i64::MAX.unsigned_abs() {
        return Err(Reply::error("ERR timeout is out of range"));
    }
    check_version(session)?;
    let (server, client) = (session.server.clone(), session.client.clone());
    session.defer_reply(move |handle| {
        // This command is the only one that the client has in flight.
        client.set_exempt_from_drain(true);
        server.pause.pause_cluster(ms, is_all, move |reply| {
            client.set_exempt_from_drain(false);
            handle.reply(reply);
        });
    });
    Ok(())
}

pub(super) fn unpause(session: &mut Session, _: &mut Arguments) -> CommandResult {
    if let Err(reply) = check_version(session) {
        return Ok(reply);
    }
    let server = session.server.clone();
    session.defer_reply(move |handle| {
        server
            .pause
            .unpause_cluster(move |reply| handle.reply(reply))
    });
    Ok(Reply::OK)
}
