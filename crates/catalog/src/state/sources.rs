//! Commands that define, control and delete sources.

use std::sync::Arc;

use granary_proto::internal::change_source::Change;
use granary_proto::internal::{AddPurge, DefineSource, DeleteGroup, DeleteSource, FormerTopic};
use granary_proto::v1::{Source, SourceDefinition, SourceReplay, SourceRun, TimestampRange};
use granary_types::names::check_no_other_case;
use granary_types::rejected_messages::RejectedMessages;
use granary_types::schedule::ViewInput;
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureGroupStatus};
use prost::Message;

use super::feature_groups::new_group;
use crate::sources::{SOURCE_PARTITIONS_MAX, last_purge_ms, unknown_source, writes_to};
use crate::{CatalogState, Error as CatalogError};

/// Each source takes three threads and some connections in every consumer.
const SOURCES_MAX: usize = 200;
const FORMER_TOPICS_MAX: usize = 200;
const DEFINITION_BYTES_MAX: usize = 64 << 10;

impl CatalogState {
    /// The sources, sorted by name.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources.values()
    }

    /// Creates a source with the group of its rejected messages, or gives a source another definition.
    pub(super) fn define_source(&mut self, command: &DefineSource) -> Result<(), Error> {
        let definition = command.definition.clone().ok_or_else(|| Error::invalid("a source needs a definition"))?;
        if definition.encoded_len() > DEFINITION_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the checked definition of a source has at most {DEFINITION_BYTES_MAX} bytes"
            )));
        }
        let mut source = match self.sources.get(&command.name) {
            Some(old) => redefined(old, definition)?,
            None => self.new_source(command, definition)?,
        };
        source.key_changed_at_ms = self.note_key(&source, command.now_ms);
        Arc::make_mut(&mut self.sources).insert(source.name.clone(), Arc::new(source));
        Ok(())
    }

    /// Each purge must follow the last purge, so that the lists in the warehouse form one chain.
    pub(super) fn add_purge(&mut self, purge: &AddPurge) -> Result<(), Error> {
        let AddPurge { feature_group: name, purged_at_ms, previous_ms } = purge;
        if !self.keeps_purges(name) {
            return Err(Error::new(ErrorKind::NotFound, format!("feature group {name:?} was dropped")));
        }
        if last_purge_ms(&self.source_inheritance, name) != *previous_ms || purged_at_ms <= previous_ms {
            return Err(Error::new(ErrorKind::Conflict, "the group was purged meanwhile, try again"));
        }
        Arc::make_mut(&mut self.source_inheritance).last_purges.insert(name.to_ascii_lowercase(), *purged_at_ms);
        let is_of_group = |source: &Source| source.definition().feature_group.eq_ignore_ascii_case(name);
        for source in Arc::make_mut(&mut self.sources).values_mut().filter(|it| is_of_group(it)).map(Arc::make_mut) {
            (source.purged_at_ms, source.revision) = (*purged_at_ms, source.revision + 1);
        }
        Ok(())
    }

    pub(super) fn forget_purges_unless_needed(&mut self, name: &str) {
        if !self.keeps_purges(name) {
            let (inheritance, name) = (Arc::make_mut(&mut self.source_inheritance), name.to_ascii_lowercase());
            inheritance.last_purges.remove(&name);
            inheritance.key_histories.remove(&name);
        }
    }

    fn keeps_purges(&self, name: &str) -> bool {
        self.groups_sharing_purges(name).next().is_some()
    }

    /// A group that is created again may read the same topic, so the purges of a name last until all its groups are dropped.
    pub(super) fn groups_sharing_purges(&self, name: &str) -> impl Iterator<Item = &Arc<FeatureGroup>> {
        let named = self.groups.values().filter(move |it| it.name.eq_ignore_ascii_case(name));
        named.filter(|it| it.takes_sources() && it.status != FeatureGroupStatus::Dropping)
    }

    fn distrust_timestamps(&mut self, reader: &SourceDefinition, ranges: &[TimestampRange]) {
        let sources = Arc::make_mut(&mut self.sources).values_mut();
        for source in sources.filter(|it| has_same_topic(it, reader)).map(Arc::make_mut) {
            source.untrusted_timestamps = TimestampRange::cover([&source.untrusted_timestamps, ranges].concat());
        }
    }

    /// What the present or the deleted sources of a topic have found.
    fn untrusted_timestamps(&self, reader: &SourceDefinition) -> Vec<TimestampRange> {
        let present = self.sources.values().find(|it| has_same_topic(it, reader)).map(|it| &it.untrusted_timestamps);
        let former = self.source_inheritance.former_topics.iter().find(|it| is_topic_of(it, reader));
        present.or(former.map(|it| &it.untrusted_timestamps)).cloned().unwrap_or_default()
    }

    fn remember_topic(&mut self, deleted: &Source) {
        if deleted.untrusted_timestamps.is_empty() {
            return;
        }
        let (topics, reader) = (&mut Arc::make_mut(&mut self.source_inheritance).former_topics, deleted.definition());
        topics.retain(|it| !is_topic_of(it, reader));
        topics.push(FormerTopic {
            connection: reader.connection.clone(),
            topic: reader.topic.clone(),
            untrusted_timestamps: deleted.untrusted_timestamps.clone(),
        });
        topics.drain(..topics.len().saturating_sub(FORMER_TOPICS_MAX));
    }

    fn new_source(&mut self, command: &DefineSource, definition: SourceDefinition) -> Result<Source, Error> {
        check_no_other_case("source", &command.name, self.sources.keys())?;
        if self.sources.len() >= SOURCES_MAX {
            return Err(Error::new(ErrorKind::LimitExceeded, format!("a cluster has at most {SOURCES_MAX} sources")));
        }
        let create = command
            .rejected_group
            .as_ref()
            .ok_or_else(|| Error::invalid("a source needs a group for rejected messages"))?;
        let target = self.live_group(&definition.feature_group)?;
        let features = target.schema.features().iter().map(|feature| feature.ordinal).collect();
        let origin = RejectedMessages {
            source: command.name.clone(),
            connection: definition.connection.clone(),
            target: ViewInput { group: target.id, name: target.name.clone(), features, is_direct: true },
        };
        let group = new_group(self.next_feature_group, create)?;
        let declared_retention_seconds = group.offline.as_ref().map(|_| command.retention_seconds);
        let group = FeatureGroup { rejected_messages: Some(Arc::new(origin)), declared_retention_seconds, ..group };
        let group = self.add_group(Arc::new(group), create)?;
        Ok(Source {
            purged_at_ms: last_purge_ms(&self.source_inheritance, &definition.feature_group),
            untrusted_timestamps: self.untrusted_timestamps(&definition),
            name: command.name.clone(),
            id: group.id.0,
            rejected_group: group.name.clone(),
            created_at_ms: create.now_ms,
            revision: 1,
            run: Some(SourceRun {
                number: 1,
                start: definition.start.clone(),
                requested_at_ms: create.now_ms,
                ..Default::default()
            }),
            definition: Some(definition),
            ..Source::default()
        })
    }

    pub(super) fn change_source(&mut self, id: u32, change: &Change) -> Result<(), Error> {
        let found = self.sources.values().find(|source| source.id == id);
        let mut source = Source::clone(found.ok_or_else(|| Error::new(ErrorKind::NotFound, "the source was deleted"))?);
        let (run, replay) = (source.run().clone(), source.replay.unwrap_or_default());
        match change {
            Change::SetPaused(true) => source.is_paused = true,
            Change::SetPaused(false) => (source.is_paused, source.stop_reason) = (false, String::new()),
            Change::Reset(new) if new.number == run.number + 1 => {
                let new = SourceRun { topic_id: run.topic_id, new_topic_runs: run.new_topic_runs, ..new.clone() };
                (source.run, source.stop_reason) = (Some(new), String::new());
                (source.unchecked_until_ms, source.missing_list_ms) = (0, 0);
            }
            Change::SetStart(start) if start.start_offsets.len() > SOURCE_PARTITIONS_MAX => {
                return Err(Error::invalid(format!(
                    "the topic of a source has at most {SOURCE_PARTITIONS_MAX} partitions"
                )));
            }
            Change::SetStart(start) if start.number == run.number && run.start_offsets.is_empty() => {
                source.run = Some(start.clone())
            }
            Change::Stop(stop) if stop.revision == source.revision => {
                // A resume accepts only the reason that it ends.
                if stop.unchecked_until_ms > 0 || !source.stop_reason.is_empty() {
                    (source.unchecked_until_ms, source.missing_list_ms) =
                        (stop.unchecked_until_ms, stop.missing_list_ms);
                }
                source.stop_reason.clone_from(&stop.reason);
            }
            Change::DistrustTimestamps(change) => {
                self.distrust_timestamps(source.definition(), &change.ranges);
                return Ok(());
            }
            Change::SetReplay(new) if is_next_replay(replay, *new) => source.replay = Some(*new),
            _ => return Err(Error::new(ErrorKind::Conflict, "the source was changed meanwhile, try again")),
        }
        source.revision += u64::from(!matches!(change, Change::SetReplay(_)));
        Arc::make_mut(&mut self.sources).insert(source.name.clone(), Arc::new(source));
        Ok(())
    }

    pub(super) fn delete_source(&mut self, command: &DeleteSource) -> Result<(), Error> {
        let mut changed = self.clone();
        let source =
            Arc::make_mut(&mut changed.sources).remove(&command.name).ok_or_else(|| unknown_source(&command.name))?;
        changed.delete_group(&DeleteGroup { name: source.rejected_group.clone(), now_ms: command.now_ms })?;
        changed.remember_topic(&source);
        changed.note_end_of_key(source.definition(), command.now_ms);
        *self = changed;
        Ok(())
    }

    /// Rejects the deletion of a group that a source writes to, and the drop of a `feature` that a source names.
    pub(super) fn check_no_source_writes(&self, group: &FeatureGroup, feature: Option<&Feature>) -> Result<(), Error> {
        let Some(source) = self.sources.values().find(|source| writes_to(source, group, feature)) else {
            return Ok(());
        };
        let part = feature.map(|feature| format!("feature {:?} of ", feature.name)).unwrap_or_default();
        let message = format!(
            "{part}feature group {:?} is written by the source {:?}: change or delete the source first",
            group.name, source.name
        );
        Err(Error::new(ErrorKind::InUse, message))
    }

    pub(super) fn load_sources(&mut self, wire: &[Source]) -> Result<(), CatalogError> {
        if let Some(source) = wire.iter().find(|source| source.definition.is_none() || source.run.is_none()) {
            return Err(CatalogError::Inconsistent(format!(
                "source {:?} lacks its definition or its run",
                source.name
            )));
        }
        self.sources = Arc::new(wire.iter().map(|source| (source.name.clone(), Arc::new(source.clone()))).collect());
        Ok(())
    }
}

