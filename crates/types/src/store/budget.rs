//! The work and memory that one request may use.
//!
//! Every read and write of an [`Evaluation`](crate::Evaluation) passes through its
//! [`Changes`](crate::Changes), which charge the request's [`Budget`]. A handler needs to charge it
//! only for work or memory that is not proportional to its arguments, reads and writes.
//!
//! | account | charged for | released | limit |
//! |---|---|---|---|
//! | work | arguments, reads, writes and replies | never | steps and time |
//! | output | writes, replies and messages | when a write is overwritten | `bytes` |
//! | working set | data that was read | when the handler drops it | twice `bytes` |
//!
//! An exceeded budget stays exceeded: later reads fail and later writes are discarded, so the
//! command ends soon and the caller must drop the evaluation.

use std::cell::{Cell, OnceCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::{Entry, ReadError, Visitor};

/// The bytes that one step copies or compares.
const BYTES_PER_STEP: usize = 512;
/// The steps of a point read, apart from its bytes.
const GET_STEPS: u64 = 4;
/// The steps of a range read, apart from its entries, which take one each.
const RANGE_STEPS: u64 = 8;
/// The steps of a write, apart from its bytes.
const WRITE_STEPS: u64 = 2;
/// The steps between two readings of the clock. A request with fewer never reads it.
const CLOCK_STEPS: u64 = 256;

/// A command's first reads, up to this many bytes, do not count towards the working set, because
/// tracking them costs an allocation.
const UNTRACKED_BYTES: usize = 256 << 10;
/// The memory of an element that was read, apart from its key and value.
pub(crate) const ELEMENT_BYTES: usize = 32;
/// A page's keys and values are copied into shared buffers unless one has this many bytes.
const LARGE_BYTES: usize = 4 << 10;

/// The limits of a [`Budget`].
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// The maximum work. A step takes roughly a quarter of a microsecond.
    pub steps: u64,
    /// The maximum time, counted from the first reading of the clock.
    pub time: Duration,
    /// The maximum output in bytes.
    pub bytes: usize,
}

/// The reason that a [`Budget`] ended an evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exceeded {
    /// [`Allowance::steps`].
    Steps,
    /// [`Allowance::time`].
    Time,
    /// The writes and replies exceed [`Allowance::bytes`].
    Output,
    /// A command holds more than twice [`Allowance::bytes`].
    WorkingSet,
}

impl From<Exceeded> for ReadError {
    #[cold]
    fn from(exceeded: Exceeded) -> ReadError {
        ReadError(format!("the request exceeded its budget: {exceeded:?}"))
    }
}

/// The resource use of one request.
#[derive(Debug)]
pub struct Budget {
    allowance: Allowance,
    clock: fn() -> Duration,
    started: OnceCell<Duration>,
    steps: Cell<u64>,
    /// The commands that have begun.
    commands: Cell<u64>,
    /// The arguments of [`Budget::allow_per_command`].
    per_command: Cell<(u64, u64)>,
    /// The step count from which the limits must be checked; 0 once one is exceeded.
    check_at: Cell<u64>,
    exceeded: Cell<Option<Exceeded>>,
    output: Cell<usize>,
    /// The bytes that the current command has read.
    read: Cell<usize>,
    /// The bytes that the current command has declared with [`Budget::hold`].
    declared: Cell<usize>,
    /// The bytes of all live [`Tracked`] buffers.
    tracked: OnceCell<Arc<AtomicUsize>>,
    /// Whether a read is in progress, which must not be charged again by a lower table.
    is_reading: Cell<bool>,
}

/// A buffer that counts towards the working set until its last slice is dropped.
struct Tracked {
    data: Bytes,
    charge: usize,
    total: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.total.fetch_sub(self.charge, Ordering::Relaxed);
    }
}

impl Budget {
    /// Creates a budget. `clock` returns the monotonic time since any fixed moment.
    pub fn new(allowance: Allowance, clock: fn() -> Duration) -> Budget {
        Budget {
            allowance,
            clock,
            started: OnceCell::new(),
            steps: Cell::new(0),
            commands: Cell::new(0),
            per_command: Cell::new((0, 0)),
            check_at: Cell::new(CLOCK_STEPS.min(allowance.steps)),
            exceeded: Cell::new(None),
            output: Cell::new(0),
            read: Cell::new(0),
            declared: Cell::new(0),
            tracked: OnceCell::new(),
            is_reading: Cell::new(false),
        }
    }

    /// Returns the limits.
    pub fn allowance(&self) -> Allowance {
        self.allowance
    }

    /// Lets the work exceed [`Allowance::steps`] while it averages less than `steps` for each
    /// command that has begun, of which at most `max_commands` count.
    #[doc(hidden)]
    pub fn allow_per_command(&self, steps: u64, max_commands: u64) {
        self.per_command.set((steps, max_commands));
    }

    fn max_steps(&self) -> u64 {
        let (steps, max_commands) = self.per_command.get();
        let earned = steps.saturating_mul(self.commands.get().min(max_commands));
        self.allowance.steps.max(earned)
    }

