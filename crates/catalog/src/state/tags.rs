//! The command that changes the tags of feature groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_proto::internal::UpdateTags;
use granary_proto::v1::UpdateTagsRequest;
use granary_types::feature_group::{TAG_COUNT_MAX, TAG_KEY_LEN_MAX, TAG_VALUE_LEN_MAX};
use granary_types::{Error, FeatureGroup};

use super::updates::change_entries;
use crate::CatalogState;

impl CatalogState {
    /// Sets and removes tags. Removing a tag that does not exist changes nothing.
    pub(super) fn update_tags(&mut self, command: &UpdateTags) -> Result<Arc<FeatureGroup>, Error> {
        let request =
            command.request.as_ref().ok_or_else(|| Error::invalid("an update of tags needs a feature group"))?;
        // Policies read tags, so all versions of a view have the same tags.
        let named = Arc::clone(self.live_group(&request.feature_group)?);
        let (mut tags, mut changed) = (named.tags.clone(), self.clone());
        change_tags(&mut tags, request)?;
        for group in self.named_versions(&named.name)? {
            changed.change_group(FeatureGroup { tags: tags.clone(), ..group })?;
        }
        *self = changed;
        Ok(Arc::clone(&self.groups[&named.id]))
    }
}

pub(super) fn change_tags(tags: &mut BTreeMap<String, String>, request: &UpdateTagsRequest) -> Result<(), Error> {
    let fits = |(key, value): (&String, &String)| {
        (1..=TAG_KEY_LEN_MAX).contains(&key.chars().count()) && value.chars().count() <= TAG_VALUE_LEN_MAX
    };
    if !request.set.iter().all(fits) {
        return Err(Error::invalid(format!(
            "a tag's key must have 1 to {TAG_KEY_LEN_MAX} characters, and its value at most {TAG_VALUE_LEN_MAX}"
        )));
    }
    change_entries("tag", tags, &request.set, &request.remove, TAG_COUNT_MAX)
}
