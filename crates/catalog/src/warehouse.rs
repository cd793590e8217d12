//! The cluster's warehouse as the catalog has it, and how a process records a change of it.

use std::collections::BTreeMap;

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{self, SetWarehouse, meta_reply};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroupId, TableWitness};
use tonic::client::GrpcService;
use tonic::codegen::{Body, Bytes, StdError};

/// The one warehouse of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WarehouseEntry {
    /// Its URL, without a slash at the end.
    pub location: String,
    /// Rises with each load, import, purge, drop, change of a retention and move. The warehouse has at least this token, unless
    /// it is an outdated copy or was emptied.
    pub token: u64,
    /// What the tables had at that token. Only for groups of the catalog.
    pub witnesses: BTreeMap<FeatureGroupId, TableWitness>,
    /// When the last training set of each name was created, in milliseconds since the Unix epoch. The names are in lower case. A backup
    /// may have an earlier set.
    pub training_sets: BTreeMap<String, u64>,
}

impl WarehouseEntry {
    /// The witness of a group's table; the default if none was recorded.
    pub fn witness(&self, group: FeatureGroupId) -> TableWitness {
        self.witnesses.get(&group).copied().unwrap_or_default()
    }

    /// Whether a training set with this name was saved after the set of `created_at_ms`.
    pub fn has_later_set(&self, name: &str, created_at_ms: u64) -> bool {
        self.training_sets.get(&name.to_ascii_lowercase()).is_some_and(|last_ms| *last_ms > created_at_ms)
    }

    /// The creation time of a new training set: `now_ms`, unless the last set with this name was saved by a clock that is ahead.
    pub fn time_for_new_set(&self, name: &str, now_ms: u64) -> u64 {
        self.training_sets.get(&name.to_ascii_lowercase()).map_or(now_ms, |last_ms| now_ms.max(last_ms + 1))
    }

    /// The command which records that this warehouse has a higher token, and that some of its tables have changed.
    pub fn raised_to(&self, token: u64, witnesses: &BTreeMap<FeatureGroupId, TableWitness>) -> SetWarehouse {
        let (location, previous) = (self.location.clone(), self.location.clone());
        let witnesses = witnesses.iter().map(witness_to_wire).collect();
        SetWarehouse { location, previous, token, witnesses, ..SetWarehouse::default() }
    }

    /// A command that changes nothing yet, and is refused if the cluster has another warehouse by then.
    pub fn change(&self) -> SetWarehouse {
        self.raised_to(self.token, &BTreeMap::new())
    }

    /// # Errors
    /// `InUse` if a warehouse with this token lacks something that the cluster has acknowledged.
    pub fn check_token(&self, token: u64) -> Result<(), Error> {
        let message = || {
            format!(
                "it was emptied, or copied before the last load, import, purge, drop or change of a retention, or before `granary offline move-warehouse` had ended: \
                 restore a later copy, or see `granary offline adopt-warehouse --help`: location={}",
                self.location
            )
        };
        if token >= self.token { Ok(()) } else { Err(Error::new(ErrorKind::InUse, message())) }
    }

    /// # Errors
    /// `InUse` if `location` is the URL of another warehouse.
    pub fn check_location(&self, location: &str) -> Result<(), Error> {
        let message = || {
            format!(
                "the cluster has another warehouse: correct object_store.url, or see `offline move-warehouse` and `offline adopt-warehouse`: \
                 location={location} cluster_warehouse={}",
                self.location
            )
        };
        if self.location == location { Ok(()) } else { Err(Error::new(ErrorKind::InUse, message())) }
    }
}

pub(crate) fn witness_to_wire((group, witness): (&FeatureGroupId, &TableWitness)) -> (u32, internal::TableWitness) {
    let TableWitness { changed_at_us, retention_seconds } = *witness;
    (group.0, internal::TableWitness { changed_at_us, retention_seconds })
}

pub(crate) fn witness_from_wire((group, witness): (&u32, &internal::TableWitness)) -> (FeatureGroupId, TableWitness) {
    let internal::TableWitness { changed_at_us, retention_seconds } = *witness;
    (FeatureGroupId(*group), TableWitness { changed_at_us, retention_seconds })
}

/// Proposes the change through one node after the other. `nodes` are the channels of a server or of a command.
///
/// # Errors
/// `InUse` if the catalog has another warehouse; `Forbidden`; `Unknown` if no node has answered.
pub async fn set_warehouse<T>(runtime: &Runtime, nodes: &[T], change: SetWarehouse) -> Result<(), Error>
where
    T: GrpcService<tonic::body::Body, Error: Into<StdError>> + Clone,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    match crate::propose(runtime, nodes, "the warehouse", Command::SetWarehouse(change)).await? {
        Some(meta_reply::Result::Error(error)) => Err(Error::new(ErrorKind::InUse, error.message)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_must_supersede_the_last_set_of_its_name_although_its_clock_is_behind() {
        let mut warehouse =
            WarehouseEntry { training_sets: [("june".to_owned(), 5_000)].into(), ..WarehouseEntry::default() };
        assert_eq!(warehouse.time_for_new_set("July", 2_000), 2_000);
        let created_at_ms = warehouse.time_for_new_set("June", 2_000);
        warehouse.training_sets.insert("june".to_owned(), created_at_ms);
        assert!(warehouse.has_later_set("June", 5_000) && !warehouse.has_later_set("June", created_at_ms));
    }
}
