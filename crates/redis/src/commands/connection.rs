//! HELLO, AUTH, CLIENT and other commands about the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rkv_resp::connection::{
    Attribute, ClientFilter, auth, client_filter, client_info, client_name, hello, reply_mode,
    select,
};
use rkv_resp::kill::Kill;
use rkv_resp::node::{on_or_off, unknown_user};
use rkv_resp::{Arguments, CommandError, REDIS_VERSION, Reply};

use super::super::client::{Client, ClientInfo};
use super::super::credentials::DEFAULT_USER;
use super::super::server::Server;
use super::super::session::Session;
use super::count;

pub(super) fn echo(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(Reply::Bulk(args.take(1)?))
}

pub(super) fn auth_command(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    session
        .authenticate(&auth(args.from(1))?)
        .map(|()| Reply::OK)
}

pub(super) fn select_command(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    session.select(select(&args.take(1)?)?)
}

pub(super) fn client_id(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(count(session.client.id))
}

pub(super) fn client_info_command(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    show_current_command(session, args);
    Ok(Reply::Verbatim(line(session, &session.client).into()))
}

pub(super) fn client_kill(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    kill(session, &Kill::parse(args.from(2))?)
}

pub(super) fn client_no_evict(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    set_flag(session, args, |shown| &mut shown.is_never_evicted)
}

pub(super) fn client_no_touch(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    let reply = set_flag(session, args, |shown| &mut shown.is_no_touch);
    session.is_no_touch = session.client.shown.lock().is_no_touch;
    reply
}

pub(super) fn ping(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    match args.all().len() {
        1 => Ok(Reply::PONG),
        2 => Ok(Reply::Bulk(args.take(1)?)),
        _ => Err(args.wrong_number()),
    }
}

pub(super) fn quit(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.end();
    Ok(Reply::OK)
}

/// HELLO
pub(super) fn hello_command(
    session: &mut Session,
    args: &mut Arguments,
) -> Result<Reply, CommandError> {
    let hello = hello(args.from(1))?;
    if let Some(credentials) = &hello.credentials {
        session.authenticate(credentials)?;
    }
    if !session.is_authenticated() {
        return Err(CommandError::HelloNoAuth);
    }
    if let Some(name) = &hello.name {
        session.show(name, |shown| &mut shown.name);
    }
    if let Some(protocol) = hello.protocol {
        session.set_protocol(protocol);
    }
    let protocol = session.protocol().number();
    Ok(Reply::Map(vec![
        (Reply::bulk("server"), Reply::bulk("redis")),
        (Reply::bulk("version"), Reply::bulk(REDIS_VERSION)),
        (Reply::bulk("proto"), Reply::Integer(protocol)),
        (Reply::bulk("id"), count(session.client.id)),
        (
            Reply::bulk("mode"),
            Reply::bulk(session.server.config.mode()),
        ),
        (Reply::bulk("role"), Reply::bulk("master")),
        (Reply::bulk("modules"), Reply::EMPTY),
    ]))
}

pub(super) fn reset(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.reset();
    Ok(Reply::simple("RESET"))
}

pub(super) fn name(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    let name = session.client.shown.lock().name.clone();
    Ok(match name.is_empty() {
        true => Reply::Null,
        false => Reply::Bulk(name),
    })
}

/// An empty name clears the current one.
pub(super) fn set_name(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let name = args.take(2)?;
    client_name(&name)?;
    Ok(session.show(&name, |shown| &mut shown.name))
}

pub(super) fn set_info(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let value = args.take(3)?;
    let attribute = client_info(&args.take(2)?, &value)?;
    Ok(session.show(&value, |shown| match attribute {
        Attribute::LibraryName => &mut shown.library,
        Attribute::LibraryVersion => &mut shown.library_version,
    }))
}

pub(super) fn reply(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    session.set_replies(reply_mode(&args.take(2)?)?);
    Ok(Reply::OK)
}

fn set_flag(
    session: &mut Session,
    args: &mut Arguments,
    flag: fn(&mut ClientInfo) -> &mut bool,
) -> Result<Reply, CommandError> {
    let is_on = on_or_off(&args.take(2)?)?;
    *flag(&mut session.client.shown.lock()) = is_on;
    Ok(Reply::OK)
}

/// A client that kills itself receives the reply before its connection closes.
fn kill(session: &mut Session, kill: &Kill) -> Result<Reply, CommandError> {
    if let Some(user) = &kill.user
        && !is_user(&session.server, user)
    {
        return Err(unknown_user(user));
    }
    let mut killed = 0;
    let mut clients = session.server.clients();
    clients.retain(|client| session.may_see_client(client));
    for client in clients {
        let is_me = client.id == session.client.id;
        if !matches_kill(kill, &client, session.server.local) || (is_me && kill.skips_me) {
            continue;
        }
        killed += 1;
        if is_me {
            session.end();
        } else {
            client.kill();
        }
    }
    match kill.is_by_address {
        false => Ok(Reply::Integer(killed)),
        true if killed > 0 => Ok(Reply::OK),
        true => Err(CommandError::NoSuchClient),
    }
}

fn is_user(server: &Server, name: &[u8]) -> bool {
    let names = server.users.names();
    name == DEFAULT_USER.as_bytes() || names.iter().any(|known| known.as_bytes() == name)
}

/// Returns whether `client` matches the filters of CLIENT KILL.
fn matches_kill(kill: &Kill, client: &Client, local: SocketAddr) -> bool {
    let is = |wanted: &Option<Bytes>, has: &str| {
        let wanted = wanted.as_ref();
        wanted.is_none_or(|wanted| wanted == has.as_bytes())
    };
    !kill.is_of_absent_kind
        && kill
            .is_subscriber
            .is_none_or(|wanted| client.is_subscriber() == wanted)
        && kill.id.is_none_or(|id| id == client.id)
        && kill
            .min_age_s
            .is_none_or(|age| client.since.elapsed().as_secs() >= age)
        && is(&kill.address, &client.addr.to_string())
        && is(&kill.local_address, &local.to_string())
        && is(&kill.user, &client.shown.lock().user)
}

/// Updates the caller's own line, which the connection otherwise does only after its turn.
fn show_current_command(session: &Session, args: &Arguments) {
    let mut shown = session.client.shown.lock();
    (shown.command, shown.last) = (args.name().spec().text, Instant::now());
}

fn line(session: &Session, client: &Client) -> String {
    client.line(session.server.local) + "\n"
}

pub(super) fn list(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let filter = client_filter(args.from(2))?;
    show_current_command(session, args);
    let is_shown = |client: &Arc<Client>| match &filter {
        ClientFilter::All => true,
        ClientFilter::Ids(ids) => ids.contains(&client.id),
        ClientFilter::Subscribed(wanted) => client.is_subscriber() == *wanted,
        ClientFilter::None => false,
    };
    let mut clients = session.server.clients();
    clients.retain(|client| is_shown(client) && session.may_see_client(client));
    let lines: String = clients.iter().map(|client| line(session, client)).collect();
    Ok(Reply::Verbatim(lines.into()))
}
