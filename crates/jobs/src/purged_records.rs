//! The lists of purged records, by which sources skip the older messages of these records (`docs/internals/adr/0060-sources.md`).
//!
//! Each purge of a group with a source leaves one object, whose name begins with the time of the purge.

use futures::TryStreamExt;
use granary_auth::{Action, Caller};
use granary_proto::internal::change_source::Change;
use granary_proto::v1::{ListPurgedRecordsRequest, ListPurgedRecordsResponse, PurgedRecords};
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use object_store::{ObjectMeta, ObjectStoreExt};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::job::RunningJob;
use crate::{Context, Error};

/// A record takes 8 bytes here, and 16 bytes in a consumer.
const KEPT: Limit = Limit { purges: 10_000, bytes: 16_200_000 };
const PAGE: Limit = Limit { purges: 100, bytes: 1 << 20 };

struct Limit {
    purges: usize,
    bytes: u64,
}

impl Limit {
    /// How many of the first objects fit.
    fn count<'a>(&self, objects: impl Iterator<Item = &'a ObjectMeta>) -> usize {
        let sums = objects.take(self.purges).scan(0, |sum, object| {
            *sum += object.size;
            Some(*sum)
        });
        sums.take_while(|sum| *sum <= self.bytes).count()
    }
}

impl Context {
    /// Tells the sources of a group that some records are about to be erased.
    pub(crate) async fn tell_sources(
        &self,
        job: &RunningJob,
        group: &FeatureGroup,
        records: &[String],
    ) -> Result<(), Error> {
        let sources = self.sources_of(group);
        if sources.is_empty() {
            return Ok(());
        }
        let purged_at_ms = self.runtime.now_millis();
        let list = PurgedRecords { purged_at_ms, hashes: records.iter().map(|it| xxh3_64(it.as_bytes())).collect() };
        let name = format!("{purged_at_ms:020}-{}", job.state.borrow().id);
        let path = self.warehouse.purged_records_directory(group)?.join(name);
        self.warehouse.object_store().put(&path, list.encode_to_vec().into()).await?;
        let router = self.router.for_caller(job.caller.clone());
        for source in sources {
            match router.record_source_change(source, Change::SetPurgedAtMs(purged_at_ms)).await {
                Err(error) if error.kind != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        let lists = self.lists_of(group).await?;
        self.delete_lists(&lists[..lists.len() - KEPT.count(lists.iter().rev())]).await
    }

    /// The ids of the sources that write to a group.
    pub(crate) fn sources_of(&self, group: &FeatureGroup) -> Vec<u32> {
        let catalog = self.catalog.borrow();
        catalog.sources().filter(|it| it.definition().feature_group_id == group.id.0).map(|it| it.id).collect()
    }

    pub(crate) async fn list_purged_records(
        &self,
        caller: &Caller,
        ListPurgedRecordsRequest { feature_group, page_token }: ListPurgedRecordsRequest,
    ) -> Result<ListPurgedRecordsResponse, Error> {
        let group = self.query.current_group(caller, Action::PurgeRecord, &feature_group).await?;
        let (mut lists, mut response) = (self.lists_of(&group).await?, ListPurgedRecordsResponse::default());
        lists.retain(|it| it.location.filename() > Some(&page_token));
        let (page, later) = lists.split_at(PAGE.count(lists.iter()));
        for ObjectMeta { location, .. } in page {
            let bytes = self.warehouse.object_store().get(location).await?.bytes().await?;
            let damaged = |error| ApiError::new(ErrorKind::Corrupt, format!("decode {location}: {error}"));
            response.purges.push(PurgedRecords::decode(bytes).map_err(damaged)?);
        }
        if let Some(last) = page.last().filter(|_| !later.is_empty()) {
            last.location.filename().unwrap_or_default().clone_into(&mut response.next_page_token);
        }
        Ok(response)
    }

    pub(crate) async fn forget_purged_records(&self, group: &FeatureGroup) -> Result<(), Error> {
        self.delete_lists(&self.lists_of(group).await?).await
    }

    /// The oldest first.
    async fn lists_of(&self, group: &FeatureGroup) -> Result<Vec<ObjectMeta>, Error> {
        let directory = self.warehouse.purged_records_directory(group)?;
        let mut lists: Vec<_> = self.warehouse.object_store().list(Some(&directory)).try_collect().await?;
        lists.sort_unstable_by(|one, other| one.location.cmp(&other.location));
        Ok(lists)
    }

    async fn delete_lists(&self, lists: &[ObjectMeta]) -> Result<(), Error> {
        for list in lists {
            match self.warehouse.object_store().delete(&list.location).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
