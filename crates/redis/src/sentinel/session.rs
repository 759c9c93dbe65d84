//! Executes the commands of one Sentinel connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rkv_resp::arguments::connection::{Credentials, auth, client_info, client_name, hello};
use rkv_resp::error::printable;
use rkv_resp::frame::detach;
use rkv_resp::{CommandError, Protocol, REDIS_VERSION, Reply, command, glob};
use rkv_wire::secret_usage::OpenLogin;
use tokio::sync::watch;
use tokio::time::timeout;

use super::failover::Cause;
use super::master::Topology;
use super::subscriptions::{Kind, Message, Subscriptions};
use super::{Sentinel, replies};
use crate::acl::log::Denial;
use crate::acl::login::log_in;
use crate::acl::users::Identity;
use crate::net::address::split;
use crate::replication::table::ListedReplica;
use crate::server::Server;

/// How long a question waits for a master, so that an election rarely causes an error.
const MASTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of each command, with the least and the most arguments that may follow it.
const COMMANDS: &[(&str, usize, usize)] = &[
    ("auth", 1, usize::MAX),
    ("client", 1, usize::MAX),
    ("client|getname", 0, 0),
    ("client|id", 0, 0),
    ("client|setinfo", 2, 2),
    ("client|setname", 1, 1),
    ("hello", 0, usize::MAX),
    ("info", 0, usize::MAX),
    ("ping", 0, 1),
    ("psubscribe", 1, usize::MAX),
    ("punsubscribe", 0, usize::MAX),
    ("quit", 0, usize::MAX),
    ("role", 0, 0),
    ("sentinel", 1, usize::MAX),
    ("sentinel|ckquorum", 1, 1),
    ("sentinel|failover", 1, 1),
    ("sentinel|flushconfig", 0, 0),
    ("sentinel|get-master-addr-by-name", 1, 1),
    ("sentinel|help", 0, 0),
    ("sentinel|master", 1, 1),
    ("sentinel|masters", 0, 0),
    ("sentinel|myid", 0, 0),
    ("sentinel|replicas", 1, 1),
    ("sentinel|reset", 1, 1),
    ("sentinel|sentinels", 1, 1),
    ("sentinel|slaves", 1, 1),
    ("subscribe", 1, usize::MAX),
    ("unsubscribe", 0, usize::MAX),
];

/// The state of one connection.
pub(super) struct Session {
    server: Arc<Server>,
    sentinel: Arc<Sentinel>,
    id: i64,
    /// The address of the client.
    from: IpAddr,
    pub(super) protocol: Protocol,
    /// `None` until the client has authenticated.
    user: Option<Identity>,
    /// Counts the connection towards the password that it has logged in with.
    open_login: Option<OpenLogin>,
    name: Bytes,
    subscriptions: Subscriptions,
    /// The client has sent QUIT, or its user has been deleted.
    pub(super) has_quit: bool,
}

/// Returns the name of a request's command or subcommand, and its arguments.
fn resolve(request: &[Bytes]) -> Result<(&'static str, &[Bytes]), CommandError> {
    let find = |name: &str| COMMANDS.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    let unknown = || command::unknown(request);
    let (first, mut args) = request.split_first().ok_or_else(unknown)?;
    let row = find(&String::from_utf8_lossy(first)).filter(|it| !it.0.contains('|'));
    let mut row = row.ok_or_else(unknown)?;
    if let ("client" | "sentinel", [subcommand, rest @ ..]) = (row.0, args) {
        let name = format!("{}|{}", row.0, String::from_utf8_lossy(subcommand));
        row = find(&name).ok_or_else(|| CommandError::UnknownSubcommand {
            subcommand: printable(subcommand),
            container: row.0.to_ascii_uppercase(),
        })?;
        args = rest;
    }
    let &(name, min, max) = row;
    match (min..=max).contains(&args.len()) {
        true => Ok((name, args)),
        false => Err(CommandError::WrongArity(name)),
    }
}

impl Session {
    pub(super) fn new(
        server: Arc<Server>,
        sentinel: Arc<Sentinel>,
        id: i64,
        from: IpAddr,
    ) -> Session {
        let (default, is_open) = server.users.initial_identity();
        let needs_auth = sentinel.config.checks_passwords && !is_open;
        Session {
            server,
            sentinel,
            id,
            from,
            protocol: Protocol::Resp2,
            user: (!needs_auth).then_some(default),
            open_login: None,
            name: Bytes::new(),
            subscriptions: Subscriptions::default(),
            has_quit: false,
        }
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.user.is_some()
    }

