//! Reads the files of secrets and users, and finds stray text in a secret's file.
//!
//! **Invariant:** a file yields the same secret as in earlier releases, stray text included. Other
//! nodes and clients may use that value, so removing the text would lock them out. Instead, a new
//! node and a reload reject such a file, and an existing node warns of it.

use std::path::Path;

use crate::rotation::SecretField;
use crate::{Config, Secret, text, user_list};

/// A secret whose file contains whitespace or a comment beside the value that was probably meant.
struct StrayText {
    secret: Secret,
    /// Names the key, the file and the line.
    description: String,
}

impl Config {
    /// Replaces each secret and the users by the contents of their `_file` key, if that is set.
    pub(crate) fn read_secret_files(&mut self, errors: &mut Vec<String>, notes: &mut Vec<String>) {
        for field in self.secret_fields().into_iter().flatten() {
            let Some(path) = field.file else {
                continue;
            };
            let key = format!("{}_file", field.key);
            if key.starts_with("cluster.") && text::has_mark(path) {
                notes.push(format!(
                    "{key}: {} begins with a byte-order mark, which is ignored. Version 0.1.0 \
                     treats it as part of the secret: remove it if any node runs that version",
                    path.display()
                ));
            }
            match read(&key, path) {
                Ok(secret) => *field.value = Some(secret.as_str().into()),
                Err(error) => errors.push(error),
            }
        }
        if let Some(path) = &self.redis.users_file {
            let text = read("redis.users_file", path).map_err(|error| errors.push(error));
            let list = user_list::parse(&text.unwrap_or_default(), '\n');
            let locate = |message| format!("redis.users_file: {}, {message}", path.display());
            errors.extend(list.errors.into_iter().map(locate));
            notes.extend(list.warnings.into_iter().map(locate));
            self.redis.users = list.users.try_into().expect("the users were validated");
        }
    }

    /// Fails if the file of a secret has stray text, unless `in_force` already has that secret.
    pub(crate) fn reject_stray_text(&self, in_force: Option<&Config>) -> Result<(), String> {
        let mut in_force = in_force.cloned().unwrap_or_default();
        let fields = in_force.secret_fields().into_iter().flatten();
        let known_secrets = Vec::from_iter(fields.filter_map(|field| field.value.take()));
        let mut all = self.stray_text().into_iter();
        match all.find(|stray| !known_secrets.contains(&stray.secret)) {
            None => Ok(()),
            Some(stray) => Err(format!(
                "{}, which would be part of the secret: remove it. If other nodes or clients \
                 already use the secret with it, set the exact value without a file instead",
                stray.description
            )),
        }
    }

    /// Returns a warning for each secret whose file has stray text.
    pub(crate) fn stray_text_warnings(&self) -> Vec<String> {
        let warning = |stray: StrayText| {
            format!(
                "{}, which is part of the secret, and a new node rejects such a file: replace the \
                 secret as in \"Rotate a secret\" in SECURITY.md",
                stray.description
            )
        };
        self.stray_text().into_iter().map(warning).collect()
    }

    fn stray_text(&self) -> Vec<StrayText> {
        let find = |field: SecretField<'_>| {
            let (path, secret) = (field.file.take()?, field.value.take()?);
            let (line, problem) = find_stray_text(secret.expose())?;
            let (key, path) = (field.key, path.display());
            let description = format!("{key}_file: {path}, line {line}, {problem}");
            Some(StrayText {
                secret,
                description,
            })
        };
        let mut config = self.clone();
        let fields = config.secret_fields().into_iter().flatten();
        fields.filter_map(find).collect()
    }
}

/// Reads the file of `key`, without trailing newlines. Fails if it is empty.
pub(crate) fn read(key: &str, path: &Path) -> Result<String, String> {
    let file = path.display();
    let text = text::read_secret(path);
    let text = text.map_err(|error| format!("{key}: cannot read {file}: {error}"))?;
    // An HTTP header cannot carry surrounding whitespace, so no client depends on it.
    let text = match key.starts_with("http.") {
        true => text.trim(),
        false => &text,
    };
    match text.is_empty() {
        true => Err(format!("{key}: {file} is empty")),
        false => Ok(text.to_owned()),
    }
}

