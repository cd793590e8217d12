//! The write quotas that pace loads and reverts: those of the job's caller, and of the job's first group.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::v1::Quota;
use granary_quotas::{Meter, Rate};
use tokio::time::Instant;

use crate::job::RunningJob;

/// A job that waits for a quota notices a change of the quota after this time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

impl RunningJob {
    /// How long to pause before asking again; `None` if the quotas admit a batch of writes. Charges nothing.
    pub(crate) fn quota_pause(&self, now: Instant) -> Option<Duration> {
        let (principal, group) = (self.caller.meter()?, self.group_meter());
        let refusal = principal
            .admit(Rate::Writes, 0, now)
            .and_then(|()| group.iter().try_for_each(|group| group.admit_for(principal.name(), Rate::Writes, 0, now)))
            .err()?;
        Some(refusal.retry_after().map_or(PAUSE_MAX, |wait| wait.min(PAUSE_MAX)))
    }

    /// Charges writes that do not pass a router.
    pub(crate) fn charge_writes(&self, records: usize, bytes: usize, now: Instant) {
        let Some(principal) = self.caller.meter() else { return };
        principal.charge(Rate::Writes, records, bytes, now);
        if let Some(group) = self.group_meter() {
            group.charge_for(principal.name(), Rate::Writes, records, bytes, now);
        }
    }

    /// `usize::MAX` if no quota has the limit.
    pub(crate) fn lowest_limit(&self, select: fn(&Quota) -> Option<u64>) -> usize {
        let meters = self.caller.meter().cloned().into_iter().chain(self.group_meter());
        meters.filter_map(|meter| meter.limit(select)).min().map_or(usize::MAX, |limit| limit as usize)
    }

    fn group_meter(&self) -> Option<Arc<Meter>> {
        self.caller.group_meter(self.groups[0].id)
    }
}
