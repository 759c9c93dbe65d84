//! Measures a script's steps, time, memory and stack, and aborts it at its limits.
//!
//! Memory has two limits. The meter enforces the script's limit wherever Rust code runs: in the
//! instruction hook, and before and after each host function. The allocator's limit is twice as
//! high and only stops Lua code between two such checks. The gap is needed because some allocations
//! must not fail: Lua calls `exit` if an allocation fails outside a protected call.
//! After a successful check there is enough memory left to double every stack.
//!
//! Memory that Rust code holds for a script counts too, through a [`Reservation`]. Garbage does not:
//! the meter collects it before it aborts a script.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::{Error, Lua, WeakLua};

use crate::invocation::Limits;
use crate::kill::Kill;

/// What the allocator grants beyond twice the memory in use, for error messages and small stacks.
const SPARE_BYTES: usize = 1 << 20;

/// The stack that an inline script may use at a check. Its thread may have only 2 MiB, which must
/// also hold the caller and the recursion between two checks: up to 200 levels of Lua's C code or
/// of a pattern.
const INLINE_STACK_BYTES: usize = 256 << 10;

/// The resource use of the running script.
pub(crate) struct Meter {
    limits: Limits,
    kill: Kill,
    /// False while the Lua state is being set up, which no limit applies to.
    has_begun: Cell<bool>,
    steps: Cell<u64>,
    /// When the script started, and how long it may run.
    timer: Cell<(Instant, Duration)>,
    /// The stack address at which an inline script started.
    stack_start: Cell<Option<usize>>,
    /// The bytes of all live reservations.
    reserved: Cell<usize>,
    /// The error message, once the script has been aborted.
    abort_reason: RefCell<Option<String>>,
    /// The Lua state, and the total memory that it may use.
    heap: OnceCell<(WeakLua, usize)>,
}

