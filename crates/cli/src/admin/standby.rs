//! The `rkv standby` commands.

mod verify;

use std::fmt::Write;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use rkv_api::backup::BackupStatus;
use rkv_backup::time;
use rkv_server::standby::{ComparisonStatus, MirrorStatus, Role, StandbyStatus};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Kind};
use crate::{Global, Outcome};

const PATH: &str = "/v1/standby";
/// Timeout of a request, which may wait for both clusters.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const BACKUP_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a command waits while the status reports an error.
const ERROR_TIMEOUT: Duration = Duration::from_secs(60);

/// The subcommands of `rkv standby`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make this cluster the standby of another, and wait for the first copy
    #[command(after_help = "\
Keyspaces, users and functions are mirrored. State machines and services are not.
Both clusters need the same cluster.standby_secret, which defaults to cluster.secret.

Example:
  rkv standby follow 10.0.0.1:7379")]
    Follow {
        /// Peer address of any node of the primary
        address: String,
        /// Replace the data in this cluster's keyspaces
        #[arg(long)]
        discard_data: bool,
        /// Maximum time to wait; the copy continues afterwards
        #[arg(long, value_name = "T", default_value = "1h", value_parser = rkv_config::duration::parse_seconds)]
        timeout: Duration,
    },
    /// Show this cluster's role and the lag of each keyspace; exit with 1 if it is not in sync
    Status {
        /// Also exit with 1 on a primary that has no standby
        #[arg(long)]
        require_standby: bool,
    },
    /// Compare this standby's contents with the primary's and repair them; exit with 1 if a difference remains
    Verify {
        /// Maximum time to wait; the comparison continues afterwards
        #[arg(long, value_name = "T", default_value = "24h", value_parser = rkv_config::duration::parse_seconds)]
        timeout: Duration,
    },
    /// Make this standby the primary, and the primary its standby, without losing a write
    Switchover {
        /// Leave the data that is not mirrored, such as state machines and services, on the old primary
        #[arg(long)]
        leave_unmirrored: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Make this standby writable after the loss of its primary
    Promote {
        /// Accept the loss of the writes that have not been replicated
        #[arg(long)]
        accept_data_loss: bool,
        /// Return to the configured users and passwords if the stored ones have not been copied
        #[arg(long)]
        reset_users: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Make this primary forget its standby and stop retaining changes for it
    Drop {
        /// Accept the loss of the standby's unreplicated writes to keyspaces with sites=both
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        wait: Wait,
    },
}

/// The arguments that the changes of role share.
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// Maximum time to wait; the change continues afterwards
    #[arg(long, value_name = "T", default_value = "2m", value_parser = rkv_config::duration::parse_seconds)]
    timeout: Duration,
}

/// The response of `GET /v1/standby`. Older nodes send only the status.
#[derive(Deserialize)]
struct Report {
    #[serde(flatten)]
    status: StandbyStatus,
    comparison: Option<ComparisonStatus>,
    #[serde(default)]
    omitted_services: Vec<String>,
}

/// `rkv standby ...`.
pub(crate) fn run(global: &Global, command: Command) -> Result<Outcome, Failure> {
    let node = global.node()?;
    node.check_reachable()?;
    let post =
        |verb: &str, body: Value| node.post(&format!("{PATH}/{verb}"), &body, REQUEST_TIMEOUT);
    let response = || node.get_within(PATH, REQUEST_TIMEOUT);
    let (role, timeout) = match command {
        Command::Verify { timeout } => return verify::run(global, timeout),
        Command::Status { require_standby } => {
            let status = response()?.print(global.output(), render)?.status;
            return Ok(
                match is_alone(&status) && !require_standby || status.is_in_sync() {
                    true => Outcome::Done,
                    false => Outcome::Failed,
                },
            );
        }
        Command::Follow {
            address,
            discard_data,
            timeout,
        } => {
            let reply = post(
                "follow",
                json!({ "address": address, "discard_data": discard_data }),
            )?;
            let reply: Value = reply.read()?;
            let merging = reply["merging"].as_array().into_iter().flatten();
            for name in merging.filter_map(Value::as_str) {
                global
                    .output()
                    .inform(&format!("began to merge both clusters' writes to {name}"));
            }
            (Role::Standby, timeout)
        }
        Command::Switchover {
            leave_unmirrored,
            wait,
        } => {
            let role = response()?.read::<StandbyStatus>()?.role;
            // Older nodes reject the field.
            let body = match leave_unmirrored {
                true => json!({ "leave_unmirrored": true }),
                false => json!({}),
            };
            post("switchover", body)?;
            if role == Role::Primary {
                global.output().warn(
                    "this cluster is already the primary; to exchange the roles, use the standby",
                );
            }
            (Role::Primary, wait.timeout)
        }
        Command::Promote {
            accept_data_loss,
            reset_users,
            wait,
        } => {
            global
                .output()
                .report(&render_before_promotion(response()?.read()?));
            let mut body = json!({ "accept_data_loss": accept_data_loss });
            // Older nodes reject the field.
            if reset_users {
                body["reset_users"] = json!(true);
            }
            post("promote", body)?;
            (Role::Primary, wait.timeout)
        }
        Command::Drop {
            accept_data_loss,
            wait,
        } => {
            // Older nodes reject the field.
            let body = match accept_data_loss {
                true => json!({ "accept_data_loss": true }),
                false => json!({}),
            };
            post("drop", body)?;
            (Role::Primary, wait.timeout)
        }
    };
    let outcome = await_role(global, role, timeout)?;
    // A stopped backup replies without accessing its store.
    if role == Role::Primary
        && let Ok(response) = node.get_within("/v1/backup", BACKUP_STATUS_TIMEOUT)
        && response
            .read::<BackupStatus>()
            .is_ok_and(|it| !it.enabled && it.url.is_some())
    {
        global.output().warn(
            "this primary's continuous backup is stopped: run `rkv backup --continuous start`",
        );
    }
    Ok(outcome)
}

