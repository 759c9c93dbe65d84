//! Directed scenarios, in which one key is deleted and must not return. The seed selects only the
//! sizes of the sites and the timing of their messages and disks.

use super::clients::{DELETED_KEY, LONG_TTL_MS, Op};
use super::faults::LONG_MS;
use super::plan::DEFAULT;
use super::{SITES, Sites};
use crate::options::SiteScript;

/// Long enough for a follower to resume and merge a base, if nothing prevents that.
const MERGE_MS: u64 = 6_000;

impl Sites {
    /// Pairs the sites, gives both [`DELETED_KEY`], and plays `script`.
    pub(super) async fn play_script(&self, script: SiteScript) {
        let victim = self.plan.victim;
        self.pair().await;
        let has_bases = || self.verdict.borrow().based.len() == SITES.len();
        self.until("bases", has_bases).await;
        self.write_until_applied(victim, DELETED_KEY, Op::Set).await;
        self.until("replicated key", || self.has_entry(1 - victim))
            .await;
        match script {
            SiteScript::UnseenDelete => self.play_unseen_delete(victim).await,
            SiteScript::UndoneDelete => self.play_undone_delete(victim).await,
        }
    }

    /// The other site cannot read the log of `site`, so the time of its markers passes the delete,
    /// but their echo does not. Its EXPIRE then logs the old value with a new timestamp, which only
    /// the tombstone can reject.
    async fn play_unseen_delete(&self, site: usize) {
        self.count("link cut");
        self.link.state.lock().is_cut[site] = true;
        self.write_until_applied(site, DELETED_KEY, Op::Delete)
            .await;
        self.runtime.sleep(LONG_MS.end).await;
        self.write_until_applied(1 - site, DELETED_KEY, Op::Expire(LONG_TTL_MS))
            .await;
        self.runtime.sleep(MERGE_MS).await;
        self.link.state.lock().is_cut[site] = false;
    }

    /// After the rollback of `site`, no tombstone remains that could reject its old value. The
    /// other site must therefore merge no base, even at the operator's request.
    async fn play_undone_delete(&self, site: usize) {
        let image = self.take_image(site);
        self.write_until_applied(site, DELETED_KEY, Op::Delete)
            .await;
        self.until("reaping", || !self.has_entry(1 - site)).await;
        self.count("site rolled back");
        self.restart_on(site, image);
        self.runtime.sleep(MERGE_MS).await;
        self.end_fork(site).await;
        self.verdict.borrow_mut().end_fork(self.runtime.now_ms());
    }

    /// Returns whether a disk of `site` has a value or a tombstone of [`DELETED_KEY`].
    fn has_entry(&self, site: usize) -> bool {
        let (entries, _) = self.stored(site, DEFAULT);
        entries.0.contains_key(&(DELETED_KEY.into(), None))
    }
}
