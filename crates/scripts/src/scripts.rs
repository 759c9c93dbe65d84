//! Runs scripts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::{Protocol, Reply};

pub use crate::kill::Kill;
use crate::kill::RunningScript;
use crate::library::Library;
use crate::lua::Interpreter;

#[doc(hidden)]
pub use crate::compat::scripts_names::*;

/// The time limit for the top-level code of a library at FUNCTION LOAD, as in Redis.
const LOAD_TIME: Duration = Duration::from_millis(500);

/// The resource limits of one script.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of steps: Lua instructions plus work done in library functions.
    pub steps: u64,
    /// The maximum running time.
    pub time: Duration,
    /// The maximum memory use in bytes, inside and outside Lua, excluding garbage. Also limits the size of the result.
    pub memory: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            steps: 2_000_000_000,
            time: Duration::from_secs(5),
            memory: 64 << 20,
        }
    }
}

/// A script and its arguments.
#[derive(Debug, Clone, Copy)]
pub struct Script<'a> {
    /// The source text.
    pub source: &'a Bytes,
    /// The contents of `KEYS`.
    pub keys: &'a [Bytes],
    /// The contents of `ARGV`.
    pub args: &'a [Bytes],
    /// The seed for `math.random`.
    pub seed: u64,
}

/// How to run a script.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunOptions<'a> {
    /// The protocol in which the result will be encoded.
    pub protocol: Protocol,
    /// The function to call, if the source is a library.
    pub function: Option<FunctionCall<'a>>,
}

/// A call of a function.
#[derive(Debug, Clone, Copy)]
pub struct FunctionCall<'a> {
    /// `fcall` or `fcall_ro`.
    pub command: &'static str,
    /// The name under which the library registers it.
    pub name: &'a Bytes,
}

/// The server, as a script sees it.
pub trait Host {
    /// Executes a command. An `Err` aborts the script with that message.
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, String>;

    /// Returns whether the user may run a command. `None` if the command does not exist.
    fn permits(&mut self, _args: &[Bytes]) -> Option<bool> {
        Some(true)
    }

    /// Receives a message of `redis.log`. Levels range from 0 for debugging to 3 for warnings.
    fn log(&mut self, _level: u8, _message: &str) {}
}

impl Host for Call<'_> {
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, String> {
        self(args)
    }
}

/// The error message of an aborted script. The caller must discard all of the script's effects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aborted(pub String);

/// Executes a command for a script. An `Err` aborts the script with that message.
pub type Call<'a> = &'a mut dyn FnMut(Vec<Bytes>) -> Result<Reply, String>;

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
    /// `limits`.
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

/// The limits, the kill handle, and whether the runner is [brief](Scripts::brief).
pub(crate) type Runner<'a> = (Limits, &'a Kill, bool);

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
