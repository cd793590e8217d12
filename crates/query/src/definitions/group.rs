//! `CREATE FEATURE GROUP name (feature Type [KEY] [EVENT TIME], ...)`.

use granary_proto::convert::{ttl_to_wire, type_to_wire};
use granary_proto::v1;
use granary_types::{Error, Feature, Ttl, TtlUnit};

use super::options::Options;
use super::statement::{Declaration, Statement};
use super::text::Phrase;

/// The request that creates the group of a statement.
pub(super) fn parse(statement: &Statement<'_>) -> Result<v1::CreateFeatureGroupRequest, Error> {
    let (declarations, key_list) = statement.declarations()?;
    let features: Vec<_> = declarations.iter().map(|it| feature_to_wire(&it.feature)).collect();
    let marked: Vec<_> = declarations.iter().filter(|it| it.is_key).map(|it| it.feature.name.clone()).collect();
    let keys = match key_list {
        Some(list) if !marked.is_empty() => return Err(list.error("write KEY either after features or as a list")),
        Some(list) => key_names(list, &features)?,
        None if marked.is_empty() => {
            return Err(statement.named.error("a feature group needs a key: write KEY after the type of a feature"));
        }
        None => marked,
    };
    let event_time = match declarations.iter().filter(|it| it.is_event_time).collect::<Vec<_>>()[..] {
        [] => None,
        [only] => Some(only.feature.name.clone()),
        [_, Declaration { place, .. }, ..] => return Err(place.error("only one feature can be the EVENT TIME")),
    };
    Ok(request(statement, features, keys, event_time))
}

/// The request for a group with the name and the options of a statement.
pub(super) fn request(
    statement: &Statement<'_>,
    features: Vec<v1::Feature>,
    mut keys: Vec<String>,
    event_time: Option<String>,
) -> v1::CreateFeatureGroupRequest {
    let Options { description, tags, ttl_seconds, is_without_online, is_without_offline, offline, .. } =
        &statement.options;
    v1::CreateFeatureGroupRequest {
        name: statement.name.clone(),
        features,
        record_identifier_feature: if keys.len() == 1 { keys.remove(0) } else { String::new() },
        key_features: keys,
        uses_write_time: event_time.is_none(),
        event_time_feature: event_time.unwrap_or_default(),
        online: (!is_without_online).then(|| v1::OnlineConfig { ttl: ttl_seconds.map(ttl_of), ..Default::default() }),
        offline: (!is_without_offline).then(|| offline.clone()),
        description: description.clone().unwrap_or_default(),
        tags: tags.clone().into_iter().collect(),
        ..Default::default()
    }
}

/// Finds the features in the list after `KEY`.
pub(super) fn key_names(list: Phrase<'_>, features: &[v1::Feature]) -> Result<Vec<String>, Error> {
    let find = |item: Phrase<'_>| {
        let name = item.only_name()?;
        let found = features.iter().find(|feature| feature.name.eq_ignore_ascii_case(&name));
        found.map(|feature| feature.name.clone()).ok_or_else(|| item.error(format!("there is no feature {name:?}")))
    };
    list.split(",").into_iter().map(find).collect()
}

/// A feature as a request has it.
pub(super) fn feature_to_wire(feature: &Feature) -> v1::Feature {
    v1::Feature {
        name: feature.name.clone(),
        description: feature.description.clone().unwrap_or_default(),
        parameters: feature.parameters.clone().into_iter().collect(),
        ..type_to_wire(feature.kind, feature.collection)
    }
}

/// A time to live in the largest unit that fits, up to days.
pub(super) fn ttl_of(seconds: u64) -> v1::Ttl {
    let exact = [TtlUnit::Days, TtlUnit::Hours, TtlUnit::Minutes].into_iter().find_map(|unit| {
        let value = (seconds / Ttl { unit, value: 1 }.seconds()).try_into().ok()?;
        Some(Ttl { unit, value }).filter(|ttl| ttl.seconds() == seconds)
    });
    ttl_to_wire(exact.unwrap_or_else(|| Ttl::at_least(seconds)))
}
