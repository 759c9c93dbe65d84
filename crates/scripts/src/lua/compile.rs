//! Compiles Lua source. All source text, including that of `loadstring`, is parsed here.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, Result};

/// The maximum length of a chunk. The lexer counts the length of a long-string delimiter in an
/// `int`, which overflows at 1 GiB (CVE-2025-46819).
const MAX_SOURCE_BYTES: usize = 64 << 20;

/// Compiles `source` as a chunk called `name`. Bytecode is rejected, because Lua does not verify
/// it.
pub(crate) fn compile(lua: &Lua, source: &[u8], name: &str) -> Result<Function> {
    if source.len() > MAX_SOURCE_BYTES {
        return Err(Error::SyntaxError {
            message: format!("the source is longer than {MAX_SOURCE_BYTES} bytes"),
            incomplete_input: false,
        });
    }
    let chunk = lua.load(source).set_name(name).set_mode(ChunkMode::Text);
    // The parser does not protect the chunk name from the collector (CVE-2025-49844).
    lua.gc_stop();
    let function = chunk.into_function();
    lua.gc_restart();
    function
}
