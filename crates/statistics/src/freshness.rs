//! The ages of the online records and of the values that were served, and the expectations of freshness.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_placement::SLOT_COUNT;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::shard_list_response::Result as Listed;
use granary_proto::internal::{ListedRecord, OwnedSlots, Projection, RecordPosition, ShardListRequest, ShardListed};
use granary_proto::v1::{ExpectationState, FeatureGroupProfile, RecordTimes, ServedFreshness};
use granary_transport::ChannelPool;
use granary_types::expectation::Rule;
use granary_types::{FeatureGroup, ShardId, Slot};

use crate::baselines::Reader;
use crate::served::{CALL_TIMEOUT, ServedSample};

/// About so many records are sampled, but at least the second number in each shard.
const RECORDS_MAX: u32 = 3_000;
const SHARD_RECORDS_MIN: u32 = 100;
/// Enough to pass all slots of a small group.
const SHARD_PAGES_MAX: usize = 5;
/// Enough for a group of 400 million records.
const SLOT_RECORDS_MAX: u32 = 100_000;
const SLOT_PAGES_MAX: usize = 20;

/// Lists the event times of a group's online records.
pub(crate) struct RecordLister<'a> {
    pub(crate) channels: &'a ChannelPool,
    pub(crate) catalog: &'a CatalogView,
    pub(crate) group: &'a FeatureGroup,
    pub(crate) now_nanos: u64,
}

impl RecordLister<'_> {
    /// A slot has the records with one hash, so whole slots are a uniform sample. A part of a slot is not, because a slot is sorted by
    /// identifier. `None` without records, or if no shard responds.
    pub(crate) async fn sample(&self) -> Option<RecordTimes> {
        self.group.online.as_ref().filter(|_| self.group.view.is_none())?;
        let records_max = SHARD_RECORDS_MIN.max(RECORDS_MAX / self.catalog.shards().len().max(1) as u32);
        let requests = self.catalog.shards().iter().map(|shard| self.request(shard.id, 0..SLOT_COUNT, records_max));
        let pages = join_all(requests.map(|request| self.list(request, SHARD_PAGES_MAX)).collect::<Vec<_>>()).await;
        let is_sample = pages.iter().any(|page| page.as_ref().is_none_or(|page| page.end.is_some()));
        let (mut times_us, slot_of) =
            (Vec::new(), |position: &Option<RecordPosition>| position.as_ref().map(|it| it.slot));
        for ShardListed { records, end } in pages.iter().flatten() {
            times_us.extend(records.iter().filter(|it| slot_of(&it.place) != slot_of(end)).filter_map(event_us));
        }
        if times_us.is_empty() && is_sample {
            times_us = self.first_slot().await?;
        }
        times_us.sort_unstable_by(|one, other| other.cmp(one));
        let sampled_records = times_us.len() as u64;
        (sampled_records > 0).then(|| RecordTimes {
            sampled_records,
            is_sample,
            percentiles_us: percentiles(&times_us),
        })
    }

    /// For a group whose slots are larger than the first pages.
    async fn first_slot(&self) -> Option<Vec<i64>> {
        let listed =
            self.list(self.request(self.catalog.shard_of(Slot(0))?.0, 0..1, SLOT_RECORDS_MAX), SLOT_PAGES_MAX).await?;
        listed.end.is_none().then(|| listed.records.iter().filter_map(event_us).collect())
    }

    /// A shard ends a page after a bounded amount of work, so this goes on until the request has its records.
    async fn list(&self, mut request: ShardListRequest, pages_max: usize) -> Option<ShardListed> {
        let mut records = Vec::new();
        for _ in 0..pages_max {
            let page = self.page(request.clone()).await?;
            (request.after, request.records_max) =
                (page.end, request.records_max.saturating_sub(page.records.len() as u32));
            records.extend(page.records);
            if request.after.is_none() || request.records_max == 0 {
                break;
            }
        }
        Some(ShardListed { records, end: request.after })
    }

    fn request(&self, shard: ShardId, slots: Range<u16>, records_max: u32) -> ShardListRequest {
        let mut by_epoch = BTreeMap::<u64, Vec<u32>>::new();
        for slot in slots {
            if let Some((_, epoch)) = self.catalog.shard_of(Slot(slot)).filter(|(owner, _)| *owner == shard) {
                by_epoch.entry(epoch.0).or_default().push(slot.into());
            }
        }
        ShardListRequest {
            shard: shard.0,
            slots: by_epoch.into_iter().map(|(epoch, slots)| OwnedSlots { epoch, slots }).collect(),
            feature_group: self.group.id.0,
            records_max,
            now_nanos: self.now_nanos,
            rows: Some(Projection { ordinals: vec![self.group.event_time.0.into()] }),
            ..ShardListRequest::default()
        }
    }

    /// Asks one replica after the other, until the leader responds.
    async fn page(&self, request: ShardListRequest) -> Option<ShardListed> {
        for replica in &self.catalog.shard(ShardId(request.shard))?.replicas {
            let mut client = ShardClient::new(self.channels.get(self.catalog.node_address(replica.node)?).ok()?)
                .max_decoding_message_size(MESSAGE_LEN_MAX);
            if let Ok(Ok(response)) = tokio::time::timeout(CALL_TIMEOUT, client.list(request.clone())).await
                && let Some(Listed::Listed(page)) = response.into_inner().result
            {
                return Some(page);
            }
        }
        None
    }
}

