//! Dispatches the commands that an embedding application has added. They are looked up only if the
//! command table lacks the name.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, Request, Spec};
use rkv_server::task;

use super::Connection;
use super::tunnelled::Login;
use crate::custom::CustomRequest;
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::Access;
use crate::replies::queue::ReplyOptions;

impl Connection {
    /// Starts a custom command, or replies with `unknown` if the request names none.
    #[cold]
    pub(super) fn dispatch_custom(
        &mut self,
        reply_options: ReplyOptions,
        request: Request,
        unknown: CommandError,
    ) {
        let args = request.args.into_vec();
        let commands = &self.admitted.server.config.custom_commands;
        let Some((spec, handler)) = args.first().and_then(|name| commands.find(name)) else {
            return self.reject(reply_options, None, unknown.into());
        };
        let gate = commands.gate.clone();
        self.command = spec.text;
        if let Err(reply) = self.admit_custom(spec, &args) {
            return self.reject(reply_options, None, reply);
        }
        let monitors = &self.admitted.server.monitors;
        if monitors.is_on() && !spec.is_in_category(b"admin") {
            monitors.show(&self.admitted.client, std::iter::once(args.clone()));
        }
        let is_nested = self.login == Some(Login::Handler);
        let request = CustomRequest {
            args,
            keyspace: self.session.scope().keyspace.name.to_string(),
            user: self.session.identity().name.clone(),
        };
        // The handler may access any data, so it runs alone on its connection.
        let op = KeyOp::run(Access::Write, move |_, _, handle| {
            let Some(running) = gate.enter(is_nested) else {
                let text = "LOADING this node is shutting down; use another node";
                return handle.reply(Reply::error(text));
            };
            task::spawn(async move {
                handle.reply(handler(request).await);
                drop(running);
            });
        });
        self.pipeline.submit_exclusive(reply_options, op);
    }

    /// Checks the arity and the client's permissions. Fails with the error reply.
    fn admit_custom(&self, spec: &'static Spec, args: &[Bytes]) -> Result<(), Reply> {
        spec.check_arity(args)?;
        if !self.session.is_authenticated() {
            return Err(CommandError::NoAuth.into());
        }
        if let Some(login) = self.login {
            login.check(spec)?;
        }
        self.check_acl(spec, args)?;
        match self.transaction {
            Some(_) => Err(Reply::error("ERR Command not allowed inside a transaction")),
            None => Ok(()),
        }
    }
}
