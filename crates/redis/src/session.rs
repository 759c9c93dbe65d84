//! The state of a client's session. `commands/connection.rs` has the commands that change it.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::arguments::connection::{Credentials, ReplyMode};
use rkv_resp::frame::detach;
use rkv_resp::{CommandError, Limits, Protocol, Reply};
use rkv_ring::RingId;
use rkv_server::task;
use rkv_wire::secret_usage::OpenLogin;

use crate::acl::isolation::check_not_internal;
use crate::acl::log::Denial;
use crate::acl::login::{FailedLogin, log_in};
use crate::acl::users::Identity;
use crate::clients::client::{Client, ClientInfo, DEFAULT_USER};
use crate::pubsub::subscription::Subscription;
use crate::pubsub::{Kind, Subscriber};
use crate::quorum::operation::KeyOp;
use crate::replication::rdb_transfer::SyncOptions;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::replies::queue::ReplyOptions;
use crate::server::Server;
use crate::server::scope::Scope;
use crate::server::visible_clients::VisibleClients;
use crate::stats::monitor::Monitor;
use crate::tracking::ClientTracking;

/// Maximum length of each client-supplied field in CLIENT LIST.
const MAX_SHOWN_BYTES: usize = 1024;

/// The second step of a command; see [`Session::continue_after`].
pub(crate) type Continuation = Box<dyn FnOnce(&mut Session) -> Reply + Send + Sync>;

/// The session state of one client.
pub(crate) struct Session {
    pub(crate) server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    /// The scope of the next request.
    scope: Arc<Scope>,
    protocol: Protocol,
    is_authenticated: bool,
    /// Counts the connection towards the password that it has logged in with.
    open_login: Option<OpenLogin>,
    identity: Identity,
    /// The version of the node's users that `identity` is known to reflect.
    pub(crate) users_version: u64,
    /// The node's ring when the users were last checked.
    ring: RingId,
    /// The client has sent ACL DELUSER for its own user, and gets the reply before it is closed.
    pub(crate) deletes_own_user: bool,
    /// CLIENT REPLY OFF.
    is_silent: bool,
    /// CLIENT REPLY SKIP: the next reply is not sent.
    skips_next: bool,
    /// CLIENT NO-TOUCH
    pub(crate) is_no_touch: bool,
    /// Whether the reply to the current command is suppressed, if that command decided it.
    own_silence: Option<bool>,
    /// The client's Pub/Sub subscriptions, if any.
    subscription: Option<Box<Subscription>>,
    /// Set while tracking is enabled.
    pub(crate) tracking: Option<Box<ClientTracking>>,
    /// Set while the client is a monitor.
    pub(crate) monitor: Option<Monitor>,
    pub(crate) sync_options: SyncOptions,
    /// See [`Session::defer_reply`].
    deferred: Option<KeyOp>,
    continuation: Option<Continuation>,
    /// The client closed its own connection with QUIT or CLIENT KILL.
    is_over: bool,
}

impl Session {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Session {
        let users_version = server.users.version();
        let (identity, is_authenticated) = server.users.initial_identity();
        // Read before the scope, so that a concurrent change of the databases is noticed.
        let ring = server.node_core.view().id();
        let scope = Scope::new(&server, server.cluster.first_database());
        Session {
            is_authenticated,
            open_login: None,
            scope: scope.for_user(identity.rules.clone()),
            identity,
            users_version,
            ring,
            deletes_own_user: false,
            server,
            client,
            protocol: Protocol::Resp2,
            is_silent: false,
            skips_next: false,
            is_no_touch: false,
            own_silence: None,
            subscription: None,
            tracking: None,
            monitor: None,
            sync_options: SyncOptions::default(),
            deferred: None,
            continuation: None,
            is_over: false,
        }
    }

    /// Creates a session without a connection, for one command of a script.
    pub(crate) fn of_script(scope: Arc<Scope>, rules: Option<Arc<Rules>>) -> Session {
        let client = Arc::new(scope.clients.unlisted(scope.local));
        let mut session = Session::new(scope.server().clone(), client);
        (session.scope, session.identity.rules) = (scope, rules);
        session
    }

