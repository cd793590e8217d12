//! Compares the cells of a view with what a training set computes from the table, while writes go on.
//!
//! A cell is read together with its shard's cursors, so exactly the same events are taken from the table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_proto::internal::view_request::Call;
use granary_proto::internal::{EntityCell, ListCells, ReadCells};
use granary_proto::v1::{VerifyFeatureViewResponse, ViewDifference};
use granary_row::ValueRef;
use granary_types::computed::WindowView;
use granary_types::{Error, ErrorKind, EventTime, FeatureGroup, FeatureValue, ShardId};
use granary_windows::{Cell, CellReader, Layout, RangeAggregate, RangeAggregates, SECOND, record_hash};

use crate::client::ViewClient;
use crate::source::{Offsets, Source, TableEvent, is_after};

/// The most cells of one call, during which the shard applies nothing.
const CELLS_PER_CALL: usize = 16;

const EXAMPLES_MAX: usize = 100;

/// What the online store has for one entity.
struct Served {
    cut_off: i64,
    cursors: Arc<Offsets>,
    /// The text of each aggregate's value.
    values: Vec<String>,
}

/// Compares a sample of a view's entities.
pub struct Verifier<'a> {
    client: &'a ViewClient<'a>,
    group: &'a FeatureGroup,
    view: &'a WindowView,
    layout: Layout,
    source: &'a dyn Source,
    /// The entities that no comparison has found to be equal yet.
    entities: BTreeMap<ShardId, Vec<EntityCell>>,
    /// The time of the table's newest event.
    newest: i64,
}

impl std::fmt::Debug for Verifier<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier").field("view", &self.group.name).finish_non_exhaustive()
    }
}

impl<'a> Verifier<'a> {
    /// Chooses about `count` random entities of the table, and as many entities of the online store.
    ///
    /// # Errors
    /// Those of the shards and of the table.
    pub async fn sample(
        client: &'a ViewClient<'a>,
        group: &'a FeatureGroup,
        view: &'a WindowView,
        source: &'a dyn Source,
        count: usize,
    ) -> Result<Self, Error> {
        let mut verifier =
            Self { client, group, view, layout: Layout::of(view), source, entities: BTreeMap::new(), newest: 0 };
        (verifier.entities, verifier.newest) = verifier.choose(count).await?;
        Ok(verifier)
    }

    /// Compares the entities, and keeps only those that differ. A correction that no repair has seen yet is a
    /// difference.
    ///
    /// # Errors
    /// `Unavailable` if the view is not ready; those of the shards and of the table.
    pub async fn compare(&mut self) -> Result<VerifyFeatureViewResponse, Error> {
        let mut served = BTreeMap::new();
        for (shard, entities) in std::mem::take(&mut self.entities) {
            for cells in entities.chunks(CELLS_PER_CALL) {
                served.extend(self.read(shard, cells.to_vec(), self.newest).await?);
            }
        }
        let served: Vec<_> = served.into_iter().collect();
        let computed = self.compute(&served).await?;
        self.keep_differences(&served, &computed)
    }

    fn now(&self) -> i64 {
        self.client.runtime.now_nanos().cast_signed()
    }