fn has_same_topic(source: &Source, other: &SourceDefinition) -> bool {
    (&source.definition().connection, &source.definition().topic) == (&other.connection, &other.topic)
}

fn is_topic_of(former: &FormerTopic, reader: &SourceDefinition) -> bool {
    (&former.connection, &former.topic) == (&reader.connection, &reader.topic)
}

/// The offsets in the shards belong to one topic and one group.
fn redefined(old: &Source, definition: SourceDefinition) -> Result<Source, Error> {
    let fixed = |it: &SourceDefinition| {
        [("group", it.feature_group.clone()), ("connection", it.connection.clone()), ("topic", it.topic.clone())]
    };
    if let Some(((part, value), _)) =
        fixed(old.definition()).into_iter().zip(fixed(&definition)).find(|(old, new)| old != new)
    {
        return Err(Error::invalid(format!(
            "the {part} of a source cannot be changed from {value:?}: define a source with a new name"
        )));
    }
    Ok(Source { definition: Some(definition), revision: old.revision + 1, ..old.clone() })
}

/// A replay is asked for, and then done. A later request replaces a replay that is not done.
fn is_next_replay(old: SourceReplay, new: SourceReplay) -> bool {
    if new.is_done { new.number == old.number && !old.is_done } else { new.number == old.number + 1 }
}
