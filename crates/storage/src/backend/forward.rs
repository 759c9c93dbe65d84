//! Passes the methods that a wrapper leaves unchanged on to the backend that it wraps.

/// Implements methods of [`Backend`](crate::Backend) or [`Store`](crate::Store) by calling the same
/// method of a field: `forward!([shared.engine] layout, stats)`. The types in their signatures must
/// be in scope. With `forward!((helper) stats)`, the method `helper` receives the call as a closure,
/// and supplies the backend.
macro_rules! forward {
    (@fn [$($field:ident).+] $method:ident($($argument:ident: $type:ty),*) $(-> $output:ty)?) => {
        fn $method(&self, $($argument: $type),*) $(-> $output)? {
            self.$($field).+.$method($($argument),*)
        }
    };
    (@fn ($helper:ident) $method:ident($($argument:ident: $type:ty),*) $(-> $output:ty)?) => {
        fn $method(&self, $($argument: $type),*) $(-> $output)? {
            self.$helper(|backend| backend.$method($($argument),*))
        }
    };
    ($to:tt apply) => { forward!(@fn $to apply(batch: &Batch) -> Result<(), Error>); };
    ($to:tt push) => { forward!(@fn $to push() -> Result<(), Error>); };
    ($to:tt sync) => { forward!(@fn $to sync() -> Result<(), Error>); };
    ($to:tt scan) => { forward!(@fn $to scan(start: &[u8], end: &[u8]) -> Scan); };
    ($to:tt page) => {
        forward!(@fn $to page(start: &[u8], end: &[u8], entries: usize, bytes: usize)
            -> Result<Vec<(Bytes, Bytes)>, Error>);
    };
    ($to:tt page_back) => {
        forward!(@fn $to page_back(start: &[u8], end: &[u8], entries: usize, bytes: usize)
            -> Result<Vec<(Bytes, Bytes)>, Error>);
    };
    ($to:tt read_span) => {
        forward!(@fn $to read_span(request: $crate::SpanRequest<'_>, span: &mut $crate::Span)
            -> Result<(), Error>);
    };
    ($to:tt is_cached) => { forward!(@fn $to is_cached(key: &[u8]) -> bool); };
    ($to:tt fetch) => {
        forward!(@fn $to fetch(read: &$crate::fetch::Read, priority: $crate::fetch::Priority)
            -> Result<usize, Error>);
    };
    ($to:tt awaited_bytes) => { forward!(@fn $to awaited_bytes() -> usize); };
    ($to:tt read_latency) => {
        forward!(@fn $to read_latency() -> Option<Arc<$crate::fetch::latency::ReadLatency>>);
    };
    ($to:tt may_contain) => { forward!(@fn $to may_contain(key: &[u8]) -> Result<bool, Error>); };
    ($to:tt is_empty) => {
        forward!(@fn $to is_empty(start: &[u8], end: &[u8]) -> Result<bool, Error>);
    };
    ($to:tt scrub) => {
        forward!(@fn $to scrub(cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error>);
    };
    ($to:tt tidy) => {
        forward!(@fn $to tidy(live: u64, prepare: &dyn Fn() -> Result<(), Error>)
            -> Result<(), Error>);
    };
    ($to:tt compact) => { forward!(@fn $to compact() -> Result<Compacted, Error>); };
    ($to:tt layout) => { forward!(@fn $to layout() -> Layout); };
    ($to:tt upgrade_layout) => { forward!(@fn $to upgrade_layout() -> Result<(), Error>); };
    ($to:tt take_damaged) => { forward!(@fn $to take_damaged() -> Vec<Bytes>); };
    ($to:tt stats) => { forward!(@fn $to stats() -> Stats); };
    ($to:tt is_volatile) => { forward!(@fn $to is_volatile() -> bool); };
    ($to:tt memory_use) => { forward!(@fn $to memory_use() -> MemoryUse); };
    ($to:tt expect) => { forward!(@fn $to expect(keys: &[&[u8]])); };
    ($to:tt takes_at_once) => { forward!(@fn $to takes_at_once() -> bool); };
    ($to:tt life) => { forward!(@fn $to life() -> u64); };
    ($to:tt discards_concurrently) => { forward!(@fn $to discards_concurrently() -> bool); };
    ($to:tt problems) => { forward!(@fn $to problems() -> Vec<Problem>); };
    ($to:tt refusal) => { forward!(@fn $to refusal() -> Option<Error>); };
    ($to:tt is_congested) => { forward!(@fn $to is_congested() -> bool); };
    ($to:tt is_lost) => { forward!(@fn $to is_lost() -> bool); };
    ($to:tt get) => { forward!(@fn $to get(key: &[u8]) -> Result<Option<Bytes>, Error>); };
    ($to:tt losses) => { forward!(@fn $to losses() -> Option<Arc<Losses>>); };
    ($to:tt look) => {
        forward!(@fn $to look(key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error>);
    };
    ($to:tt $first:ident, $($method:ident),+) => {
        forward!($to $first);
        $(forward!($to $method);)+
    };
}

pub(crate) use forward;