    /// Also returns the time of the table's newest event.
    async fn choose(&self, count: usize) -> Result<(BTreeMap<ShardId, Vec<EntityCell>>, i64), Error> {
        let (table, salt) = (self.source.open().await?, self.client.runtime.random_id() as u64);
        let newest = table.time_range().await?.map_or(i64::MAX, |(_, newest)| newest).min(self.now());
        let mut lowest = BTreeSet::new();
        let mut offer = |TableEvent { entity, .. }: TableEvent<'_>| {
            lowest.insert((record_hash(entity.as_bytes()).wrapping_mul(salt | 1), entity.to_owned()));
            if lowest.len() > count {
                lowest.pop_last();
            }
            Ok(())
        };
        table.events(self.layout.longest_window().tail(newest), &mut offer).await?;
        let (mut by_shard, shards) = (BTreeMap::new(), self.client.shards());
        for shard in &shards {
            let mut listed = self.client.call(*shard, self.group.id, Call::List(ListCells::default())).await?.cells;
            listed.truncate(count.div_ceil(shards.len()));
            by_shard.insert(*shard, listed);
        }
        for (_, entity) in lowest {
            let (slot, shard) = self.client.locate(entity.as_bytes())?;
            by_shard.entry(shard).or_default().push(EntityCell {
                slot,
                entity: entity.into(),
                cell: bytes::Bytes::new(),
            });
        }
        Ok((by_shard, newest))
    }

    /// The cut-off is now, or just after the `newest` event if that is earlier.
    async fn read(&self, shard: ShardId, cells: Vec<EntityCell>, newest: i64) -> Result<Vec<(String, Served)>, Error> {
        let response = self.client.call(shard, self.group.id, Call::Read(ReadCells { cells })).await?;
        let not_ready = || Error::new(ErrorKind::Unavailable, format!("the view is not ready in shard {shard}"));
        let state = response.state.filter(|state| state.is_ready).ok_or_else(not_ready)?;
        let (cursors, count) = (Arc::new(response.reply.unwrap_or_default().cursors), self.view.aggregates.len());
        let (mut reader, mut values) = (CellReader::new(&self.layout, 0..count), vec![None; count]);
        let served = |it: &EntityCell| {
            let cell = Cell::decode(&self.layout, &it.cell)?;
            let cut_off =
                cell.present_cut_off(self.now().min(newest.max(cell.newest().unwrap_or(newest)) + SECOND), i64::MAX);
            let values = match reader.read(&cell, cut_off, state.complete_from, &mut values) {
                Ok(()) => values.iter().map(|value| text(value.as_ref())).collect(),
                Err(error) => vec![format!("error: {error}"); count],
            };
            Ok((
                String::from_utf8_lossy(&it.entity).into_owned(),
                Served { cut_off, cursors: Arc::clone(&cursors), values },
            ))
        };
        response.cells.iter().map(served).collect()
    }

    /// The aggregates of the entities, which are sorted, from the table.
    async fn compute(&self, served: &[(String, Served)]) -> Result<Vec<RangeAggregate>, Error> {
        let cut_offs: Vec<_> = served.iter().map(|(_, served)| served.cut_off).collect();
        let mut all = RangeAggregates::new(&self.layout, &cut_offs);
        let mut add = |found: TableEvent<'_>| {
            if let Ok(index) = served.binary_search_by_key(&found.entity, |(entity, _)| entity)
                && !is_after(found.position, &served[index].1.cursors)
            {
                all.add(&(index..index + 1), &(i64::MIN..i64::MAX), &found.event)?;
            }
            Ok(())
        };
        if let Some(first) = cut_offs.iter().min() {
            self.source.wait_until_flushed().await?;
            self.source.open().await?.events(self.layout.longest_window().tail(*first), &mut add).await?;
        }
        Ok(all.finish())
    }

    fn keep_differences(
        &mut self,
        served: &[(String, Served)],
        computed: &[RangeAggregate],
    ) -> Result<VerifyFeatureViewResponse, Error> {
        let mut response = VerifyFeatureViewResponse { compared_entities: served.len() as u64, ..Default::default() };
        let features = &self.group.schema.features()[self.view.keys.len()..];
        for (index, (entity, Served { cut_off, values, .. })) in served.iter().enumerate() {
            let before = response.differences.len();
            for ((feature, served), aggregate) in features.iter().zip(values.iter().cloned()).zip(computed) {
                let expected = text(aggregate.values(index..index + 1)[0].as_ref());
                if served != expected {
                    let cut_off = EventTime::from_nanos((*cut_off).into())?.to_string();
                    response.differences.push(ViewDifference {
                        entity: entity.clone(),
                        feature: feature.name.clone(),
                        cut_off,
                        served,
                        expected,
                    });
                }
            }
            if response.differences.len() > before {
                let (slot, shard) = self.client.locate(entity.as_bytes())?;
                self.entities.entry(shard).or_default().push(EntityCell {
                    slot,
                    entity: entity.clone().into(),
                    cell: bytes::Bytes::new(),
                });
                response.different_entities += 1;
            }
            response.differences.truncate(EXAMPLES_MAX);
        }
        Ok(response)
    }
}

/// Different numbers have different texts.
fn text(value: Option<&FeatureValue>) -> String {
    value.map_or_else(|| "null".to_owned(), |value| ValueRef::from(value).text())
}
