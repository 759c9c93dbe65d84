//! Sends the RDB file that SYNC has requested. The connection serves nothing else from then on.

use std::future::poll_fn;
use std::task::Poll;

use rkv_resp::Name;

use super::{Connection, until};
use crate::net::socket::ByteStream;
use crate::replication::rdb_transfer::RdbTransfer;

const SYNC: Name = Name::of("sync");

impl Connection {
    /// Returns when the file has been sent, or the transfer has failed.
    pub(super) async fn send_rdb(&mut self, stream: &mut impl ByteStream) {
        if !self.may_send_rdb() || self.pipeline.blocking.is_cancelled() {
            return;
        }
        self.admitted.client.set_exempt_from_drain(true);
        // Input that follows SYNC must not reset the connection before the client has the file.
        self.closes_after_error = true;
        let (server, protocol) = (self.admitted.server.clone(), self.session.protocol());
        let (exporter, runtime) = (server.config.handle.rdb_exporter(), &server.cluster.runtime);
        let started = RdbTransfer::start(exporter, runtime, self.session.sync_options.contents);
        let mut transfer = started.map_err(|it| self.output.push(&it, protocol)).ok();
        while self.may_send_rdb() && self.flush(stream).is_ok() {
            server.stats.add(&mut self.pipeline.counted);
            let is_flushed = self.output.is_empty();
            if is_flushed && transfer.is_none() {
                return;
            }
            let deadline = self.reply_timer.until(server.config.patience.slow);
            let (client, users_version) = (&self.admitted.client, self.session.users_version);
            let is_interrupted = poll_fn(|cx| {
                client.register_waker(cx.waker());
                let has_stale_user = server.users.version() != users_version;
                match client.is_killed() || server.clients.is_stopping() || has_stale_user {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            });
            tokio::select! {
                part = async { transfer.as_mut()?.next().await }, if is_flushed => match part {
                    Some(part) => self.output.push(&part, protocol),
                    None => transfer = None,
                },
                ready = poll_fn(|cx| stream.poll_writable(cx)), if !is_flushed => {
                    if ready.is_err() {
                        return;
                    }
                }
                () = is_interrupted => {}
                () = until(deadline.map(tokio::time::Instant::from_std)) => return,
            }
        }
    }

    /// Returns whether the client is still entitled to the file, and the node keeps running.
    fn may_send_rdb(&mut self) -> bool {
        self.follow_user();
        !self.admitted.client.is_killed()
            && !self.admitted.server.clients.is_stopping()
            && self.check_acl(SYNC.spec(), &["sync".into()]).is_ok()
    }
}