impl Meter {
    pub(crate) fn new(limits: Limits, kill: Kill) -> Meter {
        Meter {
            limits,
            kill,
            has_begun: Cell::new(false),
            steps: Cell::new(0),
            timer: Cell::new((Instant::now(), limits.time)),
            stack_start: Cell::new(None),
            reserved: Cell::new(0),
            abort_reason: RefCell::default(),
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

    /// Resets the meter for the next script, which may run for `time`.
    pub(crate) fn begin(&self, time: Duration, is_inline: bool) {
        self.stack_start.set(is_inline.then(stack_address));
        self.has_begun.set(true);
        self.steps.set(0);
        self.timer.set((Instant::now(), time));
        self.abort_reason.take();
    }

    /// Returns the script's memory limit in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.limits.memory
    }

    /// Returns the error message if the script has been aborted.
    pub(crate) fn abort_reason(&self) -> Option<String> {
        self.abort_reason.borrow().clone()
    }

    /// Aborts the script with the message `reason`, unless it is already aborted.
    pub(crate) fn abort(&self, reason: impl Into<String>) {
        let mut abort_reason = self.abort_reason.borrow_mut();
        if abort_reason.is_some() {
            return;
        }
        *abort_reason = Some(reason.into());
        if let Some((lua, max_bytes)) = self.heap() {
            // Unwinding allocates too. This call fails only for states with a foreign allocator.
            let _ = lua.set_memory_limit(allocator_limit(lua.used_memory().max(max_bytes)));
        }
    }

    /// Aborts the script for lack of memory, and returns the error to raise.
    pub(crate) fn out_of_memory(&self) -> Error {
        self.abort(format!(
            "ERR the script was ended at its limit of {} bytes of memory (limits.request_bytes); none of its writes were applied",
            self.limits.memory
        ));
        aborted()
    }

    /// Fails if the script has been aborted or exceeds its memory limit.
    pub(crate) fn check_memory(&self) -> mlua::Result<()> {
        match self.heap() {
            _ if self.abort_reason.borrow().is_some() => Err(aborted()),
            Some((lua, max_bytes)) if self.used(&lua) > max_bytes => self.collect(&lua, max_bytes),
            _ => Ok(()),
        }
    }

    fn used(&self, lua: &Lua) -> usize {
        lua.used_memory() + self.reserved.get()
    }

    /// Collects all garbage, and aborts the script if it still uses more than `max_bytes`.
    #[cold]
    fn collect(&self, lua: &Lua, max_bytes: usize) -> mlua::Result<()> {
        // The collector resizes stacks and the string table, which must not fail.
        let limit = lua.set_memory_limit(0)?;
        let collected = lua.gc_collect();
        lua.set_memory_limit(limit)?;
        match collected.is_ok() && self.used(lua) <= max_bytes {
            true => Ok(()),
            false => Err(self.out_of_memory()),
        }
    }

    /// Counts `bytes` outside Lua against the memory limit, until the result is dropped.
    pub(crate) fn reserve(self: &Rc<Self>, bytes: usize) -> mlua::Result<Reservation> {
        self.reserved.set(self.reserved.get() + bytes);
        let meter = self.clone();
        let reservation = Reservation { meter, bytes };
        self.check_memory().map(|()| reservation)
    }

    /// Returns the bytes that are reserved.
    pub(crate) fn reserved(&self) -> usize {
        self.reserved.get()
    }

    /// Aborts an inline script that exceeds its stack budget.
    fn limit_stack(&self) {
        let is_exceeded = |start: usize| start.abs_diff(stack_address()) > INLINE_STACK_BYTES;
        if self.stack_start.get().is_some_and(is_exceeded) {
            self.abort("ERR the script needs a larger stack; none of its writes were applied");
        }
    }

    /// Runs a host function between two memory checks. An allocation failure aborts the script.
    pub(crate) fn guard<T>(&self, run: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        self.limit_stack();
        self.check_memory()?;
        match run() {
            Err(error) if is_out_of_memory(&error) => Err(self.out_of_memory()),
            result => self.check_memory().and(result),
        }
    }

    /// Charges a host function's recursion to level `depth`, and checks all limits.
    pub(crate) fn descend(&self, depth: usize) -> mlua::Result<()> {
        self.check(depth as u64 / 4)
    }

    /// Charges `steps` and checks all limits. Returns `false` if the script is aborted.
    pub(crate) fn spend(&self, steps: u64) -> bool {
        if !self.has_begun.get() {
            return true;
        }
        self.limit_stack();
        if self.check_memory().is_err() {
            return false;
        }
        let spent = self.steps.get().saturating_add(steps);
        self.steps.set(spent);
        let steps = self.limits.steps;
        if spent > steps {
            self.abort(format!(
                "ERR the script was ended after {steps} steps; none of its writes were applied"
            ));
        }
        self.check_time().is_ok()
    }

    /// Returns whether the script has exceeded its time limit.
    pub(crate) fn is_late(&self) -> bool {
        let (started, time) = self.timer.get();
        started.elapsed() >= time
    }

    /// Fails if the script has been aborted, killed or has exceeded its time limit.
    pub(crate) fn check_time(&self) -> mlua::Result<()> {
        let (_, time) = self.timer.get();
        if self.kill.is_requested() {
            self.abort("ERR Error running script, script killed by user with SCRIPT KILL...");
        } else if self.is_late() {
            self.abort(format!(
                "ERR the script was ended after {} ms; none of its writes were applied",
                time.as_millis()
            ));
        }
        match self.abort_reason.borrow().is_some() {
            true => Err(aborted()),
            false => Ok(()),
        }
    }

    /// Like [`Meter::spend`], but fails with the error that unwinds an aborted script.
    pub(crate) fn check(&self, steps: u64) -> mlua::Result<()> {
        match self.spend(steps) {
            true => Ok(()),
            false => Err(aborted()),
        }
    }

    /// Aborts the script if a buffer of `bytes` outside Lua would exceed its memory limit.
    pub(crate) fn check_buffer(&self, bytes: usize) -> mlua::Result<()> {
        match bytes > self.limits.memory {
            true => Err(self.out_of_memory()),
            false => Ok(()),
        }
    }
}

/// Memory outside Lua that counts against the script's limit.
pub(crate) struct Reservation {
    meter: Rc<Meter>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.meter
            .reserved
            .set(self.meter.reserved.get() - self.bytes);
    }
}

/// Returns an address near the top of the current thread's stack.
fn stack_address() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

fn allocator_limit(bytes: usize) -> usize {
    bytes.saturating_mul(2).saturating_add(SPARE_BYTES)
}

/// Returns the error that unwinds an aborted script.
pub(crate) fn aborted() -> Error {
    Error::runtime("the script was aborted")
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
