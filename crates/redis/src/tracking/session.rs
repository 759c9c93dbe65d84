//! The tracking state of one connection, and the delivery of its invalidations.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_groups::tracking::{ClientId, Invalidation, InvalidationQueue};
use rkv_resp::acl::Rules;
use rkv_resp::reply::write_bulk;
use rkv_resp::{Protocol, Reply};

use super::backlog::InvalidationBacklog;
use super::push::{invalidation, redirect};
use super::remote::RemoteTarget;
use super::{Mode, Options, Recipient, Tracking};
use crate::clients::client::Client;
use crate::pubsub::write_push;
use crate::replies::output::Output;

/// The client that receives redirected invalidations.
pub(crate) enum Target {
    Local(Arc<Client>),
    Remote(RemoteTarget),
}

/// A connection's tracking. Dropping it turns tracking off.
pub(crate) struct ClientTracking {
    tracking: Arc<Tracking>,
    client: Arc<Client>,
    pub(crate) id: ClientId,
    pub(crate) options: Options,
    /// CLIENT CACHING applies to the next command or transaction.
    pub(crate) has_caching_flag: bool,
    /// The client that `options.redirect` names.
    target: Option<Target>,
    /// An invalidation was lost because that client had disconnected.
    pub(crate) is_redirect_broken: bool,
    /// The ACL rules of the user. A broadcast client is told only of keys that they allow.
    rules: Option<Arc<Rules>>,
    queue: Arc<Mutex<InvalidationQueue>>,
    backlog: InvalidationBacklog,
}

impl ClientTracking {
    pub(crate) fn new(
        tracking: Arc<Tracking>,
        client: Arc<Client>,
        rules: Option<Arc<Rules>>,
        options: Options,
    ) -> ClientTracking {
        let queue = Arc::default();
        ClientTracking {
            id: register(&tracking, &client, &queue, &options),
            backlog: InvalidationBacklog::new(client.clone()),
            tracking,
            client,
            options,
            has_caching_flag: false,
            target: None,
            is_redirect_broken: false,
            rules,
            queue,
        }
    }

    /// Applies the options of CLIENT TRACKING ON.
    pub(crate) fn configure(&mut self, options: Options, target: Option<Target>) {
        self.tracking.track(|tracker, _, _| {
            tracker.enable(self.id, &options.prefixes, options.skips_own_writes);
        });
        (self.options, self.target) = (options, target);
        self.is_redirect_broken = false;
        self.show();
    }

    /// Follows the keyspace that the connection has selected, if a user with these rules may access
    /// it. A connection can be on any other one after its login or a change of its rules.
    pub(crate) fn follow(&mut self, keyspace: Option<&Arc<str>>, rules: Option<&Arc<Rules>>) {
        let keyspace =
            keyspace.filter(|name| rules.is_none_or(|it| it.check_keyspace(name).is_ok()));
        if self.options.mode == Mode::Broadcast && self.rules.as_deref() != rules.map(|it| &**it) {
            // The new user may have access to other keyspaces.
            self.tracking.remove_recipient(self.id);
            self.id = register(&self.tracking, &self.client, &self.queue, &self.options);
            *self.queue.lock() = InvalidationQueue::default();
            self.backlog.take();
            let queue = self.queue.clone();
            self.tracking.track_and_wait(
                |tracker, now, effects| {
                    keyspace.inspect(|name| tracker.follow(now, self.id, name, effects));
                    Some(tracker.start(now, self.id, effects))
                },
                {
                    let client = self.client.clone();
                    move || {
                        queue.lock().push(Invalidation::after(0, None));
                        client.wake();
                    }
                },
            );
        } else if let Some(name) = keyspace {
            self.tracking
                .track(|tracker, now, effects| tracker.follow(now, self.id, name, effects));
        }
        self.rules = rules.cloned();
    }

    /// Returns whether the client may cache the reply to its next command.
    pub(crate) fn tracks_reads(&self) -> bool {
        match self.options.mode {
            Mode::Default | Mode::Broadcast => true,
            Mode::OptIn => self.has_caching_flag,
            Mode::OptOut => !self.has_caching_flag,
        }
    }

