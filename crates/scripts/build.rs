//! Makes Lua hash every byte of a string, as Redis does.
//!
//! Lua 5.1 samples at most 32 bytes, so interning many similar strings takes quadratic time. This
//! script compiles Lua's `lstring.c` again with a stride of 1. That object precedes mlua's library
//! on the linker's command line and defines the same symbols, so the original is never loaded.
//!
//! `lua-src` neither exposes its sources nor takes compiler flags other than from the environment.
//! A child process therefore builds it with `-save-temps`, which leaves the preprocessed files.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "lua")]
    if let Err(error) = lua::replace_string_hash() {
        println!(
            "cargo::warning=failed to replace Lua's string hash: {error}; scripts that create many \
             similar strings will be slow"
        );
    }
}

#[cfg(feature = "lua")]
mod lua {
    use std::error::Error;
    use std::path::{Path, PathBuf};
    use std::process::Command;
    use std::{env, fs};

    /// The argument that makes this program the child process.
    const PREPROCESS: &str = "--preprocess";
    /// The distance between two hashed bytes of a string of length `l`.
    const STRIDE: &str = "(l>>5)+1";

    type Result<T> = std::result::Result<T, Box<dyn Error>>;

    pub(super) fn replace_string_hash() -> Result<()> {
        let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
        let scratch = out_dir.join("lua");
        if env::args().any(|arg| arg == PREPROCESS) {
            let mut build = lua_src::Build::new();
            build.out_dir(scratch).opt_level("0").debug(false);
            return build.try_build(lua_src::Lua51).map(drop);
        }
        let source = preprocessed_lstring(&scratch)?;
        fs::remove_dir_all(scratch)?;
        if source.matches(STRIDE).count() != 1 {
            return Err("lstring.c has an unknown hash function".into());
        }
        let patched = out_dir.join("lstring.i");
        fs::write(&patched, source.replace(STRIDE, "1"))?;
        let mut build = cc::Build::new();
        // Nothing refers to its symbols yet when the linker reaches this library.
        build.link_lib_modifier("+whole-archive");
        build.file(patched).warnings(false);
        Ok(build.try_compile("rkv_lua_strings")?)
    }

    /// Builds Lua in the directory `scratch`, and returns `lstring.c` with its headers expanded.
    fn preprocessed_lstring(scratch: &Path) -> Result<String> {
        let flags = env::var("CFLAGS").unwrap_or_default() + " -save-temps=obj";
        let mut child = Command::new(env::current_exe()?);
        let output = child.arg(PREPROCESS).env("CFLAGS", flags).output()?;
        if !scratch.join("include/lua.h").exists() {
            let [stdout, stderr] = [output.stdout, output.stderr].map(String::from_utf8);
            return Err(format!("cannot build Lua: {:?}", stdout? + &stderr?).into());
        }
        for entry in fs::read_dir(scratch.join("lib"))? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with("lstring.i") {
                return Ok(fs::read_to_string(path)?);
            }
        }
        Err("the C compiler does not support -save-temps".into())
    }
}