    /// Returns the first limit that was exceeded, if any.
    #[inline]
    pub fn exceeded(&self) -> Option<Exceeded> {
        self.exceeded.get()
    }

    /// Returns the steps charged so far.
    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    #[cold]
    fn exceed(&self, limit: Exceeded) -> Exceeded {
        let first = self.exceeded.get().unwrap_or(limit);
        self.exceeded.set(Some(first));
        self.check_at.set(0);
        first
    }

    /// Charges work. Fails if any limit is exceeded.
    #[inline]
    pub fn spend(&self, steps: u64) -> Result<(), Exceeded> {
        let steps = self.steps.get().saturating_add(steps);
        self.steps.set(steps);
        match steps < self.check_at.get() {
            true => Ok(()),
            false => self.check(),
        }
    }

    /// Charges `steps` and the work of copying `bytes`.
    #[inline]
    pub fn spend_on(&self, steps: u64, bytes: usize) -> Result<(), Exceeded> {
        self.spend(steps + (bytes / BYTES_PER_STEP) as u64)
    }

    #[cold]
    fn check(&self) -> Result<(), Exceeded> {
        let (steps, max_steps) = (self.steps.get(), self.max_steps());
        if steps >= max_steps || self.exceeded.get().is_some() {
            return Err(self.exceed(Exceeded::Steps));
        }
        self.check_at
            .set(steps.saturating_add(CLOCK_STEPS).min(max_steps));
        self.time_left().map(drop)
    }

    /// Reads the clock and returns the remaining time. Fails if there is none.
    pub fn time_left(&self) -> Result<Duration, Exceeded> {
        let now = (self.clock)();
        let elapsed = now.saturating_sub(*self.started.get_or_init(|| now));
        match self.allowance.time.saturating_sub(elapsed) {
            Duration::ZERO => Err(self.exceed(Exceeded::Time)),
            left => Ok(left),
        }
    }

    /// Charges `bytes` of replies, messages or writes, before they are allocated.
    #[inline]
    pub fn add_output(&self, bytes: usize) -> Result<(), Exceeded> {
        let output = self.output.get().saturating_add(bytes);
        self.output.set(output);
        match output <= self.allowance.bytes {
            true => Ok(()),
            false => Err(self.exceed(Exceeded::Output)),
        }
    }

    /// Releases output that has been discarded.
    #[inline]
    pub fn remove_output(&self, bytes: usize) {
        self.output.set(self.output.get().saturating_sub(bytes));
    }

    /// Returns the bytes of output that are charged.
    pub fn output(&self) -> usize {
        self.output.get()
    }

    /// Charges a write of `bytes` that replaces a buffered one of `replaced` bytes.
    #[inline]
    pub(crate) fn write(&self, bytes: usize, replaced: usize) -> Result<(), Exceeded> {
        self.remove_output(replaced);
        self.add_output(bytes)?;
        self.spend_on(WRITE_STEPS, bytes)
    }

    /// Charges a command's arguments, and releases what the previous command declared.
    #[inline]
    pub(crate) fn begin_command(&self, args: &[Bytes]) -> Result<(), Exceeded> {
        self.commands.set(self.commands.get() + 1);
        self.read.set(0);
        self.declared.set(0);
        self.spend_on(args.len() as u64, args.iter().map(Bytes::len).sum())
    }