    /// Returns whether [`ClientTracking::deliver`] would make progress.
    pub(crate) fn can_deliver(
        &self,
        written: u64,
        output: &Output,
        max_bytes: impl Fn() -> usize,
    ) -> bool {
        self.has_unreported_loss()
            || !self.backlog.is_empty() && output.len() < max_bytes()
            || self.queue.lock().is_due(written)
    }

    /// Returns whether an invalidation for a client on another node has found it disconnected.
    fn has_unreported_loss(&self) -> bool {
        !self.is_redirect_broken
            && matches!(&self.target, Some(Target::Remote(it)) if it.is_closed())
    }

    /// Sends the invalidations that may follow the first `written` replies. `max_bytes` returns
    /// the current limit on the output.
    pub(crate) fn deliver(
        &mut self,
        written: u64,
        protocol: Protocol,
        output: &mut Output,
        max_bytes: impl Fn() -> usize,
    ) {
        let mut has_reported_loss = self.has_unreported_loss();
        if has_reported_loss {
            let push = self.break_redirect();
            if protocol == Protocol::Resp3 {
                output.push(&Reply::Written(push), protocol);
            }
        }
        if !self.backlog.is_empty() && output.len() < max_bytes() {
            let chunks = self.backlog.take();
            if protocol == Protocol::Resp3 {
                for chunk in chunks {
                    output.push(&Reply::Written(chunk), protocol);
                }
            }
        }
        loop {
            let Some(mut keys) = self.queue.lock().pop(written) else {
                return;
            };
            if let Some(keys) = &mut keys {
                keys.retain(|key| !self.hides(key));
                if keys.is_empty() {
                    continue;
                }
            }
            let push = match &self.target {
                None => invalidation(keys, protocol),
                Some(Target::Local(target)) if !target.is_closed() => {
                    redirect(target, keys);
                    continue;
                }
                Some(Target::Remote(target)) if !target.is_closed() => {
                    target.push(keys);
                    continue;
                }
                Some(_) if std::mem::replace(&mut has_reported_loss, true) => continue,
                Some(_) => self.break_redirect(),
            };
            // RESP2 has no push messages.
            if protocol == Protocol::Resp2 {
                continue;
            }
            if self.backlog.is_empty() && output.len() < max_bytes() {
                output.push(&Reply::Written(push), protocol);
            } else if self.target.is_none() {
                self.backlog.push(push);
            }
        }
    }

    fn hides(&self, key: &Bytes) -> bool {
        let is_denied = |rules: &Arc<Rules>| !rules.may_read_key(key);
        self.options.mode == Mode::Broadcast && self.rules.as_ref().is_some_and(is_denied)
    }

    /// Returns the message that reports the loss of an invalidation.
    fn break_redirect(&mut self) -> Bytes {
        self.is_redirect_broken = true;
        self.show();
        let mut out = BytesMut::new();
        write_push(Protocol::Resp3, 2, &mut out);
        write_bulk(b"tracking-redir-broken", &mut out);
        Reply::Integer(self.redirect_id()).write(Protocol::Resp3, &mut out);
        out.freeze()
    }

    /// Returns the ID of the client that receives the invalidations; 0 without a redirect.
    pub(crate) fn redirect_id(&self) -> i64 {
        self.options.redirect.unwrap_or(0)
    }

    fn show(&self) {
        let flags = match (self.is_redirect_broken, self.options.mode) {
            (false, Mode::Broadcast) => "tB",
            (true, Mode::Broadcast) => "tRB",
            (false, _) => "t",
            (true, _) => "tR",
        };
        self.client.info.lock().tracking = Some((flags, self.redirect_id()));
    }
}

impl Drop for ClientTracking {
    fn drop(&mut self) {
        self.tracking.remove_recipient(self.id);
        self.client.info.lock().tracking = None;
    }
}

fn register(
    tracking: &Arc<Tracking>,
    client: &Arc<Client>,
    queue: &Arc<Mutex<InvalidationQueue>>,
    options: &Options,
) -> ClientId {
    let recipient = Recipient {
        client: client.clone(),
        queue: queue.clone(),
        is_broadcast: options.mode == Mode::Broadcast,
    };
    tracking.add_recipient(recipient, options)
}
