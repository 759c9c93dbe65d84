//! Evaluates a script or a function, and the commands that it calls.

use bytes::Bytes;
use rkv_resp::acl::Rules;
use rkv_resp::arguments::node;
use rkv_resp::change_feed::{NOT_ATOMIC, is_reserved};
use rkv_resp::command::by_text;
use rkv_resp::{CommandError, Reply, Spec, integer, table};
use rkv_scripts::{Aborted, Host, RunOptions, Script, Scripts};
use rkv_types::ReadError;

use super::{EvalContext, Run};
use crate::evaluate::memory_status::OUT_OF_MEMORY;
use crate::evaluate::script_slots::ScriptSlots;
use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::script_call::ScriptCall;
use crate::request::slots::keys_of;

/// The log target of `redis.log`.
const LOG_TARGET: &str = "rkv_scripts";

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling Redis command from script";
const OTHER_DATABASE: &str =
    "ERR a script cannot access another database, because each is replicated separately";

/// The node on which a script runs. Only worker threads call it, so it may block briefly.
/// `keyspace` is the number of the script's keyspace in the ring.
pub trait ScriptNode: Send + Sync {
    /// Executes a command that reports on the node, such as INFO, for a user with these rules.
    /// `None` if scripts may not run it.
    fn execute(&self, keyspace: u32, rules: Option<&Rules>, args: &[Bytes]) -> Option<Reply>;

    /// Returns whether `index`, the argument of SELECT, denotes the keyspace.
    fn is_database(&self, keyspace: u32, index: &Bytes) -> Result<bool, CommandError>;
}

impl Run<'_> {
    /// Evaluates EVAL, FCALL or a variant.
    pub(super) fn script(
        &mut self,
        command: KeyspaceCommand,
        args: &[Bytes],
        scripts: Option<&mut Scripts>,
    ) -> Result<Reply, ReadError> {
        let (call, scripts) = match (ScriptCall::parse(command, args), scripts) {
            (Ok(call), Some(scripts)) => (call, scripts),
            (Err(reply), _) => return Ok(reply),
            (_, None) => return Ok(Reply::error("ERR scripts cannot be run here")),
        };
        let mut setting = EvalContext {
            keys: self.all_keys(),
            last_id: self.on.last_id(),
            ..self.setting
        };
        let slots = ScriptSlots::of(call.keys, setting.slots, setting.may_split);
        if slots.is_some() && call.flags.is_some_and(|it| !it.allows_cluster()) {
            let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
            return Ok(Reply::error(text));
        }
        // A script that declares its flags is admitted or rejected as a whole.
        if let Some(flags) = call.flags
            && std::mem::take(&mut setting.memory.is_out_of_memory)
            && !(flags.allows_oom() || call.only_reads)
        {
            return Ok(Reply::error(OUT_OF_MEMORY));
        }
        let budget = self.budget;
        if !scripts.is_brief() {
            scripts.set_limits(budget.time_left()?, budget.allowance().bytes);
        }
        let output = budget.output();
        let mut host = ScriptHost {
            run: Run::new(self.on.table(), setting, budget, self.accesses),
            call: &call,
            slots,
            node: self.node,
            is_inline: scripts.is_brief(),
            has_left_database: false,
            unreadable: None,
        };
        host.run.tracer = self.tracer.clone();
        host.run.subscribers = self.subscribers;
        let script = Script {
            source: call.source,
            keys: call.keys,
            args: call.args,
            seed: setting.seed,
        };
        let options = RunOptions {
            protocol: self.protocol,
            function: call.function(),
        };
        let result = scripts.run_with(script, options, &mut host);
        let ScriptHost {
            run, unreadable, ..
        } = host;
        if let Some(error) = unreadable {
            return Err(error);
        }
        Ok(match result {
            Ok(reply) => {
                let Run {
                    on,
                    mut done,
                    setting,
                    ..
                } = run;
                done.script_calls.pass_on(&reply);
                let made = on.finish();
                self.take_over(made, done);
                // The next script must get other random numbers, even if this one ran no command.
                self.setting.seed = setting.seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
                reply
            }
            Err(Aborted(text)) => {
                // The time limit is the request's, so it ends the other commands too.
                budget.time_left()?;
                budget.remove_output(budget.output().saturating_sub(output));
                Reply::error(text)
            }
        })
    }
}

/// Executes the commands of one script.
struct ScriptHost<'a> {
    run: Run<'a>,
    call: &'a ScriptCall<'a>,
    slots: Option<ScriptSlots>,
    node: Option<&'a dyn ScriptNode>,
    is_inline: bool,
    /// Whether the script has selected another database.
    has_left_database: bool,
    /// The error that aborted the script, if it also fails the request.
    unreadable: Option<ReadError>,
}

