//! A set of libraries, and the rules for changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_scripts::{Function, Library};

/// The libraries at one version.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// See [`Version`].
    token: Option<Bytes>,
    libraries: BTreeMap<String, Arc<Library>>,
    /// The library and position of each function, by its name in lower case.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    /// The stored size of the libraries.
    bytes: usize,
}

/// A change that a client requests.
#[derive(Debug)]
pub(crate) enum Update {
    /// FUNCTION LOAD
    Load {
        library: Arc<Library>,
        replace: bool,
    },
    /// FUNCTION RESTORE with APPEND or REPLACE.
    Restore {
        libraries: Vec<Arc<Library>>,
        replace: bool,
    },
    /// FUNCTION RESTORE with FLUSH, and FUNCTION FLUSH.
    ReplaceAll(Vec<Arc<Library>>),
    /// FUNCTION DELETE
    Delete(Bytes),
}

/// A validated change. Removals come first.
#[derive(Debug, Default)]
pub(super) struct Change<'a> {
    pub(super) removes_all: bool,
    /// The library to remove, besides those that `added` replaces.
    pub(super) removed: Option<String>,
    pub(super) added: &'a [Arc<Library>],
}

impl Change<'_> {
    pub(super) fn is_empty(&self) -> bool {
        !self.removes_all && self.removed.is_none() && self.added.is_empty()
    }
}

fn key_of(name: &str) -> Vec<u8> {
    name.as_bytes().to_ascii_lowercase()
}

impl Catalog {
    pub(super) fn new(token: Option<Bytes>, libraries: Vec<Library>) -> Catalog {
        let mut catalog = Catalog {
            token,
            ..Catalog::default()
        };
        for library in libraries {
            catalog.insert(Arc::new(library));
        }
        catalog
    }

    pub(super) fn has_version(&self, version: &Version) -> bool {
        self.token == version.token && self.libraries.len() == version.libraries
    }

    /// Returns the libraries, ordered by name.
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Looks up a function, ignoring case.
    pub(crate) fn function(&self, name: &[u8]) -> Option<(&Library, &Function)> {
        let (library, at) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((library, &library.functions[*at]))
    }

    /// Validates an update against this catalog and the maximum size of one library and of all.
    /// Fails with the text of the error reply.
    pub(super) fn plan<'a>(
        &self,
        update: &'a Update,
        limits: (usize, usize),
    ) -> Result<Change<'a>, String> {
        let mut change = Change::default();
        match update {
            Update::Delete(name) => {
                let name = String::from_utf8_lossy(name);
                let library = self.libraries.get(&*name).ok_or("ERR Library not found")?;
                change.removed = Some(library.name.clone());
            }
            Update::Load { library, replace } => {
                if !replace && self.libraries.contains_key(&library.name) {
                    return Err(format!("ERR Library '{}' already exists", library.name));
                }
                change.added = std::slice::from_ref(library);
                self.check_additions(change.added, limits)?;
            }
            Update::Restore { libraries, replace } => {
                let exists = |it: &&Arc<Library>| !replace && self.libraries.contains_key(&it.name);
                if let Some(library) = libraries.iter().find(exists) {
                    return Err(format!("ERR Library {} already exists", library.name));
                }
                change.added = libraries;
                self.check_additions(libraries, limits)?;
            }
            Update::ReplaceAll(libraries) => {
                change.removes_all = !self.libraries.is_empty();
                change.added = libraries;
                Catalog::default().check_additions(libraries, limits)?;
            }
        }
        Ok(change)
    }

    /// Checks that names stay unique and sizes within their limits if `added` replace the libraries
    /// of the same names.
    fn check_additions(
        &self,
        added: &[Arc<Library>],
        (max_library_bytes, max_bytes): (usize, usize),
    ) -> Result<(), String> {
        let (mut names, mut bytes) = (BTreeSet::new(), self.bytes);
        for library in added {
            if !names.insert(&library.name) {
                return Err(format!("ERR Library '{}' already exists", library.name));
            } else if stored_bytes(library) > max_library_bytes {
                return Err(format!(
                    "ERR the library is larger than {max_library_bytes} bytes (limits.value_bytes)"
                ));
            }
            let replaced = self.libraries.get(&library.name);
            bytes = bytes + stored_bytes(library) - replaced.map_or(0, |it| stored_bytes(it));
        }
        let mut keys = BTreeSet::new();
        for function in added.iter().flat_map(|library| &library.functions) {
            let key = key_of(&function.name);
            let owner = self.functions.get(&key);
            if owner.is_some_and(|(it, _)| !names.contains(&it.name)) || !keys.insert(key) {
                return Err(format!("ERR Function {} already exists", function.name));
            }
        }
        match bytes > max_bytes.max(self.bytes) {
            true => Err(format!(
                "OOM the libraries would exceed {max_bytes} bytes; remove some with FUNCTION DELETE"
            )),
            false => Ok(()),
        }
    }

    /// Applies a change that has been stored with this version token.
    pub(super) fn apply(&mut self, change: Change<'_>, token: Bytes) {
        if change.removes_all {
            *self = Catalog::default();
        }
        let replaced = change.added.iter().map(|library| &library.name);
        for name in replaced.chain(&change.removed) {
            self.remove(name);
        }
        for library in change.added {
            self.insert(library.clone());
        }
        self.token = Some(token);
    }

    fn insert(&mut self, library: Arc<Library>) {
        for (at, function) in library.functions.iter().enumerate() {
            let key = key_of(&function.name);
            self.functions.insert(key, (library.clone(), at));
        }
        self.bytes += stored_bytes(&library);
        self.libraries.insert(library.name.clone(), library);
    }

    fn remove(&mut self, name: &str) {
        if let Some(library) = self.libraries.remove(name) {
            for function in &library.functions {
                self.functions.remove(&key_of(&function.name));
            }
            self.bytes -= stored_bytes(&library);
        }
    }
}

