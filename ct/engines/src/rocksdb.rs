//! Bindings to the C interface of an installed RocksDB library.

use std::ffi::{CStr, CString, c_char, c_int, c_uchar, c_void};
use std::path::Path;
use std::ptr::{null, null_mut};

use libloading::{Library, Symbol};

use crate::{Engine, key_of};

/// File names under which the library may be installed.
const NAMES: [&str; 4] = [
    "librocksdb.so",
    "librocksdb.so.9",
    "librocksdb.so.8",
    "librocksdb.so.7.8",
];

type Options = *mut c_void;
type Put = unsafe extern "C" fn(
    *mut c_void,
    Options,
    *const c_char,
    usize,
    *const c_char,
    usize,
    *mut *mut c_char,
);
type Get = unsafe extern "C" fn(
    *mut c_void,
    Options,
    *const c_char,
    usize,
    *mut usize,
    *mut *mut c_char,
) -> *mut c_char;

pub struct RocksDb {
    database: *mut c_void,
    reads: Options,
    writes: Options,
    put: Put,
    get: Get,
    free: unsafe extern "C" fn(*mut c_void),
    close: unsafe extern "C" fn(*mut c_void),
    _library: Library,
}

// SAFETY: a database and its options may be used by many threads at once, as RocksDB's manual says.
unsafe impl Sync for RocksDb {}

fn said(error: *mut c_char) -> Result<(), String> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: RocksDB returns errors as NUL-terminated strings.
    Err(unsafe { CStr::from_ptr(error) }
        .to_string_lossy()
        .into_owned())
}

impl RocksDb {
    pub fn open(dir: &Path, cache_mb: u64) -> Result<RocksDb, String> {
        // SAFETY: the library is RocksDB's, and its functions are called as its `c.h` declares them.
        unsafe {
            let found = NAMES.iter().find_map(|name| Library::new(*name).ok());
            let library =
                found.ok_or("RocksDB is not installed (apt-get install librocksdb7.8)")?;
            macro_rules! function {
                ($name:literal, $type:ty) => {{
                    let found: Result<Symbol<$type>, _> = library.get($name);
                    *found.map_err(|error| error.to_string())?
                }};
            }
            let made = |make: unsafe extern "C" fn() -> Options| make();
            let options = made(function!(
                b"rocksdb_options_create",
                unsafe extern "C" fn() -> Options
            ));
            function!(
                b"rocksdb_options_set_create_if_missing",
                unsafe extern "C" fn(Options, c_uchar)
            )(options, 1);
            function!(
                b"rocksdb_options_increase_parallelism",
                unsafe extern "C" fn(Options, c_int)
            )(options, 2);
            function!(
                b"rocksdb_options_optimize_for_point_lookup",
                unsafe extern "C" fn(Options, u64)
            )(options, cache_mb);
            let path = CString::new(dir.as_os_str().as_encoded_bytes())
                .map_err(|error| error.to_string())?;
            let mut error = null_mut();
            let open = function!(
                b"rocksdb_open",
                unsafe extern "C" fn(Options, *const c_char, *mut *mut c_char) -> *mut c_void
            );
            let database = open(options, path.as_ptr(), &mut error);
            said(error)?;
            Ok(RocksDb {
                database,
                reads: made(function!(
                    b"rocksdb_readoptions_create",
                    unsafe extern "C" fn() -> Options
                )),
                writes: made(function!(
                    b"rocksdb_writeoptions_create",
                    unsafe extern "C" fn() -> Options
                )),
                put: function!(b"rocksdb_put", Put),
                get: function!(b"rocksdb_get", Get),
                free: function!(b"rocksdb_free", unsafe extern "C" fn(*mut c_void)),
                close: function!(b"rocksdb_close", unsafe extern "C" fn(*mut c_void)),
                _library: library,
            })
        }
    }
}

impl Engine for RocksDb {
    fn set(&self, key: u64, value: &[u8]) {
        let (key, mut error) = (key_of(key), null_mut());
        // SAFETY: RocksDB copies the key and the value before it returns.
        unsafe {
            (self.put)(
                self.database,
                self.writes,
                key.as_ptr().cast(),
                key.len(),
                value.as_ptr().cast(),
                value.len(),
                &mut error,
            );
        }
        said(error).expect("write failed");
    }

    fn get(&self, key: u64) -> usize {
        let (key, mut length, mut error) = (key_of(key), 0, null_mut());
        // SAFETY: the caller owns the returned buffer and must free it.
        unsafe {
            let value = (self.get)(
                self.database,
                self.reads,
                key.as_ptr().cast(),
                key.len(),
                &mut length,
                &mut error,
            );
            said(error).expect("read failed");
            if value.cast_const() == null() {
                return 0;
            }
            (self.free)(value.cast());
        }
        length
    }
}

impl Drop for RocksDb {
    fn drop(&mut self) {
        // SAFETY: `&mut self` guarantees that the database is no longer in use.
        unsafe { (self.close)(self.database) };
    }
}
