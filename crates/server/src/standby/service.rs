//! Serves the requests of the other site.

use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::{Endpoint, Error};
use rkv_feed::anti_entropy;
use rkv_kv::NodeCore;
use rkv_messages::request::{Reply, Request};
use rkv_ring::keyspace::{STRONG_NAME, Settings};
use rkv_ring::{AdminError, ClusterId, Partition};
use rkv_wire::handshake::PeerInfo;
use rkv_wire::login::STANDBY_USER;

use super::phase::{Partner, Phase};
use super::protocol::{Description, SERVICE, SiteRequest, consumer_name, decode, encode};
use super::site::{LocalSite, Snapshot, retry_on_conflict, wall_ms};
use super::{definitions, pairing, unmirrored};
use crate::env::NodeEnv;
use crate::membership::await_ring_adoption;
use crate::reply::{self, Done};

/// The error of a standby that its primary has dropped.
pub(crate) const NOT_LISTED: &str =
    "the primary does not list this standby: run `rkv standby follow` again";

const REPLACED: &str = "the other cluster has dropped or replaced the keyspace";

/// The error of a standby that would misread the primary's counters, siblings and collections.
const STANDBY_TOO_OLD: &str = "it uses ring version 15, which a node of the standby does not support: upgrade the standby's \
     nodes first";

/// Returns whether a client has proved the secret that the sites share.
pub(crate) fn is_other_site(client: &PeerInfo) -> bool {
    client.user.as_deref() == Some(STANDBY_USER)
}

/// Starts a request of a client for which [`is_other_site`] holds.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    env: Arc<NodeEnv>,
    request: Request,
    body: Bytes,
    done: Done,
) {
    let command = match request {
        Request::Custom {
            service, command, ..
        } if service == SERVICE => command,
        _ => {
            let text = "NOPERM this connection serves only a standby".to_owned();
            return done(reply::no_permission(text), Bytes::new());
        }
    };
    let Some(strong) = env.strong() else {
        return done(reply::draining(), Bytes::new());
    };
    let site = LocalSite {
        node_core: node_core.clone(),
        strong,
    };
    tokio::spawn(async move {
        let result = execute(&site, &env, &command, body).await;
        let reply = Reply::Custom {
            node: site.node_core.me().clone(),
            partition: Partition(0),
            answer: encode(&result.as_ref().map(|_| ())),
        };
        done(reply, result.unwrap_or_default());
    });
}

async fn execute(
    site: &LocalSite,
    env: &NodeEnv,
    command: &[u8],
    body: Bytes,
) -> Result<Bytes, Error> {
    match decode(command)? {
        SiteRequest::Describe => describe(site, env).map(|it| encode(&it)),
        SiteRequest::Unmirrored => unmirrored::data(&site.node_core)
            .await
            .map(|it| encode(&it)),
        SiteRequest::RunningSince => site.running_since_ms().await.map(|it| encode(&it)),
        SiteRequest::MayRequestBase => site.may_request_base().await.map(|it| encode(&it)),
        SiteRequest::Register {
            standby,
            stamp,
            can_pair,
            reads_timestamp_order,
        } => {
            let ring = site.node_core.view().ring().clone();
            if can_pair && !reads_timestamp_order && ring.writes_in_timestamp_order() {
                return Err(Error::Failed(STANDBY_TOO_OLD.to_owned()));
            }
            let id = retry_on_conflict(|| register(site, standby.clone(), stamp, can_pair)).await?;
            Ok(id.map(|it| encode(&it)).unwrap_or_default())
        }
        SiteRequest::Compare {
            standby,
            keyspace,
            number,
        } => compare(site, standby, (&keyspace, number), &body).await,
        SiteRequest::Read {
            standby,
            keyspace,
            number,
            endpoint,
            slot,
        } => {
            let ring = site.node_core.view().ring().clone();
            let (consumer, log) = (consumer_name(standby), &ring.change_log);
            let is_paired = ring.keyspaces.log_of(number).is_some()
                && log
                    .quorum
                    .pairing
                    .as_ref()
                    .is_some_and(|it| it.consumer == consumer);
            let error = if endpoint == Endpoint::MirrorWrite {
                "a standby cannot write to its primary"
            } else if !(is_paired
                || log.consumers.contains(&consumer)
                || endpoint == Endpoint::MirrorRead
                    && site.snapshot()?.state.is_paired_with(standby))
            {
                NOT_LISTED
            } else if ring
                .keyspaces
                .named(&keyspace)
                .is_none_or(|it| it.0 != number)
            {
                REPLACED
            } else if is_paired {
                let log = site.strong.feed()?.log(number)?;
                return log.call(endpoint, slot, body).await;
            } else {
                return site.keyspace(&keyspace).call(endpoint, slot, body).await;
            };
            Err(Error::Failed(error.to_owned()))
        }
    }
}

