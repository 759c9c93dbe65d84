//! Measures a script's steps, time and memory, and ends it at its limits.
//!
//! Memory has two limits. The meter enforces the script's limit wherever Rust code runs: in the
//! instruction hook, and before and after each host function. The allocator's limit is twice as
//! high and only stops Lua code between two such checks. The gap is needed because some allocations
//! must not fail: Lua calls `exit` if it cannot resize the stack of a thread that is not running.
//! After a successful check there is enough memory left to double every stack.

use std::cell::{Cell, OnceCell, RefCell};
use std::time::Instant;

use mlua::{Error, Lua, WeakLua};

use crate::scripts::{Kill, Limits};

/// What the allocator grants beyond twice the memory in use, for error messages and small stacks.
const SPARE_BYTES: usize = 1 << 20;

/// What the running script has used.
pub(crate) struct Meter {
    limits: Limits,
    kill: Kill,
    steps: Cell<u64>,
    until: Cell<Instant>,
    /// Why nothing of the script is to go on.
    over: RefCell<Option<String>>,
    /// The Lua state, and the total memory that it may use.
    heap: OnceCell<(WeakLua, usize)>,
}

impl Meter {
    pub(crate) fn new(limits: Limits, kill: Kill) -> Meter {
        Meter {
            limits,
            kill,
            steps: Cell::new(0),
            until: Cell::new(Instant::now() + limits.time),
            over: RefCell::default(),
            heap: OnceCell::new(),
        }
    }

    /// Starts limiting the memory of `lua`. The memory that it already uses is not counted.
    pub(crate) fn limit_memory(&self, lua: &Lua) -> mlua::Result<()> {
        let max_bytes = lua.used_memory().saturating_add(self.limits.memory);
        self.heap.get_or_init(|| (lua.weak(), max_bytes));
        lua.set_memory_limit(allocator_limit(max_bytes)).map(drop)
    }

    /// Returns the Lua state and its memory limit, once `limit_memory` has been called.
    fn heap(&self) -> Option<(Lua, usize)> {
        let (lua, max_bytes) = self.heap.get()?;
        Some((lua.try_upgrade()?, *max_bytes))
    }

    /// The next script begins.
    pub(crate) fn begin(&self) {
        self.steps.set(0);
        self.until.set(Instant::now() + self.limits.time);
        self.kill.begin();
        self.over.take();
    }

    /// How many bytes a script may hold.
    pub(crate) fn memory(&self) -> usize {
        self.limits.memory
    }

    /// Why the script is over.
    pub(crate) fn over(&self) -> Option<String> {
        self.over.borrow().clone()
    }

    /// Ends the script for this reason, if there was none.
    pub(crate) fn end(&self, why: impl Into<String>) {
        let mut over = self.over.borrow_mut();
        if over.is_some() {
            return;
        }
        *over = Some(why.into());
        if let Some((lua, max_bytes)) = self.heap() {
            // Unwinding allocates too. This call fails only for states with a foreign allocator.
            let _ = lua.set_memory_limit(allocator_limit(lua.used_memory().max(max_bytes)));
        }
    }

    /// Ends the script for lack of memory, and returns the error to raise.
    pub(crate) fn out_of_memory(&self) -> Error {
        self.end(format!(
            "ERR the script was ended at {} bytes of memory; nothing of it was applied",
            self.limits.memory
        ));
        aborted()
    }

    /// Fails if the script has been ended or exceeds its memory limit.
    pub(crate) fn check_memory(&self) -> mlua::Result<()> {
        match self.heap() {
            _ if self.over.borrow().is_some() => Err(aborted()),
            Some((lua, max_bytes)) if lua.used_memory() > max_bytes => Err(self.out_of_memory()),
            _ => Ok(()),
        }
    }

    /// Runs a host function between two memory checks. An allocation failure ends the script.
    pub(crate) fn guard<T>(&self, run: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        self.check_memory()?;
        match run() {
            Err(error) if is_out_of_memory(&error) => Err(self.out_of_memory()),
            result => self.check_memory().and(result),
        }
    }

    /// Notes so many steps; false: the script is over.
    pub(crate) fn spend(&self, steps: u64) -> bool {
        if self.check_memory().is_err() {
            return false;
        }
        let spent = self.steps.get().saturating_add(steps);
        self.steps.set(spent);
        let Limits { steps, time, .. } = self.limits;
        if spent > steps {
            self.end(format!(
                "ERR the script was ended after {steps} steps; nothing of it was applied"
            ));
        } else if self.kill.is_wanted() {
            self.end("ERR Error running script, script killed by user with SCRIPT KILL...");
        } else if Instant::now() >= self.until.get() {
            self.end(format!(
                "ERR the script was ended after {} ms; nothing of it was applied",
                time.as_millis()
            ));
        }
        self.over.borrow().is_none()
    }

    /// The error that is raised wherever the script is, once it is over.
    pub(crate) fn check(&self, steps: u64) -> mlua::Result<()> {
        match self.spend(steps) {
            true => Ok(()),
            false => Err(aborted()),
        }
    }

    /// Ends the script if a buffer of `bytes` outside Lua would exceed its memory limit.
    pub(crate) fn room(&self, bytes: usize) -> mlua::Result<()> {
        match bytes > self.limits.memory {
            true => Err(self.out_of_memory()),
            false => Ok(()),
        }
    }
}

fn allocator_limit(bytes: usize) -> usize {
    bytes.saturating_mul(2).saturating_add(SPARE_BYTES)
}

/// Returns the error that unwinds a script that has been ended.
pub(crate) fn aborted() -> Error {
    Error::runtime("the script is over")
}

/// Returns whether `error` reports an allocation failure.
pub(crate) fn is_out_of_memory(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } => {
            is_out_of_memory(cause)
        }
        error => matches!(error, Error::MemoryError(_)),
    }
}
