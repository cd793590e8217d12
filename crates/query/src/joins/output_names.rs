//! Names of the output columns of a join.
//!
//! A feature keeps its name if no other output column has the same name without regard to case. Otherwise its column is
//! called `<feature group>__<feature>`. If a group is joined several times, with different key columns such as buyer
//! and seller, it is called `<feature group>__<key column>__<feature>`. Columns of the spine always keep their names.

use std::collections::HashMap;

use arrow::datatypes::Schema;

use super::JoinedGroup;

/// Sets the output name of each feature.
pub(super) fn assign(spine: &Schema, groups: &mut [JoinedGroup]) {
    let mut uses: HashMap<String, usize> = HashMap::new();
    let features = groups.iter().flat_map(|group| &group.spec.features).map(|feature| &feature.feature);
    for name in spine.fields().iter().map(|field| field.name()).chain(features) {
        *uses.entry(name.to_lowercase()).or_default() += 1;
    }
    let mut joined: HashMap<String, usize> = HashMap::new();
    for JoinedGroup { group, .. } in groups.iter() {
        *joined.entry(group.name.clone()).or_default() += 1;
    }
    for JoinedGroup { group, spec, .. } in groups {
        let prefix = match joined[&group.name] {
            1 => group.name.clone(),
            _ => format!("{}__{}", group.name, spec.key_column),
        };
        for feature in &mut spec.features {
            let is_unique = uses[&feature.feature.to_lowercase()] == 1;
            feature.output = if is_unique { feature.feature.clone() } else { format!("{prefix}__{}", feature.feature) };
        }
    }
}
