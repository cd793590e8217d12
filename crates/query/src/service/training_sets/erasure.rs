//! Takes purged records out of the rows of saved training sets (`docs/internals/adr/0030-erasure.md`).
//!
//! Before a table loses its rows, a note says which keys of the group and of its views these rows have gone into. After all tables
//! have lost them, each set removes or joins again its rows with these keys. So an interrupted purge forgets nothing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use futures::TryStreamExt;
use granary_auth::Caller;
use granary_proto::v1::SavedTrainingSet;
use granary_sql::cancellation::Cancellation;
use granary_types::{ApiError, ErrorKind, Feature, FeatureGroup, FeatureGroupStatus};
use granary_views::TableEvent;
use granary_windows::{Layout, record_hash};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use prost::Message;

use super::saved::reads_group;
use crate::joins::visit_events_of;
use crate::service::Inner;
use crate::tables::patches::records::Records;
use crate::{Error, ObsoleteRows};

/// An object of rows that no set names is deleted when it is this old. A younger object may be that of a set that is being saved.
const ORPHAN_AGE_MS: i64 = 3_600_000;

/// What the erasure of some rows of a table means for the sets that have read the table.
#[derive(Message)]
pub(super) struct Note {
    #[prost(uint32, tag = "1")]
    pub(super) group: u32,
    /// Whether the table has had no row of the records.
    #[prost(bool, tag = "2")]
    pub(super) found_nothing: bool,
    /// By the id of the group, and of each of its window views that is known.
    #[prost(btree_map = "uint32, message", tag = "3")]
    pub(super) keys: BTreeMap<u32, Keys>,
}

/// By the hashes of the keys.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Keys {
    #[prost(map = "fixed64, message", tag = "1")]
    pub(super) affected: HashMap<u64, CutOffs>,
}

/// The cut-offs at which a key has had values of erased rows, in microseconds.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct CutOffs {
    #[prost(int64, tag = "1")]
    pub(super) first: i64,
    #[prost(int64, tag = "2")]
    pub(super) last: i64,
    /// Whether the key itself is erased, at all cut-offs.
    #[prost(bool, tag = "3")]
    pub(super) is_erased: bool,
}

const ERASED: CutOffs = CutOffs { first: i64::MIN, last: i64::MAX, is_erased: true };