    /// Returns whether the connection closes once its replies have been sent.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Returns the scope of the next request.
    pub(crate) fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// Updates the scope if the keyspace table has changed.
    pub(crate) fn refresh_scope(&mut self) {
        if let Some(scope) = self.scope.renewed() {
            self.scope = scope;
        }
    }

    /// Revokes all logins if the node has joined a cluster, or follows a primary, with its own users.
    /// Kills the client if the databases have changed.
    #[inline]
    pub(crate) fn follow_cluster(&mut self) {
        let ring = self.server.node_core.view().id();
        if std::mem::replace(&mut self.ring, ring) != ring {
            self.server.user_replication.has_users();
            let mapping = self.server.cluster.database_mapping();
            self.client.kill_unless_mapped_by(mapping);
        }
    }

    /// SELECT
    pub(crate) fn select(&mut self, index: usize) -> Result<Reply, CommandError> {
        let server = self.server.clone();
        let user = self.client.info.lock().user.clone();
        let users = server.users.configured();
        let name = users.database(server.cluster.databases(), index, &user);
        let reply = self.switch_keyspace(name.ok_or(CommandError::DbIndex)?);
        if reply == Reply::OK {
            self.client.info.lock().database = index;
        }
        Ok(reply)
    }

    /// Switches to the named keyspace, for RKV.USE and SELECT.
    pub(crate) fn switch_keyspace(&mut self, keyspace: &str) -> Reply {
        if let Some(rules) = &self.identity.rules
            && let Err(denied) = rules.check_keyspace(keyspace)
        {
            self.log_denial(&denied, false);
            return denied.reply();
        }
        if let Err(denial) = check_not_internal(keyspace) {
            return denial;
        }
        match Scope::of(&self.server, keyspace) {
            Ok(scope) => {
                self.scope = scope.for_user(self.identity.rules.clone());
                Reply::OK
            }
            Err(error) => Reply::error(error.redis_text()),
        }
    }

    /// Returns the user's ACL rules. `None` allows everything.
    #[inline]
    pub(crate) fn rules(&self) -> Option<&Arc<Rules>> {
        self.identity.rules.as_ref()
    }

    /// Returns the client's user.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Makes the rules of `identity` apply to the next requests.
    pub(crate) fn set_identity(&mut self, identity: Identity) {
        self.scope = self.scope.for_user(identity.rules.clone());
        self.identity = identity;
    }

    /// Returns whether `rules` allow all channels and patterns to which the client has subscribed.
    pub(crate) fn may_keep_subscriptions(&self, rules: &Rules) -> bool {
        let mut names = self.subscription.iter().flat_map(|it| it.names());
        names.all(|(kind, name)| rules.may_access_channel(name, kind == Kind::Pattern))
    }

    /// Ends the client's subscriptions, tracking and monitoring.
    pub(crate) fn stop_pushes(&mut self) {
        self.subscription = None;
        self.tracking = None;
        self.monitor = None;
    }

    /// Records a denial in ACL LOG.
    pub(crate) fn log_denial(&self, denied: &Denied, is_in_multi: bool) {
        let (reason, object) = denied.logged();
        let user = self.client.info.lock().user.clone();
        self.log(reason, object, user, is_in_multi);
    }

    fn log(&self, reason: &'static str, object: Bytes, user: String, is_in_multi: bool) {
        let denial = Denial {
            reason,
            is_in_multi,
            object,
            user,
        };
        let client = self.server.client_line(&self.client);
        self.server.acl_log.add(denial, client);
    }

    /// Returns whether the client has authenticated or does not need to.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Returns the limits on the client's requests.
    pub(crate) fn limits(&self) -> Limits {
        if self.is_authenticated {
            self.server.limits()
        } else {
            Limits::UNAUTHENTICATED
        }
    }

    /// Returns the reply options for the next request, and consumes a pending CLIENT REPLY SKIP.
    pub(crate) fn next_reply_options(&mut self) -> ReplyOptions {
        let reply_options = self.reply_options();
        self.skips_next = false;
        reply_options
    }

    /// Returns the same as [`Session::next_reply_options`] without consuming a skip.
    pub(crate) fn reply_options(&self) -> ReplyOptions {
        ReplyOptions {
            protocol: self.protocol,
            is_silent: self.is_silent || self.skips_next,
            awaits_flush: false,
            is_no_touch: self.is_no_touch,
        }
    }

