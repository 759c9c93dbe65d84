//! Checks the path arguments of all commands.

use std::path::PathBuf;

use clap::{ArgMatches, Command};

use crate::failure::Failure;

/// Fails if an argument of type `PathBuf`, of `command` or of its selected subcommand, is a URL.
pub(crate) fn reject_urls(command: &Command, matches: &ArgMatches) -> Result<(), Failure> {
    for argument in command.get_arguments() {
        // An error means that the argument has another type.
        let Ok(Some(mut paths)) = matches.try_get_many::<PathBuf>(argument.get_id().as_str())
        else {
            continue;
        };
        if let Some(problem) = paths.find_map(|path| rkv_config::url::reject(path).err()) {
            let name = match (argument.get_long(), argument.get_value_names()) {
                (Some(flag), _) => format!("--{flag}"),
                (None, Some([name, ..])) => name.to_string(),
                (None, _) => argument.get_id().to_string(),
            };
            return Err(Failure::usage(format!("{name} {problem}")));
        }
    }
    let selected = matches.subcommand();
    let selected = selected.and_then(|(name, it)| Some((command.find_subcommand(name)?, it)));
    selected.map_or(Ok(()), |(command, matches)| reject_urls(command, matches))
}