impl Inner {
    /// Must be called while the table still has the rows of `records`, which are canonical identifiers.
    pub(in crate::service) async fn note_erasure(
        &self,
        group: &Arc<FeatureGroup>,
        records: &[String],
    ) -> Result<(), Error> {
        let erased = Keys { affected: records.iter().map(|record| (record_hash(record.as_bytes()), ERASED)).collect() };
        let mut note = Note { group: group.id.0, found_nothing: false, keys: [(group.id.0, erased.clone())].into() };
        self.migrate_sets_with(&|set| reads_group(set, group.id.0)).await?;
        let mut sets = self.all_sets().await?;
        sets.retain(|set| reads_group(set, group.id.0) && set.rows_object != 0);
        // Users remove the files of deleted groups.
        if sets.is_empty() || group.status != FeatureGroupStatus::Created && !self.warehouse.has_objects(group).await? {
            return self.put_note(&note).await;
        }
        let (session, catalog) =
            (self.session(&Caller::trusted(), Cancellation::default())?, Arc::clone(&self.catalog.borrow()));
        let records = Records::of(erased.affected.keys().copied());
        let rows = session.read(session.table(group, None).await?.provider)?;
        note.found_nothing = rows.filter(records.contain(group.record_identifier_feature()))?.count().await? == 0;
        for view in catalog.groups_with_deleted().filter(|it| it.is_view_of(group.id)) {
            let (definition, mut keys) = (view.as_view()?, Keys::default());
            if definition.has_key_of(group) {
                keys = erased.clone();
            }
            let is_in_key = |part: &Feature| {
                definition.keys.iter().flat_map(|key| &key.variables).any(|it| it.ordinal == part.ordinal)
            };
            let has_identifier = group.key_features().all(is_in_key);
            let reach_us = Layout::of(definition).longest_window().reach() / 1_000 + 1;
            let mut add = |TableEvent { entity, event, .. }: TableEvent<'_>| {
                let first = event.order.time.div_euclid(1_000);
                let new = CutOffs { first, last: first + reach_us, is_erased: has_identifier };
                let known = keys.affected.entry(record_hash(entity.as_bytes())).or_insert(new);
                (known.first, known.last) = (known.first.min(new.first), known.last.max(new.last));
            };
            if !note.found_nothing && sets.iter().any(|set| set.view_ids.values().any(|id| *id == view.id.0)) {
                // A deleted view may read a feature that was dropped.
                if !definition.variables().all(|variable| variable.is_in(group)) {
                    continue;
                }
                visit_events_of(&self.joins, &session, (group, definition), records.clone(), &mut add).await?;
            } else if !note.found_nothing {
                continue;
            }
            note.keys.insert(view.id.0, keys);
        }
        self.put_note(&note).await
    }

    /// Must be called while the table of a scheduled view still has these rows. `records` are the purged identifiers.
    pub(in crate::service) async fn note_obsolete_rows(
        &self,
        view: &FeatureGroup,
        rows: &ObsoleteRows,
        records: &HashSet<&str>,
    ) -> Result<(), Error> {
        // Other people's labels may have a key that the view has lost, such as the shop whose only customer is erased.
        let names_record = |key: &str| {
            let parts = view.parse_identifier(key.to_owned()).and_then(|key| view.key_part_values(&key));
            let mut parts = parts.iter().flatten().filter_map(|(_, part)| part.text());
            records.contains(key) || parts.any(|part| records.contains(part.as_str()))
        };
        self.migrate_sets_with(&|set| reads_group(set, view.id.0)).await?;
        let cut_offs = rows.changed.iter().map(|key| {
            (
                record_hash(key.text.as_bytes()),
                CutOffs { first: key.from_us, last: i64::MAX, is_erased: key.is_gone && names_record(&key.text) },
            )
        });
        let keys = [(view.id.0, Keys { affected: cut_offs.collect() })].into();
        self.put_note(&Note { group: view.id.0, found_nothing: rows.changed.is_empty(), keys }).await
    }

    async fn put_note(&self, note: &Note) -> Result<(), Error> {
        let path = self.notes_directory()?.join(format!("{:032x}", self.runtime.random_id()));
        self.warehouse.object_store().put(&path, note.encode_to_vec().into()).await?;
        Ok(())
    }

    /// Applies all notes to all sets. Only one purge at a time may call this. Returns the names of the sets that are lost by it.
    pub(in crate::service) async fn erase_in_sets(&self) -> Result<Vec<String>, Error> {
        let (store, mut notes, mut lost) = (self.warehouse.object_store(), Vec::new(), Vec::new());
        let listed: Vec<ObjectMeta> = store.list(Some(&self.notes_directory()?)).try_collect().await?;
        for ObjectMeta { location, .. } in &listed {
            let damaged = |_| {
                ApiError::new(ErrorKind::Corrupt, format!("the note of a purge is damaged: remove it path={location}"))
            };
            notes.push(Note::decode(store.get(location).await?.bytes().await?).map_err(damaged)?);
        }
        for set in self.all_sets().await?.iter().filter(|set| set.rows_object != 0) {
            let notes: Vec<_> = notes.iter().filter(|note| reads_group(set, note.group)).collect();
            if !notes.is_empty()
                && let Err(reason) = Box::pin(self.erase_in_set(set, &notes)).await?
            {
                lost.push(self.lose_set(set, reason).await?.name);
            }
        }
        self.delete_unused_rows().await?;
        for note in &listed {
            self.delete_object(&note.location).await?;
        }
        Ok(lost)
    }

    /// Takes the rows from the sets that have read a group which is being dropped.
    pub(in crate::service) async fn lose_sets_of(&self, group: &FeatureGroup) -> Result<(), Error> {
        for set in
            self.all_sets().await?.iter().filter(|set| reads_group(set, group.id.0) && set.lost_because.is_empty())
        {
            self.lose_set(set, format!("feature group {:?} was dropped", group.name)).await?;
        }
        self.delete_unused_rows().await
    }

    /// Deletes what a process has left that died while it saved, changed or deleted a set.
    async fn delete_unused_rows(&self) -> Result<(), Error> {
        let objects: Vec<ObjectMeta> =
            self.warehouse.object_store().list(Some(&self.rows_directory()?)).try_collect().await?;
        let (sets, now_ms) = (self.all_sets().await?, self.runtime.now_millis().cast_signed());
        for ObjectMeta { location, last_modified, .. } in &objects {
            let is_of = |set: &&SavedTrainingSet| location.filename().is_some_and(|name| name.starts_with(&set.id));
            let is_unused =
                match sets.iter().filter(|set| set.rows_object != 0 || !set.lost_because.is_empty()).find(is_of) {
                    Some(set) => *location != self.rows_path(set, set.rows_object)?,
                    None => last_modified.timestamp_millis() < now_ms - ORPHAN_AGE_MS,
                };
            if is_unused {
                self.delete_object(location).await?;
            }
        }
        Ok(())
    }

    fn notes_directory(&self) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join("erasures"))
    }
}
