//! The state of a client's session. `commands/connection.rs` has the commands that change it.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::connection::{Credentials, ReplyMode};
use rkv_resp::frame::detach;
use rkv_resp::{CommandError, Limits, Protocol, Reply};

use super::acl_log::Refused;
use super::client::{Client, Shown};
use super::credentials::DEFAULT_USER;
use super::messages::{Kind, Subscriber};
use super::scope::Scope;
use super::server::Server;
use super::slots::Manner;
use super::subscription::Subscription;

/// What a client may say of itself in each field of CLIENT LIST.
const SHOWN_BYTES: usize = 1024;

/// One client.
pub(crate) struct Session {
    pub(crate) server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    /// Where its next request works.
    scope: Arc<Scope>,
    protocol: Protocol,
    is_authenticated: bool,
    /// What its user may do; none: everything.
    rules: Option<Arc<Rules>>,
    /// CLIENT REPLY OFF.
    is_silent: bool,
    /// CLIENT REPLY SKIP: the next reply is not sent.
    skips_next: bool,
    /// CLIENT REPLY, just called, says whether its own reply is sent.
    own_silence: Option<bool>,
    /// What it listens to, if anything.
    subscription: Option<Box<Subscription>>,
    /// It ended itself, by QUIT or CLIENT KILL.
    is_over: bool,
}

impl Session {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Session {
        let rules = server.config.rules_of(DEFAULT_USER);
        Session {
            is_authenticated: !server.config.needs_auth(),
            scope: Scope::new(&server, server.config.first_database()).for_user(rules.clone()),
            rules,
            server,
            client,
            protocol: Protocol::Resp2,
            is_silent: false,
            skips_next: false,
            own_silence: None,
            subscription: None,
            is_over: false,
        }
    }

    /// Whether the connection ends once its replies have left.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Where its next request works.
    pub(crate) fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// Looks whether its keyspace has changed.
    pub(crate) fn look_at_keyspaces(&mut self) {
        if let Some(scope) = self.scope.renewed() {
            self.scope = scope;
        }
    }

    /// SELECT
    pub(crate) fn select(&mut self, index: usize) -> Result<Reply, CommandError> {
        let server = self.server.clone();
        let user = self.client.shown.lock().user.clone();
        let name = server.config.database(index, &user);
        let reply = self.go_to(name.ok_or(CommandError::DbIndex)?);
        if reply == Reply::OK {
            self.client.shown.lock().database = index;
        }
        Ok(reply)
    }

    /// RKV.USE, and SELECT once its number is a name.
    pub(crate) fn go_to(&mut self, keyspace: &str) -> Reply {
        if let Some(rules) = &self.rules
            && let Err(denied) = rules.check_keyspace(keyspace)
        {
            self.log_refusal(&denied, false);
            return denied.reply();
        }
        match Scope::of(&self.server, keyspace) {
            Ok(scope) => {
                self.scope = scope.for_user(self.rules.clone());
                Reply::OK
            }
            Err(error) => Reply::error(error.redis_text()),
        }
    }

    /// What its user may do; none: everything.
    #[inline]
    pub(crate) fn rules(&self) -> Option<&Arc<Rules>> {
        self.rules.as_ref()
    }

    /// For ACL LOG.
    pub(crate) fn log_refusal(&self, denied: &Denied, is_in_multi: bool) {
        let (reason, object) = denied.logged();
        let user = self.client.shown.lock().user.clone();
        self.log(reason, object, user, is_in_multi);
    }

    fn log(&self, reason: &'static str, object: Bytes, user: String, is_in_multi: bool) {
        let refused = Refused {
            reason,
            is_in_multi,
            object,
            user,
        };
        let client = self.client.line(self.server.local);
        self.server.acl_log.add(refused, client);
    }

    /// Whether it may ask for anything.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// What it may send.
    pub(crate) fn limits(&self) -> Limits {
        if self.is_authenticated {
            self.server.limits()
        } else {
            Limits::UNAUTHENTICATED
        }
    }

    /// In which manner the reply to the next request is sent; one that is skipped is skipped now.
    pub(crate) fn next_manner(&mut self) -> Manner {
        let manner = self.manner();
        self.skips_next = false;
        manner
    }