async fn compare(
    site: &LocalSite,
    standby: ClusterId,
    (name, number): (&str, u32),
    request: &[u8],
) -> Result<Bytes, Error> {
    let Snapshot { ring, state } = site.snapshot()?;
    if !state.is_paired_with(standby) {
        return Err(Error::Failed(NOT_LISTED.to_owned()));
    }
    match ring.keyspaces.named(name).filter(|it| it.0 == number) {
        Some((_, keyspace)) if keyspace.rule.is_eventual() => {
            anti_entropy::serve(&site.quorum_contents(number)?, request).await
        }
        Some(_) => anti_entropy::serve(&site.raft_contents(name), request).await,
        None => Err(Error::Failed(REPLACED.to_owned())),
    }
}

fn describe(site: &LocalSite, env: &NodeEnv) -> Result<Description, Error> {
    let view = site.node_core.view();
    if !view.hears_majority() {
        return Err(Error::Unavailable(format!(
            "{} cannot reach a majority of its cluster",
            view.me()
        )));
    }
    let snapshot = site.snapshot()?;
    let Snapshot { ring, state } = &snapshot;
    // Any node serves any command, so this one stands in while no master is known.
    let local_address = ring
        .members
        .get(view.me())
        .map(|it| it.addresses.redis.clone());
    let master = site.strong.redis_masters().local().or(local_address);
    Ok(Description {
        redis_master: master.filter(|it| !it.is_empty() && state.phase.is_writable()),
        fence_obstacle: pairing::fence_obstacle(site),
        can_pair: pairing::is_supported(&site.node_core, Some(env)),
        ..site.describe(&snapshot)
    })
}

/// Returns the ID of the pairing, if all members of both sites support one.
async fn register(
    site: &LocalSite,
    standby: Partner,
    stamp: u64,
    can_pair: bool,
) -> Result<Option<u64>, Error> {
    let before = site.snapshot()?;
    let state = &before.state;
    if !matches!(state.phase, Phase::Primary) {
        return Err(Error::Failed(
            "it is not a primary: see `rkv standby status` there".to_owned(),
        ));
    }
    if state.partner.is_some() && !state.is_paired_with(standby.cluster) {
        return Err(Error::Failed(
            "it has another standby: run `rkv standby drop` there first".to_owned(),
        ));
    }
    // A standby cannot drop the built-in keyspace, so it needs one to mirror.
    let is_missing = before.ring.keyspaces.named(STRONG_NAME).is_none();
    let creation = is_missing.then(|| definitions::creation(STRONG_NAME, Settings::default()));
    let stamp = stamp.max(state.partner_stamp);
    let cluster = standby.cluster;
    let next = state.pair(Phase::Primary, Some((standby, stamp)), wall_ms());
    let paired = before
        .pairing()
        .unwrap_or_else(|| pairing::new(next.stamp, cluster));
    let store = |it| site.store_paired(&before, &next, Vec::from_iter(creation.clone()), it);
    let too_old = |node| Error::Failed(AdminError::TooOld { node }.message());
    let mut id = can_pair.then_some(paired.id);
    match store(can_pair.then_some(paired)).await {
        Err(error)
            if before
                .ring
                .members
                .keys()
                .any(|it| error == too_old(it.clone())) =>
        {
            id = None;
            store(None).await?;
        }
        result => result?,
    }
    await_ring_adoption(&site.node_core).await;
    Ok(id)
}
