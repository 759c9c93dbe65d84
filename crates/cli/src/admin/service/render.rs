//! Renders the responses of the `rkv service` commands as text.

use std::collections::BTreeMap;
use std::fmt::Write;

use rkv_api::services::{Command, Commands, PauseState, Services};

use crate::output::{printable, table, time_format};

/// Renders a row for each service, summed over the nodes.
pub(super) fn services(services: &Services) -> String {
    let mut totals = BTreeMap::from_iter(services.paused.iter().map(|name| (name, [0; 4])));
    for service in services.nodes.values().flatten() {
        let counts = [
            service.executors,
            service.queued,
            service.scheduled,
            service.dead_letters,
        ];
        let total = totals.entry(&service.name).or_default();
        total
            .iter_mut()
            .zip(counts)
            .for_each(|(total, count)| *total += count);
    }
    let mut text = table::title("Services")
        + "State     Executors   Queued  Scheduled  Dead letters  Name\n"
        + &table::rule();
    for (name, [executors, queued, scheduled, dead]) in &totals {
        let state = match executors {
            _ if services.paused.contains(name) => "paused",
            0 => "inactive",
            _ => "running",
        };
        let _ = writeln!(
            text,
            "{state:<9} {executors:>9} {queued:>8} {scheduled:>10} {dead:>13}  {name}"
        );
    }
    if totals.is_empty() {
        text.push_str("No user-defined services\n");
    }
    if !services.missing.is_empty() {
        let _ = writeln!(
            text,
            "Without {}, which did not reply",
            services.missing.join(", ")
        );
    }
    text
}

pub(super) fn listing(service: &str, is_dead_only: bool, commands: &Commands) -> String {
    let subject = if is_dead_only {
        "Dead letters"
    } else {
        "Timers and messages"
    };
    let mut text = table::title(&format!("{subject} of {service}"));
    for command in &commands.commands {
        let due = match command.due_ms {
            None => "waits for `rkv service retry`".to_owned(),
            Some(0) => "now".to_owned(),
            Some(due_ms) => format!("{} UTC", time_format::timestamp(due_ms)),
        };
        let state = if command.error.is_some() {
            " (dead letter)"
        } else {
            ""
        };
        let _ = writeln!(
            text,
            "{}{state}\n  ID:       {}\n  Due:      {due}",
            summary(command),
            command.id
        );
        if command.attempts > 0 {
            let _ = writeln!(text, "  Attempts: {}", command.attempts);
        }
        if let Some(error) = &command.error {
            let error = error.replace(char::is_control, " ");
            text += &table::wrapped("  Error:    ", "            ", &error);
        }
    }
    if commands.truncated {
        text.push_str("There are more; raise --limit to see them\n");
    } else if commands.commands.is_empty() && commands.errors.is_empty() {
        text.push_str("None. A message may be listed under its sender or its receiver.\n");
    }
    text
}

/// Renders the result of a retry or a drop. `verb` starts the last line.
pub(super) fn changes(verb: &str, commands: &Commands) -> String {
    let mut text = String::from_iter(
        commands
            .commands
            .iter()
            .map(|command| summary(command) + "\n"),
    );
    if commands.truncated {
        text.push_str("...\n");
    }
    match commands.changed {
        1 => format!("{text}{verb} 1 command\n"),
        changed => format!("{text}{verb} {changed} commands\n"),
    }
}

pub(super) fn state(service: &str, state: &PauseState) -> String {
    match (state.paused, state.partitions_started) {
        (true, _) => format!("Success: {service} is paused\n"),
        (false, 0) => format!("Success: {service} is not paused\n"),
        (false, started) => format!(
            "Success: {service} is not paused; {started} of its partitions start without their earlier entries\n"
        ),
    }
}

fn summary(command: &Command) -> String {
    let text = |text: &str| printable(text.as_bytes());
    let key = text(&command.key);
    match (&command.timer, &command.receiver) {
        (Some(name), _) => format!("Timer '{}' of the key '{key}'", text(name)),
        (None, receiver) => format!(
            "Message to the key '{key}' of '{}'",
            text(receiver.as_deref().unwrap_or_default())
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn listing_escapes_a_key_and_never_shows_a_failed_partition_as_empty() {
        let document = |commands, errors| {
            let document =
                json!({"commands": commands, "changed": 0, "truncated": false, "errors": errors});
            listing("bank", true, &serde_json::from_value(document).unwrap())
        };
        let dead = json!({"id": "0001", "key": "a\u{1b}b", "timer": "t", "attempts": 1, "error": "it\u{7}broke"});
        let lines = [
            "Timer 't' of the key 'a\\x1bb' (dead letter)",
            "  ID:       0001",
            "  Due:      waits for `rkv service retry`",
            "  Attempts: 1",
            "  Error:    it broke",
        ];
        assert_eq!(
            Vec::from_iter(document(json!([dead]), json!({})).lines().skip(1)),
            lines
        );
        assert!(document(json!([]), json!({})).contains("\nNone. "));
        assert!(!document(json!([]), json!({"3": "busy"})).contains("None"));
    }
}
