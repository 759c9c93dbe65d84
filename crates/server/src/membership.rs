//! Finds out whether this node is still the one that its cluster goes by.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_ring::NodeName;

use crate::identity::Identity;

/// How often a member is asked for a later ring. Whoever knows a later start of this node answers with that.
const MEMBERSHIP: Duration = Duration::from_secs(1);
/// After so many times in a row without such an answer this node is the one that its cluster goes by.
const SURE_AFTER: u32 = 5;
/// After how many more that is noted again.
const NOTED_EVERY: u32 = 600;

/// Finds out whether this node is still the one that its cluster goes by, and notes in the folder when it was last. `comes_back`: it waits
/// to have its place back.
pub(crate) async fn note_membership(
    identity: Arc<Mutex<Identity>>,
    engine: Weak<Engine>,
    mut comes_back: bool,
) {
    let mut looks = 0;
    loop {
        tokio::time::sleep(MEMBERSHIP).await;
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let view = engine.view();
        let life = identity.lock().incarnation();
        let listed = view.ring().members.get(view.me());
        let is_listed = listed.is_some_and(|member| member.incarnation == life);
        let up: Vec<&NodeName> = view.peers_up().collect();
        let is_heard = up.len() + 1 > view.peers().count().div_ceil(2);
        if !is_listed || !is_heard {
            looks = 0;
            continue;
        }
        if std::mem::take(&mut comes_back) {
            tracing::info!("this node has its place back");
            engine.host().recovered(Cause::Cloned);
        }
        if !up.is_empty() {
            engine.looks_for_ring(up[looks as usize % up.len()]);
        }
        looks += 1;
        if looks % NOTED_EVERY == SURE_AFTER {
            let (identity, now_ms) = (identity.clone(), engine.wall_ms());
            let noted = move || identity.lock().is_member_at(now_ms);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(noted).await {
                tracing::warn!(%error, "cannot note that this node is a member");
            }
        }
    }
}
