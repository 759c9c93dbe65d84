//! Restores keyspaces from a continuous backup.
//!
//! All targets are checked, and all objects verified, before any keyspace is changed.

use rkv_api::backup::RestorePrepared;
use rkv_api::documents::{Keyspace, KeyspaceRequest, Keyspaces};
use rkv_backup::catalog::{self, Catalog, Definition, RULE};
use rkv_backup::history::{self, History, Plan};
use rkv_backup::replay::{self, ReplayError};
use rkv_backup::{BackupError, Store, time};
use rkv_changes::mirror::{self, MirrorError};
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::databases::REDIS_0_NAME;
use rkv_ring::keyspace::{DEFAULT_NAME, USERS_NAME};
use rkv_server::access::internal_keyspaces::is_internal;
use serde::Serialize;
use serde_json::json;

use super::restore_quorum::{self, is_quorum};
use super::{ContinuousBackup, describe_omitted, progress, selection, stale_writers, transport};
use crate::api::{Node, RESPONSE_TIMEOUT, libraries};
use crate::backup::database_mapping::{self, Selection, Source};
use crate::backup::evictions::EvictionCounters;
use crate::backup::server_state::{self, ServerState, StateChange};
use crate::backup::{RateLimiter, bucket, ensure_not_importing, restore_properties, staging};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::{Global, Outcome, now_ms};

/// The property that lets a keyspace split.
const SHARDS: &str = "shards";

/// The parameters of a restore.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RestoreOptions<'a> {
    /// `None` restores each keyspace to its latest time.
    pub(crate) at_ms: Option<u64>,
    pub(crate) keyspace: Option<&'a str>,
    pub(crate) skipped: &'a [String],
    pub(crate) new_name: Option<&'a str>,
    pub(crate) replace: bool,
    pub(crate) accepts_loss: bool,
    pub(crate) bytes_per_s: Option<u64>,
}

/// The result of a restore.
#[derive(Debug, Default, Serialize)]
pub(crate) struct RestoreReport {
    ok: bool,
    keyspaces: Vec<RestoredKeyspace>,
    /// The internal keyspaces that were left as they are.
    kept: Vec<String>,
    server_state: Vec<StateChange>,
    absent: Vec<String>,
    skipped: Vec<String>,
    omitted: Vec<String>,
    /// Whether the backup's cluster was not the primary at that time.
    from_standby: bool,
}

#[derive(Debug, Serialize)]
struct RestoredKeyspace {
    name: String,
    keys: u64,
    /// `None` for a keyspace that had never been used.
    at_ms: Option<u64>,
    /// The time from which writes may be missing, if the export of a quorum keyspace had stalled.
    incomplete_from_ms: Option<u64>,
}

/// The treatment of a target keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Create,
    Fill,
    Replace,
    Keep,
}

struct Restore<'a> {
    output: Output,
    node: &'a Node,
    store: &'a Store,
    options: RestoreOptions<'a>,
}

impl From<MirrorError> for Failure {
    fn from(error: MirrorError) -> Failure {
        let (kind, reason) = match error {
            MirrorError::NotEmpty => (Kind::Refused, "has_keys"),
            _ if error.is_transient() => (Kind::Busy, "unavailable"),
            _ => (Kind::Refused, "rejected"),
        };
        Failure::new(kind, reason, error.to_string())
    }
}

impl From<ReplayError> for Failure {
    fn from(error: ReplayError) -> Failure {
        match error {
            ReplayError::Backup(error) => error.into(),
            ReplayError::Target(error) => error.into(),
        }
    }
}

/// `rkv restore URL`.
pub(crate) fn run(
    output: Output,
    node: &Node,
    backup: &ContinuousBackup,
    options: RestoreOptions<'_>,
) -> Result<RestoreReport, Failure> {
    let restore = Restore {
        output,
        node,
        store: &backup.store,
        options,
    };
    backup
        .runtime
        .block_on(restore.run())
        .map_err(Failure::nothing_written)
}