    /// CLIENT REPLY
    pub(crate) fn set_replies(&mut self, mode: ReplyMode) {
        match mode {
            ReplyMode::On => self.is_silent = false,
            ReplyMode::Off => self.is_silent = true,
            ReplyMode::Skip => self.skips_next = !self.is_silent,
        }
        self.own_silence = Some(mode != ReplyMode::On);
    }

    /// Returns whether the reply to the current command is suppressed, if that command decided it.
    pub(crate) fn take_own_silence(&mut self) -> Option<bool> {
        self.own_silence.take()
    }

    /// Makes `start` produce the reply to the current command, in place of its handler's. It runs
    /// when the earlier requests have completed, and later ones wait for its reply.
    pub(crate) fn defer_reply(&mut self, start: impl FnOnce(ReplyHandle) + Send + Sync + 'static) {
        self.deferred = Some(KeyOp::run(Access::Read, |_, _, handle| start(handle)));
    }

    pub(crate) fn take_deferred(&mut self) -> Option<KeyOp> {
        self.deferred.take()
    }

    /// Like [`Session::defer_reply`], for a future that results in the reply or an error reply.
    pub(crate) fn reply_later<F>(&mut self, start: impl FnOnce() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<Reply, Reply>> + Send + 'static,
    {
        self.defer_reply(|handle| {
            let reply = start();
            task::spawn(async { handle.reply(reply.await.unwrap_or_else(|error| error)) });
        });
    }

    /// Splits the current command in two steps: awaits a future as [`Session::reply_later`] does,
    /// and then makes `finish` produce the reply from its result.
    pub(crate) fn continue_after<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        start: impl FnOnce() -> F + Send + Sync + 'static,
        finish: impl FnOnce(&mut Session, T) -> Reply + Send + Sync + 'static,
    ) {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.reply_later(|| async {
            // The connection may have closed.
            let _ = sender.send(start().await);
            Ok(Reply::OK)
        });
        self.continuation = Some(Box::new(move |session| match receiver.try_recv() {
            Ok(result) => finish(session, result),
            Err(_) => Reply::error("TRYAGAIN the node aborted the request"),
        }));
    }

    pub(crate) fn take_continuation(&mut self) -> Option<Continuation> {
        self.continuation.take()
    }