    /// Adds `bytes` to the working set until the command ends.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Exceeded> {
        self.reserve(bytes)?;
        self.spend_on(1, bytes)
    }

    /// Like [`Budget::hold`], for a copy of data whose reading has been charged as work.
    #[inline]
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), Exceeded> {
        self.declared.set(self.declared.get().saturating_add(bytes));
        self.check_working_set()
    }

    /// Runs `read`, and then releases the memory that it has declared.
    pub(crate) fn briefly<T>(&self, read: impl FnOnce() -> T) -> T {
        let declared = self.declared.get();
        let result = read();
        self.declared.set(declared);
        result
    }

    /// Adds the buffer of `bytes` that `make` returns to the working set until it is dropped.
    pub(crate) fn allocate<E: From<Exceeded>>(
        &self,
        bytes: usize,
        make: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        if bytes >= self.room() {
            return Err(self.exceed(Exceeded::WorkingSet).into());
        }
        match self.count_read(1, bytes)? {
            true => Ok(self.track(make()?, ELEMENT_BYTES)),
            false => make(),
        }
    }

    /// Returns the bytes that the working set may still grow by.
    #[inline]
    fn room(&self) -> usize {
        let tracked = self.tracked.get();
        let tracked = tracked.map_or(0, |total| total.load(Ordering::Relaxed));
        let max_bytes = self.allowance.bytes.saturating_mul(2);
        max_bytes.saturating_sub(tracked.saturating_add(self.declared.get()))
    }

    #[inline]
    fn check_working_set(&self) -> Result<(), Exceeded> {
        match self.room() {
            0 => Err(self.exceed(Exceeded::WorkingSet)),
            _ => Ok(()),
        }
    }

    /// Reads a page from a store without allocating much more than the budget can pay for. `read`
    /// must stop at the entry with which the keys and values reach the given number of bytes.
    pub fn read_page(
        &self,
        read: impl FnOnce(usize) -> Result<Vec<Entry>, ReadError>,
    ) -> Result<Vec<Entry>, ReadError> {
        self.spend(RANGE_STEPS)?;
        let steps = self.max_steps() - self.steps.get();
        let steps = usize::try_from(steps).unwrap_or(usize::MAX);
        let (by_steps, room) = (steps.saturating_mul(BYTES_PER_STEP), self.room());
        let page = read(by_steps.min(room))?;
        match page_bytes(&page) {
            bytes if bytes >= by_steps => Err(self.exceed(Exceeded::Steps).into()),
            bytes if bytes >= room => Err(self.exceed(Exceeded::WorkingSet).into()),
            _ => Ok(page),
        }
    }

    /// Runs `read`, whose nested reads are free. The caller charges it before it uses the result.
    #[inline]
    fn read<T>(&self, read: impl FnOnce() -> Result<T, ReadError>) -> Result<T, ReadError> {
        self.is_reading.set(true);
        let result = read();
        self.is_reading.set(false);
        result
    }

    /// Returns whether an upper table is already charging the current read.
    #[inline]
    pub(crate) fn is_reading(&self) -> bool {
        self.is_reading.get()
    }

    /// Charges the reading of `bytes`. Returns whether they must be tracked.
    #[inline]
    fn count_read(&self, steps: u64, bytes: usize) -> Result<bool, Exceeded> {
        self.spend_on(steps, bytes)?;
        self.read.set(self.read.get().saturating_add(bytes));
        Ok(self.read.get() > UNTRACKED_BYTES)
    }

    /// Charges a point read.
    #[inline]
    pub(crate) fn get(
        &self,
        read: impl FnOnce() -> Result<Option<Bytes>, ReadError>,
    ) -> Result<Option<Bytes>, ReadError> {
        let value = self.read(read)?;
        if !self.count_read(GET_STEPS, value.as_ref().map_or(0, Bytes::len))? {
            return Ok(value);
        }
        let value = value.map(|value| self.track(value, ELEMENT_BYTES));
        self.check_working_set()?;
        Ok(value)
    }

    /// Charges a point read that keeps nothing. `read` returns the size of the value.
    #[inline]
    pub(crate) fn see(
        &self,
        read: impl FnOnce() -> Result<usize, ReadError>,
    ) -> Result<(), ReadError> {
        let bytes = self.read(read)?;
        Ok(self.spend_on(GET_STEPS, bytes)?)
    }

    /// Charges a search that returns no entries.
    pub(crate) fn seek<T>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        self.spend(RANGE_STEPS)?;
        self.read(read)
    }

    /// Charges a range read.
    pub(crate) fn range(
        &self,
        read: impl FnOnce() -> Result<Vec<Entry>, ReadError>,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut page = self.seek(read)?;
        let bytes = page_bytes(&page) + page.len() * ELEMENT_BYTES;
        if self.count_read(page.len() as u64, bytes)? {
            // Handlers often keep only the keys or only the values.
            self.track_all(page.iter_mut().map(|(key, _)| key).collect());
            self.track_all(page.iter_mut().map(|(_, value)| value).collect());
            self.check_working_set()?;
        }
        Ok(page)
    }

    /// Charges a range read that keeps nothing, and each entry before `visitor` receives it.
    pub(crate) fn visit(
        &self,
        visitor: &mut Visitor<'_>,
        read: impl FnOnce(&mut Visitor<'_>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let mut metered = |key: &[u8], value: &[u8]| match self.spend_on(1, key.len() + value.len())
        {
            Ok(()) => visitor(key, value),
            Err(_) => ControlFlow::Break(()),
        };
        self.seek(|| read(&mut metered))?;
        Ok(self.spend(0)?)
    }

    /// Replaces `items` with tracked copies. Small ones share a buffer.
    fn track_all(&self, mut items: Vec<&mut Bytes>) {
        for large in items.extract_if(.., |item| item.len() >= LARGE_BYTES) {
            *large = self.track(std::mem::take(large), ELEMENT_BYTES);
        }
        let mut buffer = Vec::with_capacity(items.iter().map(|item| item.len()).sum());
        items.iter().for_each(|item| buffer.extend_from_slice(item));
        let mut buffer = self.track(buffer.into(), items.len() * ELEMENT_BYTES / 2);
        for item in items {
            *item = buffer.split_to(item.len());
        }
    }

    /// Adds `data` and `overhead` bytes to the working set until the result is dropped.
    #[cold]
    fn track(&self, data: Bytes, overhead: usize) -> Bytes {
        let total = self.tracked.get_or_init(Arc::default).clone();
        let charge = data.len() + overhead;
        total.fetch_add(charge, Ordering::Relaxed);
        Bytes::from_owner(Tracked {
            data,
            charge,
            total,
        })
    }
}

fn page_bytes(page: &[Entry]) -> usize {
    let bytes = |(key, value): &Entry| key.len() + value.len();
    page.iter().map(bytes).sum()
}
