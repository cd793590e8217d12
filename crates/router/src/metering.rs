//! Metering: charges the requests for records to the quotas of their principal and their feature groups.
//!
//! The principal is asked before any other work, so that a refusal is cheap. A group is asked after the permission was
//! checked, so that only those who may use a group can use up its quota.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::v1::PrincipalUsage;
use granary_quotas::{GroupUse, Meter, Rate};
use granary_types::{Error, FeatureGroupId, Write};
use tokio::time::Instant;

use crate::Router;
use crate::load_shedding::{Load, LoadGuard, Shed};

/// A read of more records than this is bulk work.
const SERVING_KEYS_MAX: usize = 1_000;
/// How long a caller should wait after its request was shed.
const SHED_RETRY_AFTER: Duration = Duration::from_millis(200);

impl Router {
    /// Admits a request, and charges its records to the principal.
    ///
    /// # Errors
    /// Throttled by the principal's quota, or because the router is overloaded.
    pub(crate) fn admit_caller(&self, rate: Rate, load: Load, now: Instant) -> Result<Option<LoadGuard<'_>>, Error> {
        self.admit_charging(rate, load.records, load, now)
    }

    /// As [`Self::admit_caller`], for a page of at most so many records. Charges only the first record.
    pub(crate) fn admit_page(&self, records: usize, now: Instant) -> Result<Option<LoadGuard<'_>>, Error> {
        self.admit_charging(Rate::Reads, 1, Load { records, is_bulk: true }, now)
    }

    fn admit_charging(
        &self,
        rate: Rate,
        records: usize,
        load: Load,
        now: Instant,
    ) -> Result<Option<LoadGuard<'_>>, Error> {
        let Some(meter) = self.caller.meter() else { return Ok(None) };
        meter.admit(rate, records, now)?;
        self.context.shedder.admit(meter, load, self.context.free_permits(), now).map(Some).map_err(|shed| {
            self.refund(rate, records, now);
            self.context.metrics.shed_requests.inc();
            let message = match shed {
                Shed::Bulk => "the router is overloaded, and refuses bulk work first",
                Shed::HeaviestCaller => "the router is overloaded, and refuses its heaviest callers first",
            };
            Error::throttled(message, SHED_RETRY_AFTER)
        })
    }

    /// As [`Self::admit_caller`], for a read of so many records.
    pub(crate) fn admit_reader(&self, records: usize) -> Result<Option<LoadGuard<'_>>, Error> {
        let load = Load { records, is_bulk: records > SERVING_KEYS_MAX };
        self.admit_caller(Rate::Reads, load, self.context.runtime.instant())
    }

    /// As [`Self::admit_caller`], for a single write.
    pub(crate) fn admit_writer(&self, now: Instant) -> Result<Option<LoadGuard<'_>>, Error> {
        self.admit_caller(Rate::Writes, Load { records: 1, is_bulk: false }, now)
    }

    /// Asks the quotas of groups for a request that its principal has admitted with so many records. Charges nothing.
    ///
    /// # Errors
    /// Throttled by the quota of a group.
    pub(crate) fn admit_to_groups<'a>(
        &self,
        rate: Rate,
        records: usize,
        groups: impl IntoIterator<Item = &'a Arc<Meter>>,
        now: Instant,
    ) -> Result<(), Error> {
        groups
            .into_iter()
            .try_for_each(|group| group.admit_for(self.payer(), rate, 0, now))
            .inspect_err(|_| self.refund(rate, records, now))
    }

    /// Admits a single write to its group, and charges the write.
    ///
    /// # Errors
    /// As [`Self::admit_to_groups`].
    pub(crate) fn meter_write(&self, write: &Write, now: Instant) -> Result<(), Error> {
        let group = self.caller.group_meter(write.group);
        self.admit_to_groups(Rate::Writes, 1, &group, now)?;
        self.charge_write(group.as_deref(), write, now);
        Ok(())
    }

    /// As [`Self::meter_write`], for a put of a batch. A group admits either all puts of the batch or none, or else a
    /// batch that is repeated as a whole might never succeed.
    pub(crate) fn meter_batched(&self, groups: &mut BatchGroups, write: &Write, now: Instant) -> Result<(), Error> {
        let index = groups.0.iter().position(|(id, ..)| *id == write.group).unwrap_or_else(|| {
            let meter = self.caller.group_meter(write.group);
            let refusal = self.admit_to_groups(Rate::Writes, 0, &meter, now).err();
            groups.0.push((write.group, meter, refusal));
            groups.0.len() - 1
        });
        let (_, meter, refusal) = &groups.0[index];
        if let (Some(refusal), Some(principal)) = (refusal, self.caller.meter()) {
            principal.refund(Rate::Writes, 1, now);
            return Err(refusal.clone());
        }
        self.charge_write(meter.as_deref(), write, now);
        Ok(())
    }

    /// Charges a write whose caller waits for the quotas by itself.
    pub(crate) fn charge_paced_write(&self, write: &Write, now: Instant) {
        if let Some(principal) = self.caller.meter() {
            principal.charge(Rate::Writes, 1, 0, now);
        }
        self.charge_write(self.caller.group_meter(write.group).as_deref(), write, now);
    }

    fn charge_write(&self, group: Option<&Meter>, write: &Write, now: Instant) {
        if let Some(principal) = self.caller.meter() {
            principal.charge(Rate::Writes, 0, write.row.len(), now);
            principal.count_use(GroupUse::without_features(write.group, PrincipalUsage::WRITE, 1));
        }
        if let Some(group) = group {
            group.charge_for(self.payer(), Rate::Writes, 1, write.row.len(), now);
        }
    }

    /// The name under which the caller owes what it takes beyond the quota of a group.
    pub(crate) fn payer(&self) -> &str {
        self.caller.meter().map_or("", |meter| meter.name())
    }

    fn refund(&self, rate: Rate, records: usize, now: Instant) {
        if let Some(principal) = self.caller.meter() {
            principal.refund(rate, records, now);
            principal.count_throttled();
        }
    }

    /// How many requests this router has refused to protect other requests.
    pub fn shed_requests(&self) -> u64 {
        self.context.metrics.shed_requests.get()
    }
}

/// The groups of a batch so far, each with its meter and its refusal.
#[derive(Default)]
pub(crate) struct BatchGroups(Vec<(FeatureGroupId, Option<Arc<Meter>>, Option<Error>)>);

/// Fails a batch whose every entry was throttled, so that clients back off.
pub(crate) fn refuse_if_all_throttled<T>(results: Vec<Result<T, Error>>) -> Result<Vec<Result<T, Error>>, Error> {
    let is_throttled = |result: &Result<T, Error>| result.as_ref().is_err_and(|error| error.retry_after().is_some());
    match results.first() {
        Some(Err(first)) if results.iter().all(is_throttled) => Err(first.clone()),
        _ => Ok(results),
    }
}
