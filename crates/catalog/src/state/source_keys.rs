//! Notices when the messages of a topic get other record identifiers.
//!
//! Say that the record `7` is purged, and then the key of the source becomes `'user-' || id`. If an old message is read again, the
//! purge does not name its record `user-7`. So each source has the time of the last such change, and stops at such a message.

use std::sync::Arc;

use granary_proto::internal::{KeyHistory, TopicKey};
use granary_proto::v1::{Source, SourceDefinition};
use granary_types::FeatureGroup;
use xxhash_rust::xxh3::xxh3_64;

use crate::CatalogState;
use crate::sources::last_purge_ms;

/// For each name of a group. A topic that is forgotten counts as a change for all later sources.
const TOPICS_MAX: usize = 200;

impl CatalogState {
    /// Takes a group before it is added. The text `007` is one record for a String, and the record `7` for an Integral.
    pub(super) fn note_key_types(&mut self, group: &FeatureGroup) {
        let types = |it: &FeatureGroup| Vec::from_iter(it.key_features().map(|feature| feature.kind));
        let previous = self.groups_sharing_purges(&group.name).max_by_key(|it| it.id);
        // After an earlier change, the group with the other types may have been dropped, although its purges last.
        let history = self.source_inheritance.key_histories.get(&group.name.to_ascii_lowercase());
        let had_change = history.is_some_and(|it| it.changed_at_ms > 0);
        if group.takes_sources() && previous.is_some_and(|it| had_change || types(it) != types(group)) {
            let (history, now_ms) = self.key_history(&group.name, group.created_at_ms);
            history.changed_at_ms = now_ms;
        }
    }

    /// Takes a source before it is added or replaced, and returns its `key_changed_at_ms`.
    pub(super) fn note_key(&mut self, source: &Source, now_ms: u64) -> u64 {
        let definition = source.definition();
        let (key_hash, topic_hash) = (definition.key_hash, xxh3_64(definition.topic.as_bytes()));
        if self.sources.get(&source.name).is_some_and(|old| old.definition().key_hash == key_hash) {
            return source.key_changed_at_ms;
        }
        let is_other_key_in_use = self.sources.values().map(|it| it.definition()).any(|it| {
            (it.feature_group_id, &it.topic) == (definition.feature_group_id, &definition.topic)
                && it.key_hash != key_hash
        });
        let (history, now_ms) = self.key_history(&definition.feature_group, now_ms);
        let known = history.topics.extract_if(.., |it| it.topic_hash == topic_hash).next();
        let has_changed = is_other_key_in_use || known.is_some_and(|it| it.key_hash != key_hash);
        let changed_at_ms = if has_changed { now_ms } else { known.map_or(0, |it| it.changed_at_ms) };
        history.topics.push(TopicKey { topic_hash, key_hash, changed_at_ms });
        if history.topics.len() > TOPICS_MAX {
            history.topics.remove(0);
            history.changed_at_ms = now_ms;
        }
        changed_at_ms.max(history.changed_at_ms)
    }

    /// Takes a source that is deleted. If a later source of its topic has another key, both keys were in use until now.
    pub(super) fn note_end_of_key(&mut self, deleted: &SourceDefinition, now_ms: u64) {
        let (history, now_ms) = self.key_history(&deleted.feature_group, now_ms);
        let known = history.topics.iter_mut().find(|it| it.topic_hash == xxh3_64(deleted.topic.as_bytes()));
        if let Some(known) = known.filter(|it| it.key_hash != deleted.key_hash) {
            known.changed_at_ms = now_ms;
        }
    }

    /// Also returns the time of a change, which follows all purges and changes of the name even if the caller's clock is behind.
    fn key_history(&mut self, name: &str, now_ms: u64) -> (&mut KeyHistory, u64) {
        let inheritance = Arc::make_mut(&mut self.source_inheritance);
        let purged_at_ms = last_purge_ms(inheritance, name);
        let history = inheritance.key_histories.entry(name.to_ascii_lowercase()).or_default();
        let changed_at_ms = history.topics.iter().map(|it| it.changed_at_ms).fold(history.changed_at_ms, u64::max);
        (history, now_ms.max(purged_at_ms.max(changed_at_ms) + 1))
    }
}
