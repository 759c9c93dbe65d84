//! HELLO, AUTH, CLIENT and other commands about the connection.

use std::time::Instant;

use rkv_messages::redis::ClientOp;
use rkv_resp::arguments::connection::{
    Attribute, ClientFilter, auth, client_filter, client_info, client_name, hello, reply_mode,
    select,
};
use rkv_resp::arguments::kill::Kill;
use rkv_resp::arguments::node::{on_or_off, unknown_user};
use rkv_resp::{Arguments, CommandError, REDIS_VERSION, Reply};

use super::CommandResult;
use crate::clients::client::{Client, ClientInfo, DEFAULT_USER};
use crate::server::Server;
use crate::server::visible_clients::Lines;
use crate::session::Session;

pub(super) fn echo(_: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(Reply::Bulk(args.take(1)?))
}

pub(super) fn auth_command(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let result = session.authenticate(&auth(args.from(1))?);
    Ok(result.err().unwrap_or(Reply::OK))
}

pub(super) fn select_command(session: &mut Session, args: &mut Arguments) -> CommandResult {
    session.select(select(&args.take(1)?)?)
}

pub(super) fn client_id(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::count(session.client.id))
}

pub(super) fn client_info_command(session: &mut Session, args: &mut Arguments) -> CommandResult {
    show_current_command(session, args);
    Ok(Reply::Verbatim(line(session, &session.client).into()))
}

/// Valkey ignores unknown capabilities, and its only known one concerns read-only replicas.
pub(super) fn client_capa(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::OK)
}

pub(super) fn client_no_evict(session: &mut Session, args: &mut Arguments) -> CommandResult {
    set_flag(session, args, |info| &mut info.is_never_evicted)
}

pub(super) fn client_no_touch(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let reply = set_flag(session, args, |info| &mut info.is_no_touch);
    session.is_no_touch = session.client.info.lock().is_no_touch;
    reply
}

pub(super) fn ping(_: &mut Session, args: &mut Arguments) -> CommandResult {
    match args.all().len() {
        1 => Ok(Reply::PONG),
        2 => Ok(Reply::Bulk(args.take(1)?)),
        _ => Err(args.wrong_number()),
    }
}

pub(super) fn quit(session: &mut Session, _: &mut Arguments) -> CommandResult {
    session.end();
    Ok(Reply::OK)
}

/// HELLO
pub(super) fn hello_command(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let hello = hello(args.from(1))?;
    if let Some(credentials) = &hello.credentials
        && let Err(reply) = session.authenticate(credentials)
    {
        return Ok(reply);
    }
    if !session.is_authenticated() {
        return Err(CommandError::HelloNoAuth);
    }
    if let Some(name) = &hello.name {
        session.show(name, |info| &mut info.name);
    }
    if let Some(protocol) = hello.protocol {
        session.set_protocol(protocol);
    }
    let protocol = session.protocol().number();
    let role = match session.server.cluster.remote_master() {
        Some(_) => "replica",
        None => "master",
    };
    Ok(Reply::fields([
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol)),
        ("id", Reply::count(session.client.id)),
        ("mode", Reply::bulk(session.server.config.mode())),
        ("role", Reply::bulk(role)),
        ("modules", Reply::EMPTY),
    ]))
}

pub(super) fn reset(session: &mut Session, _: &mut Arguments) -> CommandResult {
    session.reset();
    Ok(Reply::simple("RESET"))
}

pub(super) fn name(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let name = session.client.info.lock().name.clone();
    Ok(match name.is_empty() {
        true => Reply::Null,
        false => Reply::Bulk(name),
    })
}

/// An empty name clears the current one.
pub(super) fn set_name(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let name = args.take(2)?;
    client_name(&name)?;
    Ok(session.show(&name, |info| &mut info.name))
}

pub(super) fn set_info(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let value = args.take(3)?;
    let attribute = client_info(&args.take(2)?, &value)?;
    Ok(session.show(&value, |info| match attribute {
        Attribute::LibraryName => &mut info.library,
        Attribute::LibraryVersion => &mut info.library_version,
    }))
}

pub(super) fn reply(session: &mut Session, args: &mut Arguments) -> CommandResult {
    session.set_replies(reply_mode(&args.take(2)?)?);
    Ok(Reply::OK)
}

fn set_flag(
    session: &mut Session,
    args: &mut Arguments,
    flag: fn(&mut ClientInfo) -> &mut bool,
) -> CommandResult {
    let is_on = on_or_off(&args.take(2)?)?;
    *flag(&mut session.client.info.lock()) = is_on;
    Ok(Reply::OK)
}

/// A client that kills itself receives the reply before its connection closes.
pub(super) fn client_kill(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let kill = Kill::parse(args.from(2))?;
    if let Some(user) = &kill.user
        && !is_user(&session.server, user)
    {
        return Err(unknown_user(user));
    }
    let (clients, mut killed) = (session.visible_clients(), 0);
    let mut has_subscriber = false;
    for client in clients.to_kill(&kill) {
        has_subscriber |= client.is_subscriber();
        match client.id == session.client.id {
            true if kill.skips_me => continue,
            true => session.end(),
            false => client.kill(),
        }
        killed += 1;
    }
    let (is_single, is_by_address) = (kill.id.is_some(), kill.is_by_address);
    let reply = move |killed: u64| match is_by_address {
        false => Reply::count(killed),
        true if killed > 0 => Reply::OK,
        true => CommandError::NoSuchClient.into(),
    };
    let is_complete = kill
        .id
        .is_some_and(|id| session.server.clients.get(id).is_some());
    let queries_peers = !is_complete && !session.server.cluster.standalone_peers().is_empty();
    if queries_peers || has_subscriber {
        let (args, pubsub) = (args.from(2).to_vec(), session.server.pubsub.clone());
        session.reply_later(move || async move {
            if has_subscriber {
                pubsub.unsubscribe_killed().await;
            }
            let others = match queries_peers {
                true => {
                    clients
                        .on_other_nodes(ClientOp::Kill, &args, is_single)
                        .await?
                }
                false => Vec::new(),
            };
            Ok(reply(
                killed + others.iter().map(|(_, it)| it.count).sum::<u64>(),
            ))
        });
    }
    Ok(reply(killed))
}

fn is_user(server: &Server, name: &[u8]) -> bool {
    let names = server.users.names();
    name == DEFAULT_USER.as_bytes() || names.iter().any(|existing| existing.as_bytes() == name)
}

/// Updates the caller's own line, which the connection otherwise does only after its turn.
fn show_current_command(session: &Session, args: &Arguments) {
    let mut info = session.client.info.lock();
    (info.command, info.last) = (args.name().spec().text, Instant::now());
}

fn line(session: &Session, client: &Client) -> String {
    session.server.client_line(client) + "\n"
}

pub(super) fn list(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let filter = client_filter(args.from(2))?;
    show_current_command(session, args);
    let clients = session.visible_clients();
    let mut lines: Lines = clients.local_lines(&filter, 0).collect();
    let reply = |lines: Lines| Reply::Verbatim(Vec::from_iter(lines.into_values()).concat().into());
    let is_complete = match &filter {
        ClientFilter::Ids(ids) => ids.iter().all(|id| lines.contains_key(id)),
        ClientFilter::None => true,
        ClientFilter::All | ClientFilter::Subscribed(_) => false,
    };
    if is_complete || session.server.cluster.standalone_peers().is_empty() {
        return Ok(reply(lines));
    }
    let args = args.from(2).to_vec();
    session.reply_later(move || async move {
        lines.extend(clients.remote_lines(&args).await?);
        Ok(reply(lines))
    });
    Ok(Reply::OK)
}