/// The executor of a command in a script.
enum Executor {
    Keys,
    Keyspace(KeyspaceCommand),
    Node(&'static Spec),
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, String> {
        if let Some(slots) = &self.slots {
            slots.check(&args)?;
        }
        if let Some(tracer) = &self.run.tracer {
            tracer.record(&args);
        }
        let admission = self.admit(&args);
        let is_admitted = admission.is_ok();
        let result = match admission {
            Ok(Executor::Keys) => self.run.evaluate(&args),
            Ok(Executor::Keyspace(command)) => self.run.run_keyspace_command(command, &args),
            Ok(Executor::Node(spec)) => Ok(self.call_node(spec, &args)?),
            Err(rejection) => Ok(rejection),
        };
        let reply = result.map_err(|error| self.unreadable.insert(error).to_string())?;
        let is_rejected = !is_admitted || matches!(&reply, Reply::Error(it) if it == OUT_OF_MEMORY);
        let name = table::resolve(&args).ok().map(|spec| spec.name);
        self.run.done.script_calls.record(name, &reply, is_rejected);
        Ok(reply)
    }

    fn permits(&mut self, args: &[Bytes]) -> Option<bool> {
        table::resolve(args).ok()?;
        Some(self.denial(args).is_none())
    }

    // The message may contain user data, so it is not logged by default.
    fn log(&mut self, level: u8, message: &str) {
        tracing::debug!(target: LOG_TARGET, level, text = ?message, "redis.log");
    }
}

/// Returns whether a key of the command has a name that is reserved for change feeds.
fn names_feed(args: &[Bytes]) -> bool {
    // Finding the keys allocates, so rule out most commands first.
    args.iter().any(|arg| is_reserved(arg))
        && keys_of(args).is_ok_and(|keys| keys.iter().any(|key| is_reserved(key)))
}

impl ScriptHost<'_> {
    /// Checks that the script may run a command. Fails with the error reply.
    fn admit(&self, args: &[Bytes]) -> Result<Executor, Reply> {
        let command = KeyspaceCommand::find(args);
        let writes = match command {
            Some(command) => command.check(args).map(|()| command.writes()),
            None => rkv_types::command::find(args).map(|spec| spec.writes),
        };
        match writes {
            Ok(writes) => match self.rejection(command, writes, args) {
                Some(rejection) => Err(rejection),
                None => Ok(command.map_or(Executor::Keys, Executor::Keyspace)),
            },
            Err(CommandError::WrongArity(_)) => Err(Reply::error(WRONG_ARITY)),
            Err(_) => self.admit_for_node(args).map(Executor::Node),
        }
    }

    /// Like [`ScriptHost::admit`], for a command that the keyspace does not evaluate.
    fn admit_for_node(&self, args: &[Bytes]) -> Result<&'static Spec, Reply> {
        let spec = match table::resolve(args) {
            Ok(spec) if !spec.takes(args.len()) => return Err(Reply::error(WRONG_ARITY)),
            Ok(spec) if !spec.has_flag("noscript") || spec.text.starts_with("wait") => spec,
            _ if by_text(&args[0]).is_some() => return Err(Reply::error(NOT_ALLOWED)),
            _ => return Err(Reply::error("ERR Unknown Redis command called from script")),
        };
        self.denial(args).map_or(Ok(spec), Err)
    }

    /// Returns the error for a command of the keyspace that this script may not run.
    fn rejection(
        &self,
        command: Option<KeyspaceCommand>,
        writes: bool,
        args: &[Bytes],
    ) -> Option<Reply> {
        use KeyspaceCommand::{Count, Echo, Flush, Ping, Publish, Time};
        let has_effect = writes || matches!(command, Some(Publish { .. }));
        let text = match command {
            None | Some(Flush | Count) if self.has_left_database => OTHER_DATABASE,
            None if self.run.setting.has_feeds && names_feed(args) => NOT_ATOMIC,
            None | Some(Flush | Count | Publish { .. } | Time | Ping | Echo) => {
                if !(has_effect && self.call.only_reads) {
                    return self.denial(args);
                }
                "ERR Write commands are not allowed from read-only scripts."
            }
            Some(_) => NOT_ALLOWED,
        };
        Some(Reply::error(text))
    }

    /// Returns the error for a command that the user's ACL rules deny.
    fn denial(&self, args: &[Bytes]) -> Option<Reply> {
        let rules = self.call.rules.as_ref()?;
        let keys = keys_of(args).unwrap_or_default();
        Some(rules.check(args, &keys).err()?.reply_to_script())
    }

    /// Executes a command that the keyspace does not evaluate.
    fn call_node(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Reply, String> {
        let keyspace = (self.run.setting.group.0 >> 32) as u32;
        let reply = match (spec.text, self.node) {
            // A script cannot block, and none of its writes is replicated or synced yet.
            ("wait", _) => node::wait(&args[1], &args[2]).map(|_| Reply::Integer(0)),
            ("waitaof", _) => integer::parse(&args[1])
                .ok_or(CommandError::NotInteger)
                .and(node::wait(&args[2], &args[3]))
                .map(|_| Reply::Array(vec![Reply::Integer(0); 2])),
            // Aborting an inline attempt restarts the script on a worker.
            (_, None) if self.is_inline => return Err("ERR the script needs a worker".to_owned()),
            (_, None) => Ok(Reply::error(NOT_ALLOWED)),
            ("select", Some(node)) => node.is_database(keyspace, &args[1]).map(|is_own| {
                self.has_left_database = !is_own;
                Reply::OK
            }),
            (_, Some(node)) => {
                let reply = node.execute(keyspace, self.call.rules.as_ref(), args);
                Ok(reply.unwrap_or_else(|| Reply::error(NOT_ALLOWED)))
            }
        };
        Ok(reply.unwrap_or_else(Reply::from))
    }
}