    /// Makes tracking follow the current keyspace and user.
    pub(crate) fn update_tracking(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.follow(self.scope.strong.as_ref(), self.identity.rules.as_ref());
        }
    }

    /// Returns the protocol of the next reply.
    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol, for HELLO.
    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.info.lock().protocol = protocol;
    }

    /// Closes the connection once its replies have been sent.
    pub(crate) fn end(&mut self) {
        self.is_over = true;
    }

    /// Replies to the current command with an RDB file, and then closes the connection.
    pub(crate) fn request_rdb(&mut self) {
        self.sync_options.is_requested = true;
        self.own_silence = Some(true);
        self.stop_pushes();
        self.end();
    }

    /// Authenticates the client. On failure, it keeps its current user, and the handler must return
    /// the reply in the error.
    pub(crate) fn authenticate(&mut self, credentials: &Credentials) -> Result<(), Reply> {
        let log = |user| self.log("auth", Bytes::from_static(b"AUTH"), user, false);
        let login = log_in(&self.server, self.client.addr.ip(), credentials, log);
        let (identity, open_login) = login.map_err(|failure| self.reject_login(failure))?;
        self.open_login = open_login;
        self.is_authenticated = true;
        let user = identity.name.clone();
        let client = self.client.clone();
        let mut info = client.info.lock();
        // Changing users resets the keyspace only if their home keyspaces differ.
        let (users, databases) = (
            self.server.users.configured(),
            self.server.cluster.databases(),
        );
        let [before, now] = [&info.user, &user].map(|it| users.database(databases, 0, it));
        let new_keyspace = now.filter(|_| before != now).map(str::to_owned);
        info.user = user;
        if let Some(keyspace) = new_keyspace {
            info.database = 0;
            drop(info);
            self.scope = Scope::new(&self.server, &keyspace);
        }
        self.set_identity(identity);
        Ok(())
    }

    /// Returns the reply to a failed login, or a placeholder if the reply is deferred.
    fn reject_login(&mut self, failure: FailedLogin) -> Reply {
        failure.immediate_reply().unwrap_or_else(|| {
            let server = self.server.clone();
            self.reply_later(|| async move { Err(failure.reply(&server).await) });
            Reply::Null
        })
    }

    /// Takes over the login of a Rust client, and selects `keyspace`. A client without a user has
    /// no rules. Each command checks the user's access to the keyspace.
    pub(crate) fn adopt_login(&mut self, user: Option<&str>, keyspace: &str) {
        self.is_authenticated = true;
        let identity = user.map_or_else(Identity::of_rust_client, |it| {
            self.server.users.identity(it)
        });
        self.client.info.lock().user = identity.name.clone();
        self.scope = Scope::new(&self.server, keyspace);
        self.set_identity(identity);
        // The user may have changed since the peer listener checked it.
        self.users_version = 0;
    }

    /// SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE.
    pub(crate) fn subscribe(&mut self, kind: Kind, names: &[Bytes]) -> Reply {
        let protocol = self.protocol;
        let reply = self.subscription().add(kind, names, protocol);
        self.confirm_subscriptions(reply)
    }

    /// UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE.
    pub(crate) fn unsubscribe(&mut self, kind: Kind, names: &[Bytes]) -> Reply {
        let protocol = self.protocol;
        let reply = self.subscription().remove(kind, names, protocol);
        self.subscription.take_if(|it| it.is_over());
        self.confirm_subscriptions(reply)
    }

    fn subscription(&mut self) -> &mut Subscription {
        let new = || Subscription::new(self.server.pubsub.clone(), self.client.clone()).into();
        self.subscription.get_or_insert_with(new)
    }

    /// Delays `reply` until the other nodes have the new subscriber counts.
    fn confirm_subscriptions(&mut self, reply: Reply) -> Reply {
        // Confirmations are push messages, which CLIENT REPLY does not suppress.
        self.own_silence = Some(false);
        if self.server.pubsub.announce_subscribers() {
            let (pubsub, reply) = (self.server.pubsub.clone(), reply.clone());
            self.defer_reply(move |handle| pubsub.confirm_subscribers(|| handle.reply(reply)));
        }
        reply
    }

    /// Returns the client's message queue, if it is subscribed.
    pub(crate) fn subscriber(&self) -> Option<&Subscriber> {
        self.subscription.as_ref().map(|it| it.subscriber())
    }

    /// Returns whether the client is in RESP2 subscriber mode. It cannot distinguish messages from
    /// replies, so most commands are rejected.
    pub(crate) fn is_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscription.is_some()
    }

    /// RESET
    pub(crate) fn reset(&mut self) {
        self.stop_pushes();
        self.scope = Scope::new(&self.server, self.server.cluster.first_database());
        self.protocol = Protocol::Resp2;
        let (identity, is_authenticated) = self.server.users.initial_identity();
        self.is_authenticated = is_authenticated;
        self.open_login = None;
        self.set_identity(identity);
        self.is_silent = false;
        self.skips_next = false;
        self.is_no_touch = false;
        let mut info = self.client.info.lock();
        info.name = Bytes::new();
        info.user = DEFAULT_USER.to_owned();
        info.database = 0;
        info.protocol = Protocol::Resp2;
        info.is_never_evicted = false;
        info.is_no_touch = false;
    }

    /// Stores a client-supplied field for CLIENT LIST. Returns an error reply if it is too long.
    pub(crate) fn show(
        &self,
        text: &Bytes,
        field: impl FnOnce(&mut ClientInfo) -> &mut Bytes,
    ) -> Reply {
        if text.len() > MAX_SHOWN_BYTES {
            return Reply::error(format!(
                "ERR the value must not exceed {MAX_SHOWN_BYTES} bytes"
            ));
        }
        *field(&mut self.client.info.lock()) = detach(text);
        Reply::OK
    }

    /// Returns the connections that the CLIENT commands of this session include.
    pub(crate) fn visible_clients(&self) -> VisibleClients {
        let is_confined = self.rules().is_some_and(|rules| rules.has_keyspaces());
        VisibleClients {
            server: self.server.clone(),
            user: is_confined.then(|| self.client.info.lock().user.clone()),
        }
    }
}
