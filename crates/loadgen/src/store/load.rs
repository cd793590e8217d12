//! Creates missing feature groups and loads their records.

use std::collections::HashMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use granary_proto::convert::{kind_of_code, kind_of_status};
use granary_proto::v1::{
    BatchWriteRecordRequest, CreateFeatureGroupRequest, CreateFeatureServiceRequest, DescribeFeatureGroupRequest,
    Feature, FeatureGroup, OfflineConfig, OnlineConfig, UpdateTagsRequest,
};
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind};
use tonic::Status;

use super::{ReadApi, Store};
use crate::workload::{EVENT_TIME, IDENTIFIER};

/// Approximate size of the values in one request, far below a router's limit.
const BATCH_BYTES: u64 = 256 << 10;
/// Maximum number of records in one request. A router's limit is 1,000.
const BATCH_RECORDS_MAX: u64 = 500;
/// Maximum number of requests in flight. Several are needed to keep all shards busy.
const BATCHES_IN_FLIGHT: usize = 8;
/// Longer than a leader election and its consequences.
const RETRY_FOR: Duration = Duration::from_secs(60);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The tag with the number of loaded records, which are those with the lowest keys.
const LOADED: &str = "bench-loaded";

impl Store {
    /// Creates the groups and the service that are missing. Returns for each group the number of records that it needs, and how
    /// many of them an earlier run has loaded.
    ///
    /// # Errors
    /// `Invalid` if a group with this name has another schema; the error of the server.
    pub async fn prepare(&self) -> Result<Vec<GroupLoad>, Error> {
        let mut fillings = Vec::new();
        for index in 0..self.workload.groups.len() {
            let request = self.create_request(index);
            let group = match self.client().create_feature_group(request.clone()).await {
                Ok(created) => created.into_inner(),
                Err(status) if kind_of_status(&status) == ErrorKind::InUse => self.describe(&request.name).await?,
                Err(status) => return Err(error(&status)),
            };
            check_same_schema(&request, &group)?;
            let loaded = group.tags.get(LOADED).and_then(|count| count.parse().ok()).unwrap_or(0);
            let entities = self.workload.groups[index].entities;
            fillings.push(GroupLoad { group: index, name: request.name, entities, loaded });
        }
        if self.settings.read_api == ReadApi::Service {
            self.create_service().await?;
        }
        Ok(fillings)
    }

    async fn create_service(&self) -> Result<(), Error> {
        let (name, description) = (self.service_name(), format!("created by granary bench {}", self.workload.id));
        let request = CreateFeatureServiceRequest { name, selections: self.selections(), description };
        match self.client().create_feature_service(request).await {
            Err(status) if kind_of_status(&status) != ErrorKind::InUse => Err(error(&status)),
            _ => Ok(()),
        }
    }

    pub(super) async fn describe(&self, name: &str) -> Result<FeatureGroup, Error> {
        let request = DescribeFeatureGroupRequest { name: name.to_owned() };
        let answer = self.client().describe_feature_group(request).await;
        Ok(answer.map_err(|status| error(&status))?.into_inner())
    }

    fn create_request(&self, index: usize) -> CreateFeatureGroupRequest {
        let feature = |(name, kind): (String, granary_proto::v1::FeatureType)| Feature {
            name,
            r#type: kind.into(),
            ..Feature::default()
        };
        CreateFeatureGroupRequest {
            name: self.group_name(index),
            features: self.workload.groups[index].features().into_iter().map(feature).collect(),
            record_identifier_feature: IDENTIFIER.to_owned(),
            event_time_feature: EVENT_TIME.to_owned(),
            online: Some(OnlineConfig::default()),
            offline: Some(OfflineConfig::default()),
            description: format!("created by granary bench {}", self.workload.id),
            ..CreateFeatureGroupRequest::default()
        }
    }

    /// Puts the records of a group from key `filling.loaded` on, and then stores their number in the group's tag.
    /// `progress` is called with the number of records in each batch.
    ///
    /// # Errors
    /// The error of the server, unless it is temporary.
    pub async fn load(&self, filling: &GroupLoad, progress: impl Fn(u64)) -> Result<(), Error> {
        let record_bytes = self.workload.groups[filling.group].record_bytes().max(1);
        let batch = (BATCH_BYTES / record_bytes).clamp(1, BATCH_RECORDS_MAX);
        let progress = &progress;
        let batches = (filling.loaded..filling.entities).step_by(usize::try_from(batch).unwrap_or(1)).map(|first| {
            let keys = first..(first + batch).min(filling.entities);
            async move {
                let count = keys.end - keys.start;
                self.put_all(filling.group, keys).await?;
                progress(count);
                Ok::<(), Error>(())
            }
        });
        stream::iter(batches).buffer_unordered(BATCHES_IN_FLIGHT).try_collect::<Vec<()>>().await?;
        let set = HashMap::from([(LOADED.to_owned(), filling.entities.to_string())]);
        let request = UpdateTagsRequest { feature_group: filling.name.clone(), set, remove: Vec::new() };
        self.client().update_tags(request).await.map_err(|status| error(&status))?;
        Ok(())
    }

