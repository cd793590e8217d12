//! Plans the statement of a feature group.

use std::sync::Arc;

use granary_catalog::check_new;
use granary_expressions::Scope;
use granary_proto::internal::meta_command::Command;
use granary_proto::signature::key_name;
use granary_proto::v1::FeatureAdditions;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::feature_group::ADDITION_COUNT_MAX;
use granary_types::{Error, FeatureGroup};

use super::rehearsal::{CREATE, Rehearsal, UPDATE, with_details};
use crate::definitions::group::{feature_to_wire, parse};
use crate::definitions::scope::find_feature;
use crate::definitions::statement::Statement;

impl Rehearsal<'_> {
    pub(super) fn define_group(&mut self, statement: &Statement<'_>) -> Result<(), Error> {
        let (request, locate) = (parse(statement)?, |error| statement.named.locate(error));
        let wanted = self.creation(&request, 0).and_then(|it| check_new(&it)).map_err(locate)?;
        let (action, mut details) = match self.existing(statement)? {
            Some(present) => {
                check_fixed_parts(statement, &present, &wanted)?;
                (UPDATE, self.add_features(statement, &present, &wanted)?)
            }
            None => {
                self.run_at_free_location(|it, later| it.creation(&request, later).map(Command::CreateFeatureGroup))
                    .map_err(locate)?;
                (CREATE, vec![format!("features: {}, key: {}", request.features.len(), key_name(&wanted, "", ""))])
            }
        };
        details.extend(self.set_properties(statement)?);
        self.note(statement, action, with_details(details))?;
        let mut group = self.newest(&statement.name).expect("the group was created");
        let surplus: Vec<_> = group
            .schema
            .features()
            .iter()
            .filter(|it| wanted.schema.by_name(&it.name).is_none())
            .map(|it| it.ordinal)
            .collect();
        if self.scope != Scope::Statements && !surplus.is_empty() {
            Arc::make_mut(&mut group).schema = group.schema.without(&surplus, false)?;
            self.expectations(statement, &group)?;
        }
        let ordinals =
            wanted.schema.features().iter().filter_map(|it| Some((group.id, group.schema.by_name(&it.name)?.ordinal)));
        self.feature_order.extend(ordinals.zip(0..));
        self.defined.insert(group.name.to_lowercase(), group);
        Ok(())
    }

    fn add_features(
        &mut self,
        statement: &Statement<'_>,
        present: &FeatureGroup,
        wanted: &FeatureGroup,
    ) -> Result<Vec<String>, Error> {
        let mut added = Vec::new();
        for feature in wanted.schema.features() {
            match find_feature(present, &feature.name) {
                Ok(old)
                    if (&old.name, old.kind, old.collection) == (&feature.name, feature.kind, feature.collection) => {}
                Ok(old) => {
                    let advice = "and neither can be changed: add a feature with a new name";
                    let message =
                        format!("the feature has the name {:?} and the type {}, {advice}", old.name, old.type_name());
                    return Err(statement.list.at_name(&feature.name).error(message));
                }
                Err(_) => added.push(feature),
            }
        }
        for some in added.chunks(ADDITION_COUNT_MAX) {
            let features = some.iter().map(|feature| feature_to_wire(feature)).collect();
            let updated = self.update(present, Change::Additions(FeatureAdditions { features }));
            updated.map_err(|error| statement.list.at_name(&some[0].name).locate(error))?;
        }
        Ok(added.iter().map(|it| format!("add the feature {} {}", it.name, it.type_name())).collect())
    }
}

/// The settings of the offline store are compared only if the statement has them.
fn check_fixed_parts(statement: &Statement<'_>, present: &FeatureGroup, wanted: &FeatureGroup) -> Result<(), Error> {
    let given = &statement.options.offline;
    let [present, wanted] = [present, wanted].map(|group| {
        let offline = group.offline.clone().unwrap_or_default();
        let event_time =
            if group.uses_write_time { "the time of each write" } else { &group.event_time_feature().name };
        [
            ("key", true, key_name(group, "", "")),
            ("event time", true, event_time.to_owned()),
            ("option online", true, group.online.is_some().to_string()),
            ("option offline", true, group.offline.is_some().to_string()),
            ("granularity", given.granularity != 0, format!("{:?}", offline.granularity).to_lowercase()),
            ("location", !given.s3_uri.is_empty(), offline.s3_uri),
            ("table_format", !given.table_format.is_empty(), offline.table_format.unwrap_or("Default".to_owned())),
            ("kms_key", !given.kms_key_id.is_empty(), offline.kms_key_id.unwrap_or_default()),
        ]
    });
    match present.iter().zip(&wanted).find(|(old, new)| old.1 && old != new) {
        Some(((part, _, old), _)) => Err(statement.named.error(format!(
            "the {part} of a feature group cannot be changed from {old:?}: define a group with a new name"
        ))),
        None => Ok(()),
    }
}
