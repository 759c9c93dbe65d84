//! Reads a `redis.conf`, replacing each `include` with the directives of its files.

use std::io;
use std::path::{Path, PathBuf};

use super::syntax::{self, Directive};
use crate::text;

/// The maximum number of files that one conversion reads.
const MAX_FILES: usize = 256;
/// The maximum size of a file together with those that it includes.
const MAX_BYTES: usize = 8 << 20;
/// The maximum size of a line. Parsing a user's rules takes time quadratic in their number.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The maximum number of directives, and of users in an ACL file.
pub(super) const MAX_DIRECTIVES: usize = 50_000;

#[derive(Default)]
struct Reader {
    directives: Vec<Directive>,
    /// The canonical paths of the files that are being read, outermost first.
    open_files: Vec<PathBuf>,
    file_count: usize,
    directive_count: usize,
    total_bytes: usize,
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
pub(super) fn read_text(path: &Path) -> io::Result<String> {
    let bytes = text::read_bytes(path, MAX_BYTES)?;
    let text = text::from_bytes(&bytes).or_else(|_| {
        let lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        // A bare CR ends a line too, so directives may follow it.
        let is_comment = |line: &[u8]| line.starts_with(b"#") && !line.contains(&b'\r');
        let lines = lines.map(|line| if is_comment(line) { &[] } else { line });
        text::from_bytes(&Vec::from_iter(lines).join(&b'\n'))
    })?;
    match text.lines().position(|line| line.len() > MAX_LINE_BYTES) {
        Some(index) => Err(io::Error::other(format!(
            "line {} exceeds {} KiB",
            index + 1,
            MAX_LINE_BYTES >> 10
        ))),
        None => Ok(text),
    }
}

/// Returns the file that `directive` names.
pub(super) fn locate(directive: &Directive, working_dir: &Path) -> Result<PathBuf, String> {
    let name = directive.text()?;
    let [first, second] = bases(directive, working_dir).map(|base| base.join(name));
    // A file that is merely inaccessible must not be replaced by another.
    Ok(if first.try_exists().unwrap_or(true) {
        first
    } else {
        second
    })
}

/// Redis resolves a relative path against its working directory. That of this process may be
/// another, so the directory of the directive's file is tried next.
fn bases<'a>(directive: &'a Directive, working_dir: &'a Path) -> [&'a Path; 2] {
    [
        working_dir,
        directive.file.parent().unwrap_or(Path::new("")),
    ]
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
        self.total_bytes += text.len();
        if self.total_bytes > MAX_BYTES {
            return Err(error(&format!("the files exceed {} MiB", MAX_BYTES >> 20)));
        }
        self.open_files.push(canonical);
        for directive in syntax::parse(&text, path) {
            let directive = directive?;
            self.directive_count += 1;
            if self.directive_count > MAX_DIRECTIVES {
                return Err(error(&format!("more than {MAX_DIRECTIVES} directives")));
            }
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
    fn resolve(&self, include: &Directive) -> Result<Vec<PathBuf>, String> {
        let pattern = include.text()?;
        if !pattern.contains(['*', '?', '[']) {
            return Ok(vec![locate(include, &self.working_dir)?]);
        }
        let options = glob::MatchOptions {
            require_literal_leading_dot: true,
            ..glob::MatchOptions::new()
        };
        for base in bases(include, &self.working_dir) {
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
