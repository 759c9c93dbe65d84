//! HELLO, AUTH, CLIENT and other commands about the connection.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::connection::{
    Attribute, ClientFilter, auth, client_filter, client_info, client_name, hello, reply_mode,
    select,
};
use rkv_resp::kill::Kill;
use rkv_resp::node::{on_or_off, unknown_user};
use rkv_resp::{Arguments, CommandError, Reply};

use super::super::client::{Client, ClientInfo};
use super::super::credentials::DEFAULT_USER;
use super::super::info::REDIS_VERSION;
use super::super::server::Server;
use super::super::session::Session;
use super::{Family, Function, count, help};

pub(super) const COMMANDS: Family = &[
    ("ping", Function::Session(ping)),
    (
        "echo",
        Function::Session(|_, args| Ok(Reply::Bulk(args.take(1)?))),
    ),
    ("quit", Function::Session(quit)),
    ("hello", Function::Session(hello_command)),
    (
        "auth",
        Function::Session(|session, args| {
            session
                .authenticate(&auth(args.from(1))?)
                .map(|()| Reply::OK)
        }),
    ),
    (
        "select",
        Function::Session(|session, args| session.select(select(&args.take(1)?)?)),
    ),
    ("reset", Function::Session(reset)),
    (
        "client|id",
        Function::Session(|session, _| Ok(count(session.client.id))),
    ),
    (
        "client|info",
        Function::Session(|session, _| Ok(Reply::Verbatim(line(session, &session.client).into()))),
    ),
    ("client|list", Function::Session(list)),
    ("client|getname", Function::Session(name)),
    ("client|setname", Function::Session(set_name)),
    ("client|setinfo", Function::Session(set_info)),
    (
        "client|kill",
        Function::Session(|session, args| kill(session, &Kill::parse(args.from(2))?)),
    ),
    ("client|reply", Function::Session(reply)),
    (
        "client|no-evict",
        Function::Session(|session, args| {
            set_flag(session, args, |shown| &mut shown.is_never_evicted)
        }),
    ),
    (
        "client|no-touch",
        Function::Session(|session, args| set_flag(session, args, |shown| &mut shown.is_no_touch)),
    ),
    ("client|help", Function::Session(help)),
];

fn ping(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    match args.all().len() {
        1 => Ok(Reply::PONG),
        2 => Ok(Reply::Bulk(args.take(1)?)),
        _ => Err(args.wrong_number()),
    }
}

fn quit(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.end();
    Ok(Reply::OK)
}

/// HELLO
fn hello_command(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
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
        (Reply::bulk("mode"), Reply::bulk("cluster")),
        (Reply::bulk("role"), Reply::bulk("master")),
        (Reply::bulk("modules"), Reply::EMPTY),
    ]))
}

fn reset(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.reset();
    Ok(Reply::simple("RESET"))
}

fn name(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    let name = session.client.shown.lock().name.clone();
    Ok(match name.is_empty() {
        true => Reply::Null,
        false => Reply::Bulk(name),
    })
}

/// An empty name clears the current one.
fn set_name(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let name = args.take(2)?;
    client_name(&name)?;
    Ok(session.show(&name, |shown| &mut shown.name))
}

fn set_info(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let value = args.take(3)?;
    let attribute = client_info(&args.take(2)?, &value)?;
    Ok(session.show(&value, |shown| match attribute {
        Attribute::LibraryName => &mut shown.library,
        Attribute::LibraryVersion => &mut shown.library_version,
    }))
}

fn reply(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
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
    let mut names = server.config.user_names();
    name == DEFAULT_USER.as_bytes() || names.any(|known| known.as_bytes() == name)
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
        && is(&kill.address, &client.addr.to_string())
        && is(&kill.local_address, &local.to_string())
        && is(&kill.user, &client.shown.lock().user)
}

fn line(session: &Session, client: &Client) -> String {
    client.line(session.server.local) + "\n"
}

fn list(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let filter = client_filter(args.from(2))?;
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