/// `rkv restore --abandon KEYSPACE`.
pub(crate) fn abandon(global: &Global, keyspace: &str) -> Result<Outcome, Failure> {
    let (node, mut was_unfinished) = (global.node()?, false);
    let all: Keyspaces = node.get_json("/v1/keyspaces")?;
    if !all
        .keyspaces
        .iter()
        .any(|it| it.name == keyspace && is_quorum(it))
    {
        let (target, runtime) = (transport::to(&node, keyspace), bucket::runtime()?);
        was_unfinished = runtime.block_on(mirror::status(&target))?.is_mirror();
        runtime.block_on(replay::retry(&target, async || {
            mirror::abandon(&target).await
        }))?;
    }
    let was_staged = staging::discard(&node, keyspace)?;
    let document = json!({"ok": true, "abandoned": was_unfinished || was_staged});
    global
        .output()
        .result(&document.to_string(), || match was_unfinished {
            true => format!("{keyspace} accepts writes again\n"),
            false if was_staged => format!("{keyspace} keeps its old keys\n"),
            false => format!("{keyspace} has no unfinished restore\n"),
        })?;
    Ok(Outcome::Done)
}

impl Restore<'_> {
    async fn run(&self) -> Result<RestoreReport, Failure> {
        let RestoreOptions {
            at_ms, new_name, ..
        } = self.options;
        self.node.check_reachable()?;
        let mut selection = selection::select(self.output, self.store, self.options).await?;
        if new_name.is_some() {
            selection.prefer_sole_raft_keyspace();
        }
        if new_name.is_some() && selection.keyspaces.len() > 1 {
            return Err(Failure::usage(
                "the backup contains several keyspaces: select one with --keyspace",
            ));
        } else if selection.keyspaces.iter().all(|it| it.1.is_none()) {
            let text = "the backup has no data for that time: \
                        `rkv backup --check` lists the restorable times";
            return Err(Failure::new(Kind::Refused, "not_restorable", text));
        }
        // Preparing prevents a downgrade, which a mistyped time should not.
        let covers = |range: &(u64, u64)| at_ms.is_none_or(|it| (range.0..=range.1).contains(&it));
        let mut histories = selection.keyspaces.iter().filter_map(|it| it.1.as_ref());
        if !histories.any(|it| it.ranges().iter().any(covers)) {
            for (name, history) in &mut selection.keyspaces {
                if let Some(history) = history {
                    self.plan(name, history).await?;
                }
            }
        }
        let mut prepared: RestorePrepared = self
            .node
            .post("/v1/restore/prepare", &json!({}), RESPONSE_TIMEOUT)?
            .read()?;
        let owner = catalog::owner(self.store).await?;
        let is_same_cluster = owner.is_some_and(|it| it.to_string() == prepared.cluster);
        if let Some(owner) = owner.filter(|_| self.options.replace && !is_same_cluster) {
            self.output.warn(&format!(
                "replacing keys with the backup of another cluster ({owner})"
            ));
        }
        prepared.expiring_before_ms.take_if(|_| !is_same_cluster);
        let existing: Keyspaces = self.node.get_json("/v1/keyspaces")?;
        let (mut report, mut targets, mut jobs) =
            (RestoreReport::default(), Vec::new(), Vec::new());
        report.absent = selection.absent;
        report.skipped = selection.skipped;
        report.from_standby = selection.catalog.is_read_only;
        for (name, mut history) in selection.keyspaces {
            // A catalog alone never justifies deleting keys: the backup may have been stopped.
            if history.is_none() && existing.keyspaces.iter().any(|it| it.name == name) {
                report.absent.push(name);
                continue;
            }
            let treatment = self
                .treatment(&existing, new_name.unwrap_or(&name), is_same_cluster)
                .await;
            if let (Err(failure), Some(history)) = (&treatment, &mut history)
                && selection
                    .catalog
                    .named(&name)
                    .is_some_and(Definition::is_quorum)
                && let Ok(plan) = self.plan(&name, history).await
                && self.may_leave_out(history, &plan, failure).await?
            {
                report.absent.push(name);
                continue;
            }
            match treatment? {
                Treatment::Keep => report.kept.push(name),
                treatment => targets.push((name, history, treatment)),
            }
        }
        let mut unrestorable = Vec::new();
        for (name, history, treatment) in targets {
            let (mut plan, mut incomplete_from_ms) = (None, None);
            let target = existing
                .keyspaces
                .iter()
                .find(|it| it.name == new_name.unwrap_or(&name));
            if let Some(mut history) = history {
                let plan = match self.plan(&name, &mut history).await {
                    Err(error @ BackupError::Refused(_)) => {
                        unrestorable.push((name, error));
                        continue;
                    }
                    result => plan.insert(result?),
                };
                check_rule(target, plan.keyspace())?;
                let fit = self
                    .check_fit(
                        (new_name.unwrap_or(&name), treatment),
                        &history,
                        plan,
                        &prepared,
                    )
                    .await;
                incomplete_from_ms = match fit {
                    Err(failure) if failure.has_reason("not_restorable") => {
                        unrestorable.push((name, BackupError::Refused(failure.message)));
                        continue;
                    }
                    result => result?,
                };
            }
            let in_base = plan.as_ref().map(Plan::keyspace);
            let in_catalog = selection.catalog.named(&name);
            let in_catalog =
                in_catalog.filter(|it| in_base.is_none_or(|base| base.number == it.number));
            let mut definition = Definition {
                name: new_name.map_or(name, str::to_owned),
                ..in_catalog.or(in_base).cloned().unwrap_or_default()
            };
            if let Some(plan) = plan.as_ref().filter(|_| definition.is_quorum()) {
                if target.is_some() && !self.options.accepts_loss {
                    stale_writers::check(self.node, &definition.name)?;
                }
                let target = (target, is_same_cluster);
                restore_quorum::choose_properties(self.store, plan, &mut definition, target)
                    .await?;
            }
            jobs.push((definition, plan, treatment, incomplete_from_ms));
        }
        // A cluster with an older member rejects these, before any keys have been replaced.
        jobs.sort_by_key(|it| !it.0.is_quorum());
        if !unrestorable.is_empty() {
            return Err(self.unrestorable_error(unrestorable, jobs.iter().any(|it| it.1.is_some())));
        }
        if !self.options.accepts_loss {
            for (definition, ..) in jobs.iter().filter(|it| it.2 == Treatment::Replace) {
                staging::await_upload(self.node, &definition.name)?;
            }
        }
        if !is_same_cluster {
            let default = jobs.iter().find(|job| job.0.name == DEFAULT_NAME);
            let plan = default.and_then(|job| job.1.as_ref());
            self.adopt_databases(&selection.catalog, plan).await?;
        }
        let evictions = EvictionCounters::read(self.node)?;
        for (definition, plan, ..) in jobs.iter().filter(|it| it.2 == Treatment::Create) {
            let Definition {
                name,
                mut properties,
                ..
            } = definition.clone();
            if plan.as_ref().is_some_and(Plan::needs_single_shard) {
                // The base is older than this property, which is set after the restore.
                properties.remove(SHARDS);
            }
            properties.insert(RULE.to_owned(), definition.rule().to_owned());
            self.node.post(
                "/v1/keyspaces/create",
                &KeyspaceRequest { name, properties },
                RESPONSE_TIMEOUT,
            )?;
        }
        for (definition, plan, treatment, incomplete_from_ms) in jobs {
            let target = existing
                .keyspaces
                .iter()
                .find(|it| it.name == definition.name);
            if let Some(warning) = target.and_then(restore_quorum::other_site_warning) {
                self.output.warn(&warning);
            }
            let changes = &mut report.server_state;
            let result = self
                .write_and_compare(&definition, plan.as_ref(), treatment, changes)
                .await;
            let name = definition.name;
            let remedy =
                format!("run the restore again with --replace, or `rkv restore --abandon {name}`");
            let keys = result.map_err(|it| it.about(&name, None).partly_written(&remedy))?;
            report.keyspaces.push(RestoredKeyspace {
                name,
                keys,
                at_ms: plan.map(|it| it.at_ms),
                incomplete_from_ms,
            });
        }
        let restored = Vec::from_iter(
            report
                .keyspaces
                .iter()
                .map(|keyspace| keyspace.name.clone()),
        );
        evictions.check(self.output, self.node, &restored, self.options.accepts_loss)?;
        Ok(RestoreReport {
            ok: true,
            omitted: selection.catalog.omitted,
            ..report
        })
    }

    /// Gives another cluster the Redis databases of the backup's. `default` is the plan of that
    /// keyspace, if it is restored.
    async fn adopt_databases(
        &self,
        catalog: &Catalog,
        default: Option<&Plan>,
    ) -> Result<(), Failure> {
        // Without a catalog, as when it is damaged, the mapping is unknown.
        if *catalog == Catalog::default() {
            return Ok(());
        }
        let has_redis_0 = catalog.named(REDIS_0_NAME).is_some_and(|it| it.is_used);
        let uses_only_redis_0 = match default {
            Some(plan) if has_redis_0 => !replay::has_entries(self.store, plan).await?,
            _ => has_redis_0,
        };
        let source = Source {
            mapping: catalog.database_0,
            uses_only_redis_0,
        };
        let selection = Selection {
            only: self.options.keyspace,
            skipped: self.options.skipped,
            is_renamed: self.options.new_name.is_some(),
        };
        database_mapping::adopt(self.output, self.node, source, selection)
    }

    /// Returns whether the restore continues without a non-empty keyspace that it may not replace.
    /// That loses nothing: the target keeps its keys, and the backup proves that it had none.
    async fn may_leave_out(
        &self,
        history: &History<'_>,
        plan: &Plan,
        failure: &Failure,
    ) -> Result<bool, Failure> {
        Ok(failure.has_reason("has_keys")
            && self.options.keyspace.or(self.options.new_name).is_none()
            && plan.keyspace().is_quorum()
            && history.incomplete_from_ms(plan).await?.is_none()
            && !replay::has_entries(self.store, plan).await?)
    }

    /// Returns the error for keyspaces that cannot be restored, with the command for the others.
    fn unrestorable_error(
        &self,
        unrestorable: Vec<(String, BackupError)>,
        has_others: bool,
    ) -> Failure {
        let (mut names, errors): (Vec<_>, Vec<_>) = unrestorable.into_iter().unzip();
        let mut text = history::summarize(&errors);
        names.extend_from_slice(self.options.skipped);
        if has_others {
            let mut command = format!("rkv restore {}", quote(&self.store.location().to_string()));
            if let Some(at_ms) = self.options.at_ms {
                command += &format!(" --at {}", time::format(at_ms));
            }
            if self.options.replace {
                command += " --replace";
            }
            if self.options.accepts_loss {
                command += " --accept-data-loss";
            }
            command.extend(names.iter().map(|it| format!(" --skip {}", quote(it))));
            // Without the node, the command could reach another cluster.
            let node = quote(self.node.url());
            text += &format!("; to restore the other keyspaces, run `{command} --node {node}`");
        }
        Failure::with(
            Kind::Refused,
            "not_restorable",
            text,
            json!({"skip": names}),
        )
    }

    /// Like [`Restore::write`], and adds the libraries and settings that it changes to `changes`.
    async fn write_and_compare(
        &self,
        keyspace: &Definition,
        plan: Option<&Plan>,
        treatment: Treatment,
        changes: &mut Vec<StateChange>,
    ) -> Result<u64, Failure> {
        let name = &keyspace.name;
        let before = match name == FUNCTIONS_KEYSPACE {
            true if self.status(name).await?.is_mirror() => Some(ServerState::default()),
            true => Some(ServerState::read(self.node)?),
            false => None,
        };
        let keys = self.write(keyspace, plan, treatment).await?;
        if let Some(before) = before {
            changes.extend(ServerState::read(self.node)?.changes_since(&before));
        }
        changes.extend(restore_properties(self.node, name, &keyspace.properties)?);
        Ok(keys)
    }

    async fn treatment(
        &self,
        existing: &Keyspaces,
        name: &str,
        is_same_cluster: bool,
    ) -> Result<Treatment, Failure> {
        let keyspace = existing.keyspaces.iter().find(|it| it.name == name);
        if name == USERS_NAME && self.options.keyspace.or(self.options.new_name).is_none() {
            let status = match keyspace {
                Some(_) => self.status(name).await?,
                None => mirror::Status::default(),
            };
            // An interrupted restore of the users must be completed.
            if !status.is_mirror() && server_state::keeps_users(status.keys() > 0, is_same_cluster)
            {
                return Ok(Treatment::Keep);
            }
        }
        let Some(keyspace) = keyspace else {
            return Ok(Treatment::Create);
        };
        if keyspace.rule != "strong" {
            // The rules are compared once the base is known.
            return match self.options.replace || !is_quorum(keyspace) {
                true => Ok(Treatment::Replace),
                false => restore_quorum::ensure_empty(self.node, name).map(|()| Treatment::Fill),
            };
        }
        let status = self.status(name).await?;
        if !status.is_mirror() {
            ensure_not_importing(self.node, existing, name)?;
        }
        if self.options.replace {
            Ok(Treatment::Replace)
        } else if status.keys() == 0 || status.is_mirror() {
            Ok(Treatment::Fill)
        } else if name == FUNCTIONS_KEYSPACE
            && !is_same_cluster
            && libraries::fetch(self.node)?.is_empty()
        {
            // It has only the scripts and parameters that clients set when they connect.
            Ok(Treatment::Replace)
        } else if is_internal(name) && self.options.keyspace.is_none() {
            Ok(Treatment::Keep)
        } else {
            let text = format!(
                "keyspace {name} is not empty: use --replace to delete its {} keys, or choose \
                 another keyspace with --keyspace and --as",
                status.keys()
            );
            Err(Failure::new(Kind::Refused, "has_keys", text))
        }
    }

    /// Fails if the restore of a keyspace could break off, or replace its keys with the wrong ones.
    /// Returns [`History::incomplete_from_ms`].
    async fn check_fit(
        &self,
        (name, treatment): (&str, Treatment),
        history: &History<'_>,
        plan: &Plan,
        target: &RestorePrepared,
    ) -> Result<Option<u64>, Failure> {
        let refuse = |text: &str| {
            Err(Failure::new(
                Kind::Refused,
                "not_restorable",
                format!("{name}: {text}"),
            ))
        };
        if history.max_object_bytes() > target.max_step_bytes {
            return refuse(
                "the backup has larger writes than limits.request_bytes allows: raise it",
            );
        }
        if plan.needs_single_shard()
            && !plan.keyspace().is_quorum()
            && treatment == Treatment::Fill
            && self.status(name).await?.shards.len() > 1
        {
            return refuse("the backup of that time needs one shard: use --as or --replace");
        }
        let (at_ms, replaces) = (self.options.at_ms, treatment == Treatment::Replace);
        if replaces && at_ms.is_some() && at_ms < target.expiring_before_ms {
            return refuse(
                "retention may delete that time during the restore: use --as with a new name, or \
                 run `rkv backup --continuous stop` first",
            );
        }
        let doubt = history
            .ambiguity(plan)
            .or(history.time_jump(plan, now_ms()));
        match at_ms.and(doubt) {
            Some(text) if replaces => return refuse(&format!("{text}; inspect it with --as")),
            Some(text) => self.output.warn(&text),
            None => {}
        }
        match history.incomplete_from_ms(plan).await? {
            Some(from_ms) if replaces && at_ms.is_some() => refuse(&format!(
                "{}; restore that time, or inspect the result with --as and a new name",
                describe_stall(from_ms)
            )),
            from_ms => Ok(from_ms),
        }
    }

    async fn status(&self, name: &str) -> Result<mirror::Status, MirrorError> {
        let target = transport::to(self.node, name);
        replay::retry(&target, async || mirror::status(&target).await).await
    }

    async fn plan(&self, name: &str, history: &mut History<'_>) -> Result<Plan, BackupError> {
        let mut progress = progress(self.output, format!("checked {name}"), None);
        let plan = history.plan(self.options.at_ms, &mut progress).await?;
        if let Some(problem) = history.lost_end() {
            selection::refuse_earlier_end(self.options, name, plan.at_ms, &problem)?;
        }
        for problem in history.problems().into_iter().chain(history.missing_base()) {
            self.output.warn(&format!(
                "{problem}; restoring {} without it",
                time::format(plan.at_ms)
            ));
        }
        Ok(plan)
    }

    /// Keeps a replacement from deleting writes that the cluster's own backup has not uploaded.
    fn await_upload(&self, name: &str) -> Result<(), Failure> {
        match staging::await_upload(self.node, name) {
            Err(failure) if self.options.accepts_loss && failure.has_reason("backup_lag") => {
                self.output.warn(&format!(
                    "replacing {name}, although the continuous backup lacks its latest writes"
                ));
                Ok(())
            }
            result => result,
        }
    }

    /// Restores one keyspace, and returns its number of keys.
    async fn write(
        &self,
        keyspace: &Definition,
        plan: Option<&Plan>,
        treatment: Treatment,
    ) -> Result<u64, Failure> {
        let (name, replaces) = (&keyspace.name, treatment == Treatment::Replace);
        let mut rate = RateLimiter::of(self.options.bytes_per_s);
        let mut report = progress(
            self.output,
            format!("restored {name}"),
            plan.map(|it| it.bytes),
        );
        let mut on_progress = |bytes| {
            rate.spend(bytes as usize);
            report(bytes);
        };
        let keys = match plan {
            None => 0,
            Some(plan) if keyspace.is_quorum() => {
                let backup = (self.store, plan);
                // The keyspace has accepted writes during the restore, and members may have failed.
                let before_swap = |staged: &str| {
                    if treatment != Treatment::Create {
                        self.await_upload(name)?;
                    }
                    if treatment != Treatment::Create && !self.options.accepts_loss {
                        stale_writers::check(self.node, name)?;
                    }
                    if self.options.replace {
                        return Ok(());
                    }
                    // No write can slip between this check and the swap.
                    staging::fence(self.node, staged)?;
                    restore_quorum::ensure_empty(self.node, name)
                };
                restore_quorum::write(self.node, backup, keyspace, before_swap, &mut on_progress)
                    .await?
            }
            Some(plan) => {
                let mut fill = async |name: &str| {
                    let target = transport::to(self.node, name);
                    let keys = replay::restore(self.store, plan, &target, false, &mut on_progress);
                    keys.await.map_err(Failure::from)
                };
                let (status, single_shard) = (self.status(name).await?, plan.needs_single_shard());
                let fill_staged = async |staged: &str| {
                    let keys = fill(staged).await?;
                    self.await_upload(name).map(|()| keys)
                };
                match replaces && (status.keys() > 0 || single_shard && status.shards.len() > 1) {
                    true => staging::replace(self.node, name, single_shard, fill_staged).await?,
                    false => staging::fill_in_place(self.node, name, fill).await?,
                }
            }
        };
        let mut properties = keyspace.properties.clone();
        properties.retain(|property, _| property == SHARDS && treatment == Treatment::Create);
        if !properties.is_empty() {
            let request = KeyspaceRequest {
                name: name.clone(),
                properties,
            };
            self.node
                .post("/v1/keyspaces/set", &request, RESPONSE_TIMEOUT)?;
        }
        Ok(keys)
    }
}

