//! Sets a portable lease's key again on a node that lacks it, without reviving a lease that has ended.

use std::sync::Arc;

use redis::{Pipeline, Value};

use super::cluster::Cluster;
use super::layout::Layout;
use crate::proto::renewal::{RESTORATION_TIMER, TOMBSTONE_LIFE};
use crate::proto::scripts::{NODE_RECORD, RESTORE};
use crate::proto::{NodeId, Owner, Ttl};

/// The values of a tombstone.
pub(super) const RELEASED: &str = "released";
pub(super) const BROKEN: &str = "broken";

/// The key that records the end of a lease. The hash tag keeps it in the node record's slot.
pub(super) fn tombstone(layout: &Layout, owner: Owner) -> String {
    layout.own(format_args!("ended:{{{NODE_RECORD}}}:{owner}"))
}

/// The command that writes a tombstone. It must reach a node before the lock key is deleted there.
pub(super) fn record_end(layout: &Layout, owner: Owner, how: &str) -> Pipeline {
    let mut command = redis::pipe();
    command.cmd("SET").arg(tombstone(layout, owner)).arg(how).arg("PX").arg(TOMBSTONE_LIFE.as_millis());
    command
}

impl Cluster {
    /// Returns true if the node refused because it has no vote.
    pub(super) async fn restore(
        self: &Arc<Self>,
        node: NodeId,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
    ) -> bool {
        let (layout, now) = (&self.common.layout, self.clock.unix_micros());
        let timer = layout.own(format_args!("restoring:{{{NODE_RECORD}}}:{owner}:{now}"));
        let mut start = redis::pipe();
        start.cmd("SET").arg(&timer).arg(1).arg("NX").arg("PX").arg(RESTORATION_TIMER.as_millis());
        if self.command(node, start).await != Some(Value::Okay) {
            return false;
        }
        // The key may be missing because another process is releasing the lease.
        let (look, _) = self.locate(resource, ttl, |seen| seen == owner).await;
        let Some(deadline) = look.restoration_deadline() else { return false };
        let (keys, mut restore) = (self.keys(resource), redis::pipe());
        restore
            .cmd("EVAL")
            .arg(RESTORE)
            .arg(4)
            .arg(&keys.lock)
            .arg(&layout.record)
            .arg(tombstone(layout, owner))
            .arg(timer);
        restore.arg(owner.to_string()).arg(ttl.as_millis()).arg(keys.slot.to_string()).arg(0).arg(deadline);
        self.command(node, restore).await == Some(Value::Array(vec![Value::Int(-1)]))
    }

    async fn command(&self, node: NodeId, command: Pipeline) -> Option<Value> {
        let node = &self.nodes[node.index()];
        let asked = Arc::clone(node);
        let answer = self.within(node, async move { asked.query::<Vec<Value>>(&command).await }).await;
        answer.ok()?.ok()?.pop()
    }
}