    /// Puts these records until all are acknowledged. Retries only errors that guarantee that nothing was written.
    async fn put_all(&self, group: usize, keys: std::ops::Range<u64>) -> Result<(), Error> {
        let mut pending: Vec<u64> = keys.collect();
        let (retry_until, mut backoff) = (self.runtime.instant() + RETRY_FOR, Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
        loop {
            let now = self.runtime.now_nanos();
            let entries = pending.iter().map(|&key| self.put_request(group, key, 0, now)).collect();
            let answer = self.client().batch_write_record(BatchWriteRecordRequest { entries }).await;
            let error = match answer.map_err(|status| error(&status)) {
                Ok(answer) => {
                    let errors = answer.into_inner().errors;
                    pending = errors.iter().map(|error| pending[error.entry as usize]).collect();
                    let passes = |code: &str| may_retry(kind_of_code(code));
                    match errors.iter().find(|error| !passes(&error.code)).or(errors.first()) {
                        None => return Ok(()),
                        Some(error) => Error::new(kind_of_code(&error.code), error.message.clone()),
                    }
                }
                Err(error) => error,
            };
            if !may_retry(error.kind) || self.runtime.instant() >= retry_until {
                return Err(error);
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }
}

/// The records that a feature group needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLoad {
    /// The index of the group.
    pub group: usize,
    /// Its full name.
    pub name: String,
    /// The number of records that it needs, which have the lowest keys.
    pub entities: u64,
    /// The number of records that an earlier run has loaded, which have the lowest keys.
    pub loaded: u64,
}

fn may_retry(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Overloaded | ErrorKind::Unavailable)
}

fn error(status: &Status) -> Error {
    Error::new(kind_of_status(status), status.message())
}

/// Checks that an existing group was created for this workload and not for something else.
fn check_same_schema(wanted: &CreateFeatureGroupRequest, found: &FeatureGroup) -> Result<(), Error> {
    let features = |features: &[Feature]| {
        features.iter().map(|it| (it.name.clone(), it.r#type, it.collection)).collect::<Vec<_>>()
    };
    let differs = if found.record_identifier_feature != wanted.record_identifier_feature {
        "another record identifier"
    } else if found.event_time_feature != wanted.event_time_feature {
        "another event time"
    } else if features(&found.features) != features(&wanted.features) {
        "other features"
    } else if found.online.is_none() || found.offline.is_none() {
        "not both an online and an offline store"
    } else {
        return Ok(());
    };
    let name = &wanted.name;
    Err(Error::invalid(format!(
        "there is a feature group {name:?} with {differs}: delete it, or give another --prefix"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_without_effect_are_retried() {
        let retried: Vec<_> = ErrorKind::ALL.into_iter().filter(|&kind| may_retry(kind)).collect();
        assert_eq!(retried, [ErrorKind::Overloaded, ErrorKind::Unavailable]);
    }

    #[test]
    fn a_group_with_another_schema_is_rejected() {
        let feature = |name: &str, kind: i32| Feature { name: name.to_owned(), r#type: kind, ..Feature::default() };
        let wanted = CreateFeatureGroupRequest {
            name: "bench-x".to_owned(),
            features: vec![feature("entity", 1), feature("at", 3)],
            record_identifier_feature: "entity".to_owned(),
            event_time_feature: "at".to_owned(),
            ..CreateFeatureGroupRequest::default()
        };
        let right = FeatureGroup {
            features: wanted.features.clone(),
            record_identifier_feature: "entity".to_owned(),
            event_time_feature: "at".to_owned(),
            online: Some(OnlineConfig::default()),
            offline: Some(OfflineConfig::default()),
            ..FeatureGroup::default()
        };
        assert_eq!(check_same_schema(&wanted, &right), Ok(()));
        let wrong = [
            FeatureGroup { record_identifier_feature: "at".to_owned(), ..right.clone() },
            FeatureGroup { event_time_feature: "entity".to_owned(), ..right.clone() },
            FeatureGroup { features: vec![feature("entity", 2), feature("at", 3)], ..right.clone() },
            FeatureGroup { features: vec![feature("entity", 1)], ..right.clone() },
            FeatureGroup { offline: None, ..right },
        ];
        for found in wrong {
            let error = check_same_schema(&wanted, &found).expect_err("another shape");
            assert!(error.kind == ErrorKind::Invalid && error.message.contains("bench-x"), "{error}");
        }
    }
}
