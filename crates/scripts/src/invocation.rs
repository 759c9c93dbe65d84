//! The inputs of one run of a script, and the server as the script sees it.

use std::time::Duration;

use bytes::Bytes;
use rkv_resp::{Protocol, Reply};

use crate::kill::Kill;

/// The resource limits of one script.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of steps: Lua instructions plus work done in library functions.
    pub steps: u64,
    /// The maximum running time.
    pub time: Duration,
    /// The maximum memory use in bytes, inside and outside Lua, excluding garbage. Also limits the
    /// size of the result.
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

/// The limits, the kill handle, and whether the runner is [brief](crate::Scripts::brief).
pub(crate) type Runner<'a> = (Limits, &'a Kill, bool);