    /// Returns a receiver that is notified when a user changes.
    pub(super) fn user_changes(&self) -> watch::Receiver<()> {
        self.server.users.subscribe()
    }

    /// Adopts the current rules of the user, or ends the session if the user has been deleted.
    pub(super) fn follow_user(&mut self) {
        if let Some(user) = &self.user {
            self.user = self.server.users.refresh(user);
            self.has_quit |= self.user.is_none();
        }
    }

    /// Appends an event to `out` if the client has subscribed to it.
    pub(super) fn deliver(&self, message: Message, out: &mut BytesMut) {
        self.subscriptions.deliver(message, self.protocol, out);
    }

    /// Executes a request and returns its reply.
    pub(super) async fn execute(&mut self, request: &[Bytes]) -> Result<Reply, CommandError> {
        let (name, args) = resolve(request)?;
        if !self.is_authenticated() && !matches!(name, "auth" | "hello" | "quit") {
            return Err(CommandError::NoAuth);
        }
        let (protocol, subscriptions) = (self.protocol, &mut self.subscriptions);
        let is_subscriber_mode = protocol == Protocol::Resp2 && subscriptions.count() > 0;
        Ok(match (name, args) {
            ("subscribe", _) => subscriptions.add(Kind::Channel, args, protocol),
            ("psubscribe", _) => subscriptions.add(Kind::Pattern, args, protocol),
            ("unsubscribe", _) => subscriptions.remove(Kind::Channel, args, protocol),
            ("punsubscribe", _) => subscriptions.remove(Kind::Pattern, args, protocol),
            ("quit", _) => {
                self.has_quit = true;
                Reply::OK
            }
            ("ping", _) if is_subscriber_mode => {
                Reply::bulks(["pong".into(), args.first().cloned().unwrap_or_default()])
            }
            _ if is_subscriber_mode => Reply::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT \
                 / RESET are allowed in this context"
            )),
            ("ping", _) => args.first().cloned().map_or(Reply::PONG, Reply::Bulk),
            ("auth", _) => self
                .authenticate(&auth(args)?)
                .await
                .err()
                .unwrap_or(Reply::OK),
            ("hello", _) => self.hello(args).await?,
            ("client|id", _) => Reply::Integer(self.id),
            ("client|getname", _) if self.name.is_empty() => Reply::Null,
            ("client|getname", _) => Reply::Bulk(self.name.clone()),
            ("client|setname", [name]) => {
                self.name = detach(&client_name(name)?);
                Reply::OK
            }
            ("client|setinfo", [attribute, value]) => {
                client_info(attribute, value).map(|_| Reply::OK)?
            }
            ("info", _) => self.info(args),
            ("role", _) => {
                let names = Reply::bulks(self.sentinel.config.names.clone());
                Reply::Array(vec![Reply::bulk("sentinel"), names])
            }
            _ => self.sentinel_command(name, args).await,
        })
    }

    /// Executes a subcommand of SENTINEL.
    async fn sentinel_command(&self, command: &str, args: &[Bytes]) -> Reply {
        let (names, local_address) = (&self.sentinel.config.names, &self.server.config.announced);
        let name = args.first();
        let name = name.and_then(|name| names.iter().find(|it| it.as_bytes() == name));
        match (command.trim_start_matches("sentinel|"), name) {
            ("myid", _) => Reply::bulk(self.server.run_id.clone()),
            ("help", _) => help(),
            // No state is saved or goes stale, so these two have nothing to do.
            ("flushconfig", _) => Reply::OK,
            ("reset", _) => {
                let matches =
                    |name: &&String| args.iter().any(|it| glob::matches(it, name.as_bytes()));
                Reply::Integer(names.iter().filter(matches).count() as i64)
            }
            ("masters", _) => {
                let topology = self.topology().await;
                let replicas = self.replicas(&topology).len();
                let record =
                    |name: &String| replies::master(name, &topology, local_address, replicas);
                Reply::Array(names.iter().map(record).collect())
            }
            ("get-master-addr-by-name", None) => Reply::NullArray,
            (_, None) => Reply::error("ERR No such master with that name"),
            ("get-master-addr-by-name", _) => replies::master_address(&self.topology().await),
            ("master", Some(name)) => {
                let topology = self.topology().await;
                replies::master(
                    name,
                    &topology,
                    local_address,
                    self.replicas(&topology).len(),
                )
            }
            ("ckquorum", _) => replies::check_quorum(&self.topology().await),
            ("sentinels", _) => replies::sentinels(&self.sentinel.topology.borrow()),
            ("failover", _) => match self.check_failover() {
                Ok(()) => self.sentinel.fail_over(&self.server, Cause::Request).await,
                Err(denial) => denial,
            },
            // REPLICAS and SLAVES.
            _ => {
                let topology = self.topology().await;
                replies::replicas(&topology, &self.replicas(&topology))
            }
        }
    }

    fn replicas(&self, topology: &Topology) -> Vec<ListedReplica> {
        let local_address = &self.server.config.announced;
        let master = topology
            .master
            .as_ref()
            .map_or(local_address, |it| &it.redis);
        self.server.replicas.status_of_master(master).replicas
    }

    /// Returns the topology once it has a live master, or after a timeout.
    async fn topology(&self) -> Topology {
        let mut topology = self.sentinel.topology.subscribe();
        let _ = timeout(MASTER_TIMEOUT, topology.wait_for(|it| it.is_master_up)).await;
        topology.borrow().clone()
    }

    /// Fails unless the user may run FAILOVER on the Redis listener.
    fn check_failover(&self) -> Result<(), Reply> {
        if !self.sentinel.config.checks_passwords {
            return Err(Reply::error(
                "NOPERM SENTINEL FAILOVER is disabled because sentinel.auth is `none`; use `rkv \
                 raft elect`",
            ));
        }
        let user = self.user.as_ref().ok_or(CommandError::NoAuth)?;
        let Some(rules) = &user.rules else {
            return Ok(());
        };
        rules.check(&["failover".into()], &[]).map_err(|denied| {
            self.log(denied.logged(), user.name.clone());
            denied.reply()
        })
    }

    /// Records a denial in the node's ACL LOG.
    fn log(&self, (reason, object): (&'static str, Bytes), user: String) {
        let denial = Denial {
            reason,
            is_in_multi: false,
            object,
            user,
        };
        let client = format!("id={} listener=sentinel", self.id);
        self.server.acl_log.add(denial, client);
    }

    /// Without a check, any password is accepted: some clients always send that of the master.
    async fn authenticate(&mut self, credentials: &Credentials) -> Result<(), Reply> {
        if self.sentinel.config.checks_passwords {
            let log = |user| self.log(("auth", "AUTH".into()), user);
            match log_in(&self.server, self.from, credentials, log) {
                Ok((user, open_login)) => (self.user, self.open_login) = (Some(user), open_login),
                Err(failure) => return Err(failure.reply(&self.server).await),
            }
        }
        Ok(())
    }

    async fn hello(&mut self, args: &[Bytes]) -> Result<Reply, CommandError> {
        let hello = hello(args)?;
        if let Some(credentials) = &hello.credentials
            && let Err(reply) = self.authenticate(credentials).await
        {
            return Ok(reply);
        }
        if !self.is_authenticated() {
            return Err(CommandError::HelloNoAuth);
        }
        if let Some(name) = &hello.name {
            self.name = detach(name);
        }
        self.protocol = hello.protocol.unwrap_or(self.protocol);
        Ok(Reply::fields([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(self.protocol.number())),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::bulk("sentinel")),
            ("modules", Reply::EMPTY),
        ]))
    }

    fn info(&self, sections: &[Bytes]) -> Reply {
        let is_named = |name: &str| {
            let mut sections = sections.iter();
            sections.any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
        };
        let is_requested = |title: &str| {
            sections.is_empty()
                || [title, "all", "default", "everything"]
                    .into_iter()
                    .any(is_named)
        };
        let config = &self.sentinel.config;
        let process = replies::Process {
            run_id: &self.server.run_id,
            port: split(&config.advertised).1,
            uptime_s: self.server.started.elapsed().as_secs(),
        };
        let topology = self.sentinel.topology.borrow();
        let replicas = self.replicas(&topology).len();
        replies::info(&process, &config.names, &topology, replicas, is_requested)
    }
}

/// SENTINEL HELP
fn help() -> Reply {
    let subcommands = COMMANDS.iter().filter_map(|(name, min, _)| {
        let name = name.strip_prefix("sentinel|")?.to_ascii_uppercase();
        Some(Reply::simple(name + &" <master-name>".repeat(*min)))
    });
    let title = Reply::simple("SENTINEL <subcommand> [<arg>]. Subcommands are:");
    Reply::Array([title].into_iter().chain(subcommands).collect())
}