/// Returns the number of the first line with stray text, and a description of it. Several lines are
/// not suspect in themselves, because `base64` wraps its output.
fn find_stray_text(secret: &str) -> Option<(usize, &'static str)> {
    let has_several_lines = secret.contains('\n');
    (1..).zip(secret.lines()).find_map(|(number, line)| {
        let problem = match line {
            _ if line.trim().is_empty() => "is a blank line",
            _ if line.starts_with(char::is_whitespace) => "starts with whitespace",
            _ if line.ends_with(char::is_whitespace) => "ends with whitespace",
            _ if has_several_lines && line.starts_with(['#', ';']) => "is a comment",
            _ => return None,
        };
        Some((number, problem))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Loaded, Sources};

    /// Loads a configuration with its data in `dir`, and with a file for each of the `secrets`.
    fn load(dir: &Path, secrets: &[(&str, &str)]) -> Loaded {
        let mut sets = vec![format!("node.data_dir={}", dir.display())];
        for (key, contents) in secrets {
            std::fs::write(dir.join(key), contents).unwrap();
            sets.push(format!("{key}_file={}", dir.join(key).display()));
        }
        let sources = Sources {
            sets,
            ..Sources::default()
        };
        Config::load(&sources).unwrap()
    }

    fn existing_node() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("identity"), "").unwrap();
        dir
    }

    #[test]
    fn stray_text_stops_a_new_node_and_stays_in_the_secret_of_an_existing_one() {
        let (new_node, existing_node) = (tempfile::tempdir().unwrap(), existing_node());
        for (secret, place) in [
            ("hunter2 ", "line 1, ends with whitespace"),
            ("\thunter2", "line 1, starts with whitespace"),
            ("hunter2\n ", "line 2, is a blank line"),
            ("\nhunter2", "line 1, is a blank line"),
            ("# production\nhunter2", "line 1, is a comment"),
        ] {
            let secrets = [("cluster.secret", &*format!("{secret}\r\n"))];
            let error = load(new_node.path(), &secrets).config.judge().unwrap_err();
            assert!(
                error.contains(place) && !error.contains("hunter2"),
                "{error}"
            );

            let config = load(existing_node.path(), &secrets).config;
            assert_eq!(config.judge(), Ok(None));
            assert_eq!(config.cluster.secret, Some(secret.into()));
            let warnings = config.security_warnings().join("\n");
            assert!(warnings.contains(place) && !warnings.contains("hunter2"));
        }
    }

    #[test]
    fn sensible_files_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        for (key, contents, secret) in [
            ("redis.password", "\u{feff}#two words\r\n\r\n", "#two words"),
            (
                "redis.password",
                "wrapped\r\nbase64\r\n",
                "wrapped\r\nbase64",
            ),
            ("http.token", " token \n", "token"),
        ] {
            let config = load(dir.path(), &[(key, contents)]).config;
            assert_eq!(config.judge(), Ok(None), "{contents:?}");
            let loaded_secret = config.redis.password.or(config.http.token);
            assert_eq!(loaded_secret, Some(secret.into()));
        }
    }

    #[test]
    fn reload_adds_no_stray_text_but_can_rotate_it_away() {
        let dir = existing_node();
        let load = |primary, secondary| {
            let secrets = [
                ("cluster.secret", primary),
                ("cluster.secondary_secret", secondary),
            ];
            load(dir.path(), &secrets)
        };
        let in_force = load("old ", "new").config;
        assert!(in_force.plan_reload(load("new", "old ")).is_ok());
        let error = in_force.plan_reload(load("old ", "new ")).unwrap_err();
        assert!(error.0[0].starts_with("cluster.secondary_secret_file: "));
    }
}