/// Identifies the stored libraries.
pub(super) struct Version {
    /// Replaced by each change.
    pub(super) token: Option<Bytes>,
    /// Distinguishes the states of a restore that writes the hash in several steps.
    pub(super) libraries: usize,
}

/// Returns an upper bound for the size of a library's stored field and value.
fn stored_bytes(library: &Library) -> usize {
    let bytes = |it: &Function| it.name.len() + it.description.as_ref().map_or(0, Bytes::len) + 14;
    let functions: usize = library.functions.iter().map(bytes).sum();
    library.name.len() + library.source.len() + 4 + functions
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `name:function,function`, separated by spaces.
    fn libraries(text: &str) -> Vec<Arc<Library>> {
        let library = |text: &str| {
            let (name, functions) = text.split_once(':').unwrap();
            let function = |name: &str| Function {
                name: name.to_owned(),
                description: None,
                flags: Default::default(),
            };
            Arc::new(Library {
                name: name.to_owned(),
                source: vec![b'x'; 100].into(),
                functions: functions.split(',').map(function).collect(),
            })
        };
        text.split_whitespace().map(library).collect()
    }

    #[test]
    fn updates_keep_names_unique_and_sizes_bounded() {
        let load = |text, replace| Update::Load {
            library: libraries(text).remove(0),
            replace,
        };
        let restore = |text, replace| Update::Restore {
            libraries: libraries(text),
            replace,
        };
        let mut catalog = Catalog::default();
        for (update, expected) in [
            (load("a:f,g", false), "a:f a:g"),
            (load("a:h", false), "ERR Library 'a' already exists"),
            (load("b:F", false), "ERR Function F already exists"),
            (load("a:g", true), "a:g"),
            (restore("b:f a:h", false), "ERR Library a already exists"),
            (restore("b:f c:f", true), "ERR Function f already exists"),
            // A function may move between the libraries of one payload.
            (restore("b:g a:h", true), "b:g a:h"),
            (restore("c:i d:j", false), "OOM the libraries would exceed"),
            (
                load("c:i,j,k,l,m,n,o,p", false),
                "ERR the library is larger",
            ),
            (Update::Delete("B".into()), "ERR Library not found"),
            (Update::Delete("b".into()), "a:h"),
            (Update::ReplaceAll(libraries("c:h")), "c:h"),
        ] {
            let result = catalog.plan(&update, (160, 400)).map(|change| {
                catalog.apply(change, Bytes::new());
                let functions = catalog.functions.values();
                let names =
                    functions.map(|(it, at)| format!("{}:{}", it.name, it.functions[*at].name));
                Vec::from_iter(names).join(" ")
            });
            match result {
                Ok(names) => assert_eq!(names, expected, "{update:?}"),
                Err(text) => assert!(text.starts_with(expected), "{update:?}: {text}"),
            }
        }
        assert_eq!(catalog.bytes, stored_bytes(&libraries("c:h")[0]));
    }
}
