//! Recognises and admits the requests that name a `__changes__` stream.
//!
//! Those names are reserved only while the keyspace has `change_retention_s`. Otherwise they are
//! ordinary keys, except that reading a missing one as a stream fails instead of waiting forever.

use bytes::Bytes;
use rkv_resp::change_feed::{Feed, NOT_ATOMIC, is_reserved};
use rkv_resp::{Reply, Spec};
use rkv_server::watch::retention_s;

use super::Connection;
use crate::commands::check_key_permissions;
use crate::raft::feed::error_reply;
use crate::raft::request::RequestKind;
use crate::scripting::runs_script;

/// Returns whether any argument could name a feed. This is all that other requests pay for feeds.
#[inline]
pub(super) fn may_name_feed(args: &[impl AsRef<[u8]>]) -> bool {
    args.iter().skip(1).any(|arg| is_reserved(arg.as_ref()))
}

impl Connection {
    /// Authorises a request in place of [`Connection::check_acl`]. Returns its kind if it reads a
    /// feed, and fails with the error reply.
    #[cold]
    pub(super) fn admit_feed(
        &self,
        spec: &'static Spec,
        args: &[Bytes],
    ) -> Result<Option<RequestKind>, Reply> {
        let keys = spec.layout.keys_of(args);
        let has_keys = spec.keys.is_some_and(|it| it.access != ["not_key"]);
        if !has_keys || !keys.iter().any(|key| is_reserved(key)) {
            return self.check_acl(spec, args).map(|()| None);
        }
        let selected = &self.session.scope().keyspace.name;
        let keyspace = self.raft_keyspace().map_or(&**selected, |it| &**it);
        let is_read = matches!(spec.text, "xread" | "xrange" | "xinfo|stream");
        let feeds = Vec::from_iter(keys.iter().filter_map(|key| Feed::parse(key)));
        if let Err(error) = retention_s(&self.admitted.server.node_core, keyspace) {
            self.check_acl(spec, args)?;
            return match self.raft_keyspace() {
                _ if !is_read || feeds.is_empty() || self.transaction.is_some() => Ok(None),
                Some(_) => Ok(Some(RequestKind::Feed { is_retained: false })),
                None => Err(error_reply(error)),
            };
        }
        // A prefix needs no permission, because its changes are filtered.
        let watched = Vec::from_iter(feeds.iter().filter_map(|feed| match feed {
            Feed::Key(key) => Some(key),
            Feed::Prefix(_) => None,
        }));
        if let Some(rules) = self.session.rules() {
            check_key_permissions(rules, spec, args, &watched, keyspace)
                .map_err(|denied| self.deny(&denied))?;
        }
        let is_cached = self
            .session
            .tracking
            .as_ref()
            .is_some_and(|it| it.tracks_reads());
        Err(Reply::error(
            if self.transaction.is_some() || runs_script(spec) {
                NOT_ATOMIC
            } else if !is_read {
                "ERR a __changes__ stream is read-only and has no consumer groups; use XREAD, XRANGE or XINFO STREAM"
            } else if is_cached {
                "ERR a __changes__ stream cannot be cached; read it without CLIENT TRACKING"
            } else {
                return Ok(Some(RequestKind::Feed { is_retained: true }));
            },
        ))
    }
}
