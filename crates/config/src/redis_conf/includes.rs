//! Reads a `redis.conf`, replacing each `include` with the directives of its files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::syntax::{self, Directive};
use crate::text;

/// The maximum number of files that one conversion reads.
const MAX_FILES: usize = 256;

#[derive(Default)]
struct Reader {
    directives: Vec<Directive>,
    /// The canonical paths of the files that are being read, outermost first.
    open_files: Vec<PathBuf>,
    file_count: usize,
    /// The working directory of Redis, which each `dir` changes immediately.
    working_dir: PathBuf,
}

/// Returns the directives of the file at `path` and of those that it includes, in order.
pub(super) fn read(path: &Path) -> Result<Vec<Directive>, String> {
    let mut reader = Reader::default();
    reader.file(path, None)?;
    Ok(reader.directives)
}

/// Reads a file whose comments may be in a legacy encoding, which Redis does not notice.
fn read_text(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    text::from_bytes(&bytes).or_else(|_| {
        let lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        // A bare CR ends a line too, so directives may follow it.
        let is_comment = |line: &[u8]| line.starts_with(b"#") && !line.contains(&b'\r');
        let lines = lines.map(|line| if is_comment(line) { &[] } else { line });
        text::from_bytes(&Vec::from_iter(lines).join(&b'\n'))
    })
}

impl Reader {
    fn file(&mut self, path: &Path, include: Option<&Directive>) -> Result<(), String> {
        let error = |cause: &str| {
            let problem = format!("cannot read {}: {cause}", path.display());
            match include {
                Some(include) => include.error(&problem),
                None => problem,
            }
        };
        // A pipe has no canonical path.
        let canonical = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if self.open_files.contains(&canonical) {
            return Err(error("the file includes itself"));
        }
        self.file_count += 1;
        if self.file_count > MAX_FILES {
            return Err(error(&format!("more than {MAX_FILES} files are included")));
        }
        let text = read_text(path).map_err(|cause| error(&cause.to_string()))?;
        self.open_files.push(canonical);
        for directive in syntax::parse(&text, path) {
            let directive = directive?;
            if directive.name == "include" {
                for included in self.resolve(&directive)? {
                    self.file(&included, Some(&directive))?;
                }
                continue;
            }
            if directive.name == "dir" {
                self.working_dir.push(directive.text()?);
            }
            self.directives.push(directive);
        }
        self.open_files.pop();
        Ok(())
    }

    /// Returns the files of an `include`, sorted by name. A pattern may match none.
    ///
    /// Redis resolves a relative path against its working directory. That of this process may be
    /// another, so the directory of the including file is tried next.
    fn resolve(&self, include: &Directive) -> Result<Vec<PathBuf>, String> {
        let pattern = include.text()?;
        let beside = include.file.parent().unwrap_or(Path::new(""));
        let bases = [&*self.working_dir, beside];
        if !pattern.contains(['*', '?', '[']) {
            let [first, second] = bases.map(|base| base.join(pattern));
            return Ok(vec![if first.exists() { first } else { second }]);
        }
        let options = glob::MatchOptions {
            require_literal_leading_dot: true,
            ..glob::MatchOptions::new()
        };
        for base in bases {
            let base = glob::Pattern::escape(&base.to_string_lossy());
            let paths = glob::glob_with(&Path::new(&base).join(pattern).to_string_lossy(), options)
                .map_err(|cause| {
                    include.error(&format!("has an invalid pattern: {}", cause.msg))
                })?;
            let paths: Result<Vec<_>, _> = paths.collect();
            let paths = paths.map_err(|cause| include.error(&format!("failed: {cause}")))?;
            if !paths.is_empty() {
                return Ok(paths);
            }
        }
        Ok(Vec::new())
    }
}