fn event_us(record: &ListedRecord) -> Option<i64> {
    Some(record.row.as_ref()?.event_seconds * 1_000_000)
}

/// `None` if no read of the reader was sampled.
pub(crate) fn served_freshness(sample: &ServedSample, reader: &Reader) -> Option<ServedFreshness> {
    let reads: Vec<_> = sample.of_reader(reader.id).collect();
    let found = reads.iter().filter(|read| !read.row.is_empty());
    let mut ages: Vec<u64> =
        found.map(|read| (read.read_at_us / 1_000_000 - read.event_seconds).max(0).cast_unsigned()).collect();
    ages.sort_unstable();
    let expired = reads.iter().filter(|read| read.is_expired).count();
    Some(ServedFreshness {
        feature_service: reader.service.clone(),
        role: reader.role.clone(),
        sampled_reads: reads.len() as u64,
        first_read_us: reads.last()?.read_at_us,
        last_read_us: reads.first()?.read_at_us,
        not_found_share: (reads.len() - ages.len() - expired) as f64 / reads.len() as f64,
        expired_share: expired as f64 / reads.len() as f64,
        age_percentiles_seconds: percentiles(&ages),
    })
}

/// As by SQL's `percentile_disc`.
fn percentiles<T: Copy>(sorted: &[T]) -> Vec<T> {
    (0..=100)
        .filter_map(|percent| sorted.get((percent * sorted.len()).div_ceil(100).saturating_sub(1)).copied())
        .collect()
}

/// Judges the expectations of freshness in a profile as of `now_us`, which may be long after it was computed.
pub fn judge_freshness(group: &FeatureGroup, profile: &mut FeatureGroupProfile, now_us: i64) {
    for expectation in &group.expectations.list {
        let Some((state, observed)) = judge(&expectation.rule, profile, now_us) else { continue };
        for result in profile.expectations.iter_mut().filter(|result| result.expectation == expectation.text) {
            (result.state, result.observed) = (state.into(), observed.clone());
        }
    }
}

fn judge(rule: &Rule, profile: &FeatureGroupProfile, now_us: i64) -> Option<(ExpectationState, String)> {
    let of_records = |percent: u8| profile.records.as_ref()?.age_seconds(percent.into(), now_us);
    let state = |seconds, most| ExpectationState::of(Duration::from_secs(seconds) <= most);
    let newest = profile.newest_event_us.map(|newest_us| ((now_us - newest_us) / 1_000_000).max(0).cast_unsigned());
    Some(match (rule, newest) {
        (Rule::Freshness(_), None) => (ExpectationState::Failed, "there is no event".to_owned()),
        (Rule::Freshness(most), Some(newest)) => {
            let median = of_records(50).filter(|median| (newest..*median).contains(&most.as_secs()));
            let others = median.map(|it| format!(", but half of the online records are at least {} old", age_text(it)));
            (
                state(newest, *most),
                format!("the newest event is {} old{}", age_text(newest), others.unwrap_or_default()),
            )
        }
        (Rule::RecordAge(percent, most), _) => match of_records(*percent) {
            Some(age) => (
                state(age, *most),
                format!("the {percent}% quantile of the ages of the online records is {}", age_text(age)),
            ),
            None => (ExpectationState::Unknown, "no online record was seen".to_owned()),
        },
        _ => return None,
    })
}

/// An age in its two largest units.
pub fn age_text(seconds: u64) -> String {
    let text = humantime::format_duration(Duration::from_secs(seconds)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}