/// Fails if the target exists with another rule than the backup's keyspace.
fn check_rule(target: Option<&Keyspace>, source: &Definition) -> Result<(), Failure> {
    let Some(Keyspace { name, rule, .. }) = target.filter(|it| it.rule != source.rule()) else {
        return Ok(());
    };
    let text = format!(
        "keyspace {name} has rule={rule}, not {}: choose another name with --as",
        source.rule()
    );
    Err(Failure::new(Kind::Refused, "wrong_rule", text))
}

fn describe_stall(from_ms: u64) -> String {
    let from = time::format(from_ms);
    format!("the export to the change log had stalled, so writes from {from} on may be missing")
}

/// Quotes a word for a shell, if necessary.
fn quote(word: &str) -> String {
    match word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/:._-".contains(c))
    {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

impl RestoreReport {
    pub(crate) fn print(&self, output: Output) -> Result<Outcome, Failure> {
        let mut text = String::new();
        for RestoredKeyspace {
            name,
            keys,
            at_ms,
            incomplete_from_ms,
        } in &self.keyspaces
        {
            if let Some(from_ms) = *incomplete_from_ms {
                output.warn(&format!("{name}: {}", describe_stall(from_ms)));
            }
            text += &match at_ms {
                Some(at_ms) => format!("{name}: {keys} keys as of {}\n", time::format(*at_ms)),
                None => format!("{name}: empty, because it had not been used\n"),
            };
        }
        text += &server_state::describe(&self.server_state);
        for name in &self.kept {
            text += &match name.as_str() {
                USERS_NAME => server_state::describe_kept_users("--replace"),
                _ => format!(
                    "{name}: not empty, so left unchanged; --keyspace {name} --replace restores it\n"
                ),
            };
        }
        if !self.absent.is_empty() {
            text += &format!(
                "left unchanged, because the backup has no data of theirs for that time: {}\n",
                self.absent.join(", ")
            );
        }
        if !self.skipped.is_empty() {
            text += &format!("not selected: {}\n", self.skipped.join(", "));
        }
        if self.from_standby {
            output.warn(
                "the backup's cluster was not the primary at that time, so the result lacks any \
                 writes that it had not yet received",
            );
        }
        output.result(&json!(self).to_string(), || {
            text + &describe_omitted(&self.omitted)
        })?;
        Ok(Outcome::Done)
    }
}
