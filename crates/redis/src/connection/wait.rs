//! Starts WAIT and WAITAOF with the state of their connection.

use std::sync::Arc;

use rkv_server::task;

use super::Connection;
use crate::quorum::operation::KeyOp;
use crate::replication::wait::Wait;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::replies::queue::ReplyOptions;
use crate::server::scope::Scope;

impl Connection {
    /// Runs `wait` once the earlier requests have completed.
    pub(super) fn submit_wait(&mut self, reply_options: ReplyOptions, wait: Wait) {
        let (client, mut context) = (self.admitted.client.clone(), self.wait_context.clone());
        context.add(self.pipeline.scope().strong.as_ref());
        let start = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
            let server = scope.server().clone();
            task::spawn(async move {
                client.set_exempt_from_drain(!context.is_in_transaction);
                let reply = wait
                    .run(&server.cluster, &server.clients, &client, context)
                    .await;
                client.set_exempt_from_drain(false);
                handle.reply(reply);
            });
        };
        let op = KeyOp::run(Access::Read, start);
        self.pipeline.submit_exclusive(reply_options, op);
    }
}
