//! Raises the alarm for Raft groups whose log time is far ahead of the clocks.

use rkv_kv::NodeCore;
use rkv_messages::alarm::{AlarmKind, apart};
use rkv_messages::groups::GroupReport;

use crate::raft::seen_by_groups;

/// Raises or clears the alarm, given the reports of all local replicas.
pub(crate) fn report(node_core: &NodeCore, reports: &[GroupReport]) {
    let found = reports.iter().find_map(|report| {
        let ahead_ms = report.led.as_ref()?.log_ahead_ms?;
        let listed = seen_by_groups(&node_core.view()).groups;
        let listed = listed.into_iter().find(|it| it.group == report.group)?;
        Some((listed.keyspace, ahead_ms))
    });
    let Some((name, ahead_ms)) = found else {
        node_core.host().recovered(AlarmKind::LogTimeAhead);
        return;
    };
    let ahead = apart(ahead_ms.cast_signed());
    let what = format!("the log time of keyspace {name} is {ahead} the clocks");
    let view = node_core.view();
    let listed = view.ring().keyspaces.named(&name);
    let remedy = match listed.is_some_and(|(_, it)| it.machine_name().is_some()) {
        true => "set the clocks if they are behind; the machine's time stands still until they \
                 reach it"
            .to_owned(),
        false => {
            format!("set the clocks if they are behind; otherwise: rkv raft correct-time {name}")
        }
    };
    if node_core
        .host()
        .troubled(AlarmKind::LogTimeAhead, what.clone(), &remedy)
    {
        tracing::warn!("{what}; {remedy}");
    }
}
