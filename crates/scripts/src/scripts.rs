//! Runs scripts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;

pub use crate::invocation::{Aborted, Call, FunctionCall, Host, Limits, RunOptions, Script};
pub use crate::kill::Kill;
use crate::kill::RunningScript;
use crate::library::Library;
use crate::lua::Interpreter;

#[doc(hidden)]
pub use crate::compat::scripts_names::*;

/// The time limit for the top-level code of a library at FUNCTION LOAD, as in Redis.
const LOAD_TIME: Duration = Duration::from_millis(500);

/// Runs scripts, and reuses one Lua state between them.
pub struct Scripts {
    limits: Limits,
    kill: Kill,
    interpreter: Interpreter,
    is_brief: bool,
    /// The source of the last script that was aborted.
    last_aborted: Option<Bytes>,
}

/// Checks that `source` compiles. Fails with the text of the Redis error reply.
pub fn check(source: &Bytes) -> Result<(), String> {
    crate::lua::check(source)
}

impl Scripts {
    /// Creates a runner. `kill` aborts its running script.
    pub fn new(limits: Limits, kill: Kill) -> Scripts {
        Scripts {
            limits,
            kill,
            interpreter: Interpreter::default(),
            is_brief: false,
            last_aborted: None,
        }
    }

    /// Creates a runner for inline attempts. The caller reruns a script elsewhere if it exceeds
    /// `limits` or its stack budget.
    pub fn brief(limits: Limits, kill: Kill) -> Scripts {
        Scripts {
            is_brief: true,
            ..Scripts::new(limits, kill)
        }
    }

    /// Sets the limits of the following scripts. `memory` only ever raises the default.
    pub fn set_limits(&mut self, time: Duration, memory: usize) {
        let memory = memory.max(Limits::default().memory);
        if memory != self.limits.memory {
            self.interpreter = Interpreter::default();
        }
        (self.limits.time, self.limits.memory) = (time, memory);
    }

    /// Sets only the time limit of the following scripts.
    pub fn set_time_limit(&mut self, time: Duration) {
        self.limits.time = time;
    }

    /// Returns whether this runner was created by [`Scripts::brief`].
    pub fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// Returns the source of the last script aborted since the previous call, if any.
    pub fn take_ended(&mut self) -> Option<Bytes> {
        self.last_aborted.take()
    }

    /// Runs a script. An error that the script raises is returned as a reply, and its earlier
    /// writes stand, as in Redis. Fails with [`Aborted`] if the script is aborted.
    pub fn run(&mut self, script: Script<'_>, mut call: Call<'_>) -> Result<Reply, Aborted> {
        self.run_with(script, RunOptions::default(), &mut call)
    }

    /// Like [`Scripts::run`], but can also call a function. A library is loaded on its first call
    /// and stays in the Lua state. Flags are not enforced: that is up to `host`.
    pub fn run_with(
        &mut self,
        script: Script<'_>,
        options: RunOptions<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Aborted> {
        if !self.is_brief {
            self.kill.begin(running(script, options));
        }
        let runner = (self.limits, &self.kill, self.is_brief);
        let result = self.interpreter.run(runner, script, options, host);
        if !self.is_brief {
            self.kill.end();
        }
        if result.is_err() {
            self.last_aborted = Some(script.source.clone());
        }
        result
    }

    /// Runs the top-level code of a library to find its functions. Fails with the text of the Redis
    /// error reply.
    pub fn describe(&mut self, source: &Bytes) -> Result<Library, String> {
        let limits = Limits {
            time: LOAD_TIME,
            ..self.limits
        };
        let runner = (limits, &self.kill, self.is_brief);
        self.interpreter.describe(runner, source)
    }
}

fn running(script: Script<'_>, options: RunOptions<'_>) -> RunningScript {
    let command = |FunctionCall { command, name }| {
        let head = [
            command.into(),
            name.clone(),
            script.keys.len().to_string().into(),
        ];
        let args = head.iter().chain(script.keys).chain(script.args);
        args.cloned().collect()
    };
    RunningScript {
        since: Instant::now(),
        function_call: options.function.map(command),
    }
}
