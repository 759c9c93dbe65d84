//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use rkv_messages::redis::ClientOp;
use rkv_resp::{Arguments, CommandError, Reply};

use super::CommandResult;
use crate::session::Session;
use crate::tracking::remote::RemoteTarget;
use crate::tracking::{ClientTracking, Mode, Options, Target};

pub(super) fn tracking(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let current = session.tracking.as_ref().map(|it| &it.options);
    let result = match Options::parse(args.from(2), current) {
        Ok(Some(options)) => find_target(session, options),
        Ok(None) => {
            session.tracking = None;
            Ok(())
        }
        Err(reply) => Err(reply),
    };
    Ok(result.err().unwrap_or(Reply::OK))
}

/// Looks up the client that REDIRECT names, if any, and then enables tracking.
fn find_target(session: &mut Session, options: Options) -> Result<(), Reply> {
    let missing = || Reply::error("ERR The client ID you want redirect to does not exist");
    let Some(id) = options.redirect else {
        return enable(session, options, None);
    };
    let (id, clients) = (
        id.try_into().map_err(|_| missing())?,
        session.visible_clients(),
    );
    if let Some(client) = clients.find_local(id) {
        return enable(session, options, Some(Target::Local(client)));
    }
    session.continue_after(
        move || async move {
            clients
                .on_other_nodes(ClientOp::Redirect { id }, &[], true)
                .await
        },
        move |session, replies| {
            let result = replies.and_then(|mut replies| {
                let (node, _) = replies.pop().ok_or_else(missing)?;
                let target =
                    RemoteTarget::start(&session.server.tracking, &session.client, node, id);
                enable(session, options, Some(Target::Remote(target)))
            });
            result.err().unwrap_or(Reply::OK)
        },
    );
    Ok(())
}

fn enable(session: &mut Session, options: Options, target: Option<Target>) -> Result<(), Reply> {
    let (server, keyspace) = (session.server.clone(), session.scope().strong.clone());
    if options.mode == Mode::Broadcast && keyspace.is_none() {
        return Err(Reply::error(
            "ERR BCAST requires a Raft keyspace, because the replicas of this one do not agree on an order of writes: use SELECT 1",
        ));
    }
    if !server.node_core.view().ring().format_2 {
        return Err(Reply::error(
            "ERR CLIENT TRACKING requires data format 2: run 'rkv cluster upgrade'",
        ));
    }
    let (client, rules) = (session.client.clone(), session.rules().cloned());
    let new = || {
        ClientTracking::new(
            server.tracking.clone(),
            client,
            rules.clone(),
            options.clone(),
        )
        .into()
    };
    let tracking = session.tracking.get_or_insert_with(new);
    tracking.configure(options, target);
    tracking.follow(keyspace.as_ref(), rules.as_ref());
    let id = tracking.id;
    session.defer_reply(move |handle| {
        server.tracking.track_and_wait(
            |tracker, now, effects| Some(tracker.start(now, id, effects)),
            move || handle.reply(Reply::OK),
        );
    });
    Ok(())
}

pub(super) fn caching(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let Some(tracking) = &mut session.tracking else {
        return Ok(Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let (mode, argument, option) = match &args.take(2)?.to_ascii_lowercase()[..] {
        b"yes" => (Mode::OptIn, "YES", "OPTIN"),
        b"no" => (Mode::OptOut, "NO", "OPTOUT"),
        _ => return Err(CommandError::Syntax),
    };
    if tracking.options.mode != mode {
        return Ok(Reply::error(format!(
            "ERR CLIENT CACHING {argument} is only valid when tracking is enabled in {option} mode."
        )));
    }
    tracking.has_caching_flag = true;
    Ok(Reply::OK)
}

pub(super) fn get_redirect(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(redirect(session))
}

fn redirect(session: &Session) -> Reply {
    Reply::Integer(session.tracking.as_ref().map_or(-1, |it| it.redirect_id()))
}

pub(super) fn info(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let tracking = session.tracking.as_deref();
    let prefixes = tracking.map(|it| it.options.prefixes.clone());
    let flags = tracking.map_or(vec!["off"], flags).into_iter();
    Ok(Reply::fields([
        ("flags", Reply::Set(flags.map(Reply::bulk).collect())),
        ("redirect", redirect(session)),
        ("prefixes", Reply::bulks(prefixes.unwrap_or_default())),
    ]))
}

fn flags(tracking: &ClientTracking) -> Vec<&'static str> {
    let (mode, has_flag) = (tracking.options.mode, tracking.has_caching_flag);
    let all = [
        (true, "on"),
        (mode == Mode::Broadcast, "bcast"),
        (mode == Mode::OptIn, "optin"),
        (mode == Mode::OptIn && has_flag, "caching-yes"),
        (mode == Mode::OptOut, "optout"),
        (mode == Mode::OptOut && has_flag, "caching-no"),
        (tracking.options.skips_own_writes, "noloop"),
        (tracking.is_redirect_broken, "broken_redirect"),
    ];
    let set = all.into_iter().filter(|(is_set, _)| *is_set);
    set.map(|(_, flag)| flag).collect()
}
