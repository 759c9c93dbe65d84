//! CONFIG GET and CONFIG SET.
//!
//! Applications and tools query and change Redis's parameters, and get the values that apply to
//! rkv. `parameters` has one row for each, `syntax` validates values, and `shared` replicates them
//! in standalone mode. rkv's own configuration is read at startup and shown by `rkv config show`.

mod parameters;
mod shared;
mod syntax;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_resp::Reply;
use rkv_resp::glob::matches_ignoring_case;
use rkv_ring::keyspace::Settings;
use rkv_server::task;

use self::parameters::PARAMETERS;
pub(crate) use self::shared::SharedSettings;
use self::syntax::Syntax;
use crate::acl::users::Change;
use crate::replies::inbox::ReplyHandle;
use crate::server::scope::Scope;

/// Maximum length of a parameter name that is echoed in an error.
const MAX_SHOWN_BYTES: usize = 128;
/// Maximum size of a value that is stored for all nodes, which poll it.
const MAX_STORED_BYTES: usize = 4 << 10;

/// The name of the parameter that selects keyspace events.
pub(crate) const EVENT_CLASSES: &str = "notify-keyspace-events";

/// A parameter of CONFIG GET and CONFIG SET.
struct Parameter {
    name: &'static str,
    /// Its name in older versions of Redis.
    alias: Option<&'static str>,
    syntax: Syntax,
    binding: Binding,
}