fn await_role(global: &Global, role: Role, timeout: Duration) -> Result<Outcome, Failure> {
    let (node, started) = (global.node()?, Instant::now());
    let (mut reported_at, mut healthy_at) = (started, started);
    loop {
        let response = node.get_within(PATH, REQUEST_TIMEOUT)?;
        let mut status: StandbyStatus = response.read()?;
        // No wait ends a difference that a comparison has left.
        let has_difference = status.keyspaces.iter().any(MirrorStatus::has_difference);
        status.keyspaces.retain(|it| !it.has_difference());
        if is_complete(&status, role)? {
            response.print(global.output(), render)?;
            return Ok(match has_difference && role == Role::Standby {
                true => Outcome::Failed,
                false => Outcome::Done,
            });
        }
        let error = first_error(&status);
        if error.is_none() {
            healthy_at = Instant::now();
        }
        let progress = error.unwrap_or_else(|| progress(&status));
        if started.elapsed() >= timeout || healthy_at.elapsed() >= ERROR_TIMEOUT {
            let text = format!(
                "not finished ({progress}); the cluster keeps trying: see `rkv standby status`"
            );
            return Err(Failure::with(
                Kind::Timeout,
                "timeout",
                text,
                json!({ "maybe_applied": true }),
            ));
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            // A new keyspace also reports this at first. If it lasts, the timeout shows it.
            let is_starting = progress.ends_with("its upgrade to data format 2");
            global.output().inform(match is_starting {
                true => "waiting for the keyspaces to become ready",
                false => progress.as_str(),
            });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether the cluster has settled in `role`. Fails if it has settled in another.
fn is_complete(status: &StandbyStatus, role: Role) -> Result<bool, Failure> {
    let text = match (status.role, role) {
        (Role::Changing, _) => return Ok(false),
        (Role::Primary, Role::Primary) => return Ok(status.partner_role != Some(Role::Changing)),
        (Role::Standby, Role::Standby) => {
            return Ok(status.is_in_sync());
        }
        (_, Role::Standby) => {
            "this cluster does not follow, because of a concurrent write or import"
        }
        _ => {
            "the switchover was abandoned and the roles are unchanged. Each cluster must reach the \
             other, and have no unfinished restore or import: see `rkv standby status` and \
             `rkv status` on the primary"
        }
    };
    Err(Failure::new(Kind::Refused, "abandoned", text))
}

fn is_alone(status: &StandbyStatus) -> bool {
    status.role == Role::Primary && status.partner.is_empty()
}

fn first_error(status: &StandbyStatus) -> Option<String> {
    let describe = |it: &MirrorStatus| Some(format!("{}: {}", it.name, it.error.as_ref()?));
    status
        .error
        .clone()
        .or_else(|| status.keyspaces.iter().find_map(describe))
}

fn progress(status: &StandbyStatus) -> String {
    let pending = status
        .keyspaces
        .iter()
        .filter(|it| it.lag_ms != Some(0) || it.is_in_doubt());
    pending.fold(status.phase.clone(), |text, it| {
        format!("{text}; {}: {}", it.name, state(it))
    })
}

fn state(keyspace: &MirrorStatus) -> String {
    match (
        keyspace.error.as_ref().or(keyspace.activity.as_ref()),
        keyspace.lag_ms,
    ) {
        (Some(text), _) => text.clone(),
        (None, Some(lag_ms)) => format!("lag {lag_ms} ms"),
        (None, None) if keyspace.applied_ms.is_some() => "lag unknown".to_owned(),
        (None, None) => "incomplete copy".to_owned(),
    }
}

/// Omits the remedy for a broken pairing, which a promotion expects and ends.
fn render_before_promotion(mut report: Report) -> String {
    if report.status.role == Role::Standby
        && let Some(error) = &mut report.status.error
        && let Some(end) = error.find(": run `")
    {
        error.truncate(end);
    }
    render_with_label(&report, "Note")
}

fn render(report: &Report) -> String {
    render_with_label(report, "Error")
}

fn render_with_label(report: &Report, error_label: &str) -> String {
    let status = &report.status;
    let partner = status.partner.join(", ");
    let mut text = match status.role {
        Role::Primary if partner.is_empty() => {
            "This cluster is a primary without a standby\n".to_owned()
        }
        Role::Primary => format!("This cluster is the primary of {partner}\n"),
        Role::Standby => format!("This cluster is the standby of {partner}\n"),
        Role::Deposed => format!("This cluster is read-only, because {partner} has taken over\n"),
        Role::Changing => format!("This cluster's role is changing: {}\n", status.phase),
    };
    if let Some(error) = &status.error {
        let _ = writeln!(text, "{error_label}: {error}");
    }
    if !status.keyspaces.is_empty() {
        let _ = writeln!(
            text,
            "{:<20} {:>10}  {:<24}  State",
            "Keyspace", "Keys", "Log time"
        );
    }
    for keyspace in &status.keyspaces {
        let keys = keyspace.keys.map_or("?".to_owned(), |it| it.to_string());
        let applied = keyspace.applied_ms.filter(|ms| *ms > 0);
        let applied = applied.map_or("-".to_owned(), time::format);
        let _ = writeln!(
            text,
            "{:<20} {keys:>10}  {applied:<24}  {}",
            keyspace.name,
            state(keyspace)
        );
    }
    match status.obstacle() {
        None => text += "In sync: the standby can take over\n",
        Some(_) if is_alone(status) => {}
        Some(_) if first_error(status).is_some() => text += "Not in sync\n",
        Some(cause) => text += &format!("Not in sync: {cause}\n"),
    }
    if let Some(comparison) = &report.comparison
        && (status.role == Role::Standby || status.partner_role == Some(Role::Standby))
    {
        text += &verify::render(comparison);
    }
    if !report.omitted_services.is_empty() && !is_alone(status) {
        let services = report.omitted_services.join(", ");
        let _ = writeln!(text, "These services are not mirrored: {services}");
    }
    if !status.omitted.is_empty() && !is_alone(status) && status.role != Role::Deposed {
        let _ = writeln!(
            text,
            "These keyspaces are not mirrored: {}",
            status.omitted.join(", ")
        );
        // After an error, the cause may be another than an old release.
        if status.error.is_none()
            && status
                .omitted
                .iter()
                .any(|it| it == rkv_ring::keyspace::DEFAULT_NAME)
        {
            text += "To add the quorum keyspaces, upgrade all nodes of both clusters and repeat \
                     `rkv standby follow`\n";
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::time_format::timestamp;

    #[test]
    fn upgrade_is_advised_only_to_a_working_pair() {
        for (role, error, is_advised) in [
            ("standby", None, true),
            ("standby", Some("dropped"), false),
            ("deposed", None, false),
        ] {
            let status = json!({
                "role": role, "phase": "", "partner": ["a:1"], "omitted": ["default"],
                "keyspaces": [], "error": error,
            });
            let text = render(&serde_json::from_value(status).unwrap());
            assert_eq!(text.contains("upgrade"), is_advised, "{text}");
        }
    }

    #[test]
    fn promotion_does_not_advise_following() {
        let status = json!({
            "role": "standby", "phase": "", "partner": ["a:1"], "omitted": [], "keyspaces": [],
            "error": "dropped: run `rkv standby follow`",
        });
        let text = render_before_promotion(serde_json::from_value(status).unwrap());
        assert!(text.contains("Note: dropped\nNot in sync\n"), "{text}");
    }

    #[test]
    fn restore_accepts_the_printed_times() {
        let ms = 1_798_363_812_345;
        let status = json!({
            "role": "standby", "phase": "following", "partner": [], "omitted": [],
            "keyspaces": [{"name": "orders", "applied_ms": ms}],
        });
        let text = render(&serde_json::from_value(status).unwrap());
        assert!(
            text.split(' ').any(|it| time::parse(it, 0) == Ok(ms)),
            "{text}"
        );
        assert_eq!(
            time::parse(&format!("{} UTC", timestamp(ms)), ms),
            Ok(ms - 12_345)
        );
    }
}