    /// What [`Session::next_manner`] will return.
    pub(crate) fn manner(&self) -> Manner {
        Manner {
            protocol: self.protocol,
            is_silent: self.is_silent || self.skips_next,
            lands: false,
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

    /// Whether the reply to the command in hand is sent, where that command has decided it.
    pub(crate) fn take_own_silence(&mut self) -> Option<bool> {
        self.own_silence.take()
    }

    /// The protocol that the next reply is sent in.
    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// HELLO chose another.
    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.shown.lock().protocol = protocol;
    }

    /// The connection ends once its replies have left.
    pub(crate) fn end(&mut self) {
        self.is_over = true;
    }

    /// A client that fails to prove itself anew stays who it was.
    pub(crate) fn prove(&mut self, credentials: &Credentials) -> Result<(), CommandError> {
        let user = self.server.config.prove(credentials).inspect_err(|_| {
            let tried = self.server.config.loggable_user(credentials);
            let object = Bytes::from_static(b"AUTH");
            self.log("auth", object, tried, false);
        })?;
        self.is_authenticated = true;
        self.rules = self.server.config.rules_of(&user);
        let mut shown = self.client.shown.lock();
        // Who goes on as somebody else begins anew only where one of them has a keyspace of his own.
        let config = &self.server.config;
        let [before, now] = [&shown.user, &user].map(|it| config.database(0, it));
        let goes_to = now.filter(|_| before != now).map(str::to_owned);
        shown.user = user;
        if let Some(keyspace) = goes_to {
            shown.database = 0;
            drop(shown);
            self.scope = Scope::new(&self.server, &keyspace);
        }
        self.scope = self.scope.for_user(self.rules.clone());
        Ok(())
    }

    /// SUBSCRIBE and its kin
    pub(crate) fn subscribe(&mut self, kind: Kind, names: &[Bytes]) -> Reply {
        let new = || Box::new(Subscription::new(self.server.clone(), self.client.clone()));
        let subscription = self.subscription.get_or_insert_with(new);
        subscription.add(kind, names, self.protocol)
    }

    /// UNSUBSCRIBE and its kin
    pub(crate) fn unsubscribe(&mut self, kind: Kind, names: &[Bytes]) -> Reply {
        let new = || Box::new(Subscription::new(self.server.clone(), self.client.clone()));
        let subscription = self.subscription.get_or_insert_with(new);
        let reply = subscription.remove(kind, names, self.protocol);
        self.subscription.take_if(|it| it.is_over());
        reply
    }

    /// Where the messages come in that it listens to.
    pub(crate) fn subscriber(&self) -> Option<&Subscriber> {
        self.subscription.as_ref().map(|it| it.subscriber())
    }

    /// Whether it can tell messages from replies only by asking for nothing else.
    pub(crate) fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscription.is_some()
    }

    /// RESET
    pub(crate) fn reset(&mut self) {
        self.subscription = None;
        self.scope = Scope::new(&self.server, self.server.config.first_database());
        self.protocol = Protocol::Resp2;
        self.is_authenticated = !self.server.config.needs_auth();
        self.rules = self.server.config.rules_of(DEFAULT_USER);
        self.scope = self.scope.for_user(self.rules.clone());
        self.is_silent = false;
        self.skips_next = false;
        let mut shown = self.client.shown.lock();
        shown.name = Bytes::new();
        shown.user = DEFAULT_USER.to_owned();
        shown.database = 0;
        shown.protocol = Protocol::Resp2;
        shown.is_never_evicted = false;
        shown.touches_nothing = false;
    }

    /// Keeps what a client says of itself for CLIENT LIST, so far as it is no burden.
    pub(crate) fn show(&self, text: &Bytes, field: impl FnOnce(&mut Shown) -> &mut Bytes) -> Reply {
        if text.len() > SHOWN_BYTES {
            return Reply::error(format!("ERR this has at most {SHOWN_BYTES} bytes"));
        }
        *field(&mut self.client.shown.lock()) = detach(text);
        Reply::OK
    }
}
