//! Passes a slice to the component whose activity it belongs to, and runs the counts.

use super::Actor;
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;

impl Actor {
    /// Lets the component of `activity` read its next page. The tick calls the same methods, in
    /// which the components only request slices.
    pub(super) fn slice(&mut self, cx: &Cx<'_>, activity: Activity, effects: &mut Vec<Effect>) {
        match activity {
            Activity::Count => self.run_count(cx, effects),
            Activity::Import => self.advance_import(cx, effects),
            _ if self.is_importing() => {}
            Activity::Hints => self.pump_hints(cx, effects),
            Activity::Settlement | Activity::CatchUp | Activity::Repair => {
                self.exchange_advanced(cx, effects)
            }
            Activity::Handoff => self.pump_handoff(cx, effects),
            Activity::Marks => self.run_marks(cx, effects),
            Activity::Deletion => self.advance_deletion(cx, effects),
            Activity::Sweep => self.run_sweep(cx, effects),
            Activity::Expiry | Activity::EarlyPurges | Activity::Purge => {
                self.run_purges(cx, effects);
            }
            Activity::Reaping => self.run_reaping(cx, effects),
            Activity::Audit => self.run_audit(cx, effects),
        }
    }

    pub(super) fn run_count(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if let Err(error) = self.replica.advance_count(cx, &*self.vnode) {
            let text = format!("failed to count a replica; will retry: {error}");
            effects.push(Effect::Warn(text));
        }
    }

    pub(super) fn run_audit(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let partition = self.id.partition;
        let warning = match self.replica.advance_audit(cx, &*self.vnode) {
            Ok(false) => return,
            Ok(true) => format!(
                "the stored totals of partition {partition} differ from its entries; counting them again"
            ),
            Err(error) => format!("failed to verify the totals of partition {partition}: {error}"),
        };
        effects.push(Effect::Warn(warning));
    }
}