/// Where the value of a parameter comes from. The scope is that of the calling connection.
enum Binding {
    /// It has no meaning in rkv. The value is only remembered.
    Remembered { default: &'static str },
    /// It follows from rkv's configuration, and can be set only to its current value.
    Fixed(fn(&Scope) -> String),
    /// It is a property of the selected Raft keyspace, with underscores in its name.
    Keyspace(fn(&Scope) -> String),
    /// It is the password of the user `default`, which is never shown.
    Password,
    /// It takes effect at run time. `set` receives the result of [`Syntax::normalize`].
    Live {
        get: fn(&Scope) -> String,
        set: fn(&Scope, &str),
    },
}

/// The values that CONFIG SET gave to parameters that have no other place, by parameter name.
#[derive(Default)]
pub(crate) struct RememberedValues(Mutex<BTreeMap<&'static str, String>>);

impl RememberedValues {
    fn get(&self, name: &str, default: &str) -> String {
        self.0.lock().get(name).map_or(default, |it| it).to_owned()
    }

    fn set(&self, name: &'static str, value: String) {
        self.0.lock().insert(name, value);
    }
}

impl Parameter {
    /// Looks up a parameter by its name or alias, ignoring case, and returns the name that matched.
    fn find(name: &[u8]) -> Option<(&'static str, &'static Parameter)> {
        Parameter::all_names()
            .find(|(candidate, _)| name.eq_ignore_ascii_case(candidate.as_bytes()))
    }

    /// Returns each parameter under its name and under its alias.
    fn all_names() -> impl Iterator<Item = (&'static str, &'static Parameter)> {
        PARAMETERS.iter().flat_map(|parameter| {
            let names = [Some(parameter.name), parameter.alias];
            names.into_iter().flatten().map(move |it| (it, parameter))
        })
    }

    /// Returns whether each node keeps a value of its own, unless a stored one overrides it.
    fn is_shareable(&self) -> bool {
        matches!(
            self.binding,
            Binding::Remembered { .. } | Binding::Live { .. }
        )
    }

    fn get(&self, scope: &Scope) -> String {
        match self.binding {
            Binding::Remembered { default } => scope.remembered.get(self.name, default),
            Binding::Password => String::new(),
            Binding::Fixed(get) | Binding::Keyspace(get) | Binding::Live { get, .. } => get(scope),
        }
    }

    /// Returns the normalized value. Fails with the reason if the parameter cannot be set to it.
    fn check(&self, scope: &Scope, value: &[u8]) -> Result<String, String> {
        if matches!(self.binding, Binding::Password) {
            return scope.users.requirepass_modifier(value);
        }
        let value = self.syntax.normalize(value)?;
        match self.binding {
            Binding::Fixed(get) if get(scope) != value => Err(
                "can't set immutable config: it follows from rkv's configuration at startup".into(),
            ),
            Binding::Keyspace(get) if scope.strong.is_none() && get(scope) != value => {
                Err("eviction requires a Raft keyspace, such as database 1".into())
            }
            _ if value.len() > MAX_STORED_BYTES && scope.cluster.shares_settings() => {
                Err(format!("argument must be at most {MAX_STORED_BYTES} bytes"))
            }
            _ => Ok(value),
        }
    }

    fn set(&self, scope: &Scope, value: String) {
        match self.binding {
            Binding::Remembered { .. } => scope.remembered.set(self.name, value),
            Binding::Fixed(_) | Binding::Keyspace(_) | Binding::Password => {}
            Binding::Live { set, .. } => set(scope, &value),
        }
    }
}

/// Returns whether CONFIG SET can change the named parameter, and its value is no secret.
pub(crate) fn is_loggable(name: &[u8]) -> bool {
    Parameter::find(name)
        .is_some_and(|(_, it)| !matches!(it.binding, Binding::Fixed(_) | Binding::Password))
}

/// CONFIG GET
pub(crate) fn get(scope: &Scope, patterns: &[Bytes]) -> Reply {
    let is_requested = |name: &str| {
        let mut patterns = patterns.iter();
        patterns.any(|pattern| matches_ignoring_case(pattern, name.as_bytes()))
    };
    let requested = Parameter::all_names().filter(|(name, _)| is_requested(name));
    Reply::fields(requested.map(|(name, it)| (name, Reply::bulk(it.get(scope)))))
}

/// CONFIG SET. Applies all settings, or none if one is invalid.
pub(crate) fn set(scope: &Arc<Scope>, settings: &[(Bytes, Bytes)], handle: ReplyHandle) {
    let mut changes = match validate(scope, settings) {
        Ok(changes) => changes,
        Err(reply) => return handle.reply(reply),
    };
    let of_keyspace = changes.iter().filter(|(parameter, value)| {
        matches!(parameter.binding, Binding::Keyspace(get) if get(scope) != *value)
    });
    let first = of_keyspace.clone().next().map(|(it, _)| it.name);
    let properties = of_keyspace.map(|(it, value)| (it.name.replace('-', "_"), value.clone()));
    let properties = Settings(properties.collect());
    let password = changes.iter().find_map(|(parameter, modifier)| {
        matches!(parameter.binding, Binding::Password).then(|| Change::requirepass(modifier))
    });
    let is_shared = scope.cluster.shares_settings();
    let shared = changes.extract_if(.., |(parameter, _)| is_shared && parameter.is_shareable());
    let shared = Vec::from_iter(shared.map(|(parameter, value)| (parameter.name, value)));
    let apply = move |scope: &Scope| {
        for (parameter, value) in changes {
            parameter.set(scope, value);
        }
        Reply::OK
    };
    let eviction = first.zip(scope.strong.clone());
    if eviction.is_none() && password.is_none() && shared.is_empty() {
        return handle.reply(apply(scope));
    }
    // These are stored in the cluster, so they can fail after the validation.
    let scope = scope.clone();
    task::spawn(async move {
        if let Some((name, keyspace)) = eviction
            && let Err(reason) = scope
                .cluster
                .set_eviction(handle.caller(), &keyspace, properties)
                .await
        {
            return handle.reply(failed(name, &reason));
        }
        if let Some(change) = password
            && let Err(text) = scope.user_replication.change(&change).await
        {
            return handle.reply(Reply::error(text));
        }
        if !shared.is_empty()
            && let Err(text) = scope.server().store_settings(shared).await
        {
            return handle.reply(Reply::error(text));
        }
        handle.reply(apply(&scope));
    });
}

/// Returns the parameters with their normalized values. Fails with the error reply. As in Redis,
/// all names are checked before any value.
fn validate(
    scope: &Scope,
    settings: &[(Bytes, Bytes)],
) -> Result<Vec<(&'static Parameter, String)>, Reply> {
    let mut parameters: Vec<(&str, &Parameter)> = Vec::new();
    for (given, _) in settings {
        let Some((name, parameter)) = Parameter::find(given) else {
            return Err(Reply::error(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                truncated(given)
            )));
        };
        if parameters.iter().any(|(earlier, _)| *earlier == name) {
            return Err(failed(&truncated(given), "duplicate parameter"));
        }
        parameters.push((name, parameter));
    }
    let mut changes = Vec::with_capacity(parameters.len());
    for ((name, parameter), (_, value)) in parameters.into_iter().zip(settings) {
        let value = parameter.check(scope, value);
        changes.push((parameter, value.map_err(|reason| failed(name, &reason))?));
    }
    Ok(changes)
}

fn failed(name: &str, reason: &str) -> Reply {
    Reply::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}

fn truncated(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(MAX_SHOWN_BYTES)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut names = std::collections::BTreeSet::new();
        for (name, parameter) in Parameter::all_names() {
            assert!(names.insert(name), "{name}");
            if let Binding::Remembered { default } = parameter.binding {
                let normalized = parameter.syntax.normalize(default.as_bytes());
                assert_eq!(normalized.as_deref(), Ok(default), "{name}");
            }
        }
    }
}
