//! `granary search`.

use std::collections::{BTreeMap, HashMap};

use clap::Args;
use granary_proto::v1::{
    Feature, FeatureGroup, SearchExpression, SearchFilter, SearchOperator, SearchRequest, SearchResource,
};
use granary_types::Error;
use serde_json::json;

use super::Context;
use super::assignment::Assignment;
use super::feature::type_name;
use crate::client::StoreClient;
use crate::output::Output;

#[derive(Debug, Args)]
#[command(after_help = "\
Upper and lower case differ. The properties are those of SageMaker's Search.

Examples:
  granary search trip
  granary search --where FeatureGroupName=users --where Parameters.unit=minutes
  granary search --groups --where Tags.team=growth")]
pub(crate) struct SearchArgs {
    /// A part of the name, of the description, or of a feature's parameter or a group's tag [default: find all]
    text: Option<String>,
    /// Find feature groups instead of features
    #[arg(long)]
    groups: bool,
    /// Only results whose property has this value; can be repeated
    #[arg(long = "where", value_name = "PROPERTY=VALUE")]
    conditions: Vec<Assignment>,
}

pub(super) async fn run(context: &Context, args: SearchArgs) -> anyhow::Result<()> {
    let (mut request, mut hits) = (to_request(&args)?, Vec::new());
    loop {
        let page = context.client.call(StoreClient::search, request.clone()).await?;
        for hit in page.hits {
            // Each hit has all features of its group, which would take much memory for wide groups.
            let mut group = hit.feature_group.unwrap_or_default();
            let features = std::mem::take(&mut group.features);
            hits.push((group, hit.feature.and_then(|at| features.into_iter().nth(at as usize))));
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    if args.groups {
        return write_groups(context.output, &hits.into_iter().map(|(group, _)| group).collect::<Vec<_>>());
    }
    let features: Vec<_> = hits.iter().filter_map(|(group, feature)| Some((group, feature.as_ref()?))).collect();
    write_features(context.output, &features)
}

fn to_request(args: &SearchArgs) -> Result<SearchRequest, Error> {
    let (resource, searched) = if args.groups {
        (SearchResource::FeatureGroup, ["FeatureGroupName", "Description", "AllTags"])
    } else {
        (SearchResource::Feature, ["FeatureName", "Description", "AllParameters"])
    };
    let filter = |name: &str, operator: SearchOperator, value: &str| SearchFilter {
        name: name.to_owned(),
        operator: operator.into(),
        value: value.to_owned(),
    };
    let mut all = SearchExpression::default();
    for condition in &args.conditions {
        all.filters.push(filter(&condition.name, SearchOperator::Equals, condition.text().map_err(Error::invalid)?));
    }
    if let Some(text) = &args.text {
        let filters = searched.map(|name| filter(name, SearchOperator::Contains, text)).into();
        all.expressions.push(SearchExpression { filters, any: true, ..SearchExpression::default() });
    }
    Ok(SearchRequest {
        resource: resource.into(),
        expression: (all != SearchExpression::default()).then_some(all),
        sort_by: "FeatureGroupName".to_owned(),
        ascending: true,
        ..SearchRequest::default()
    })
}

/// Lists features with their descriptions and parameters.
pub(super) fn write_features(output: Output, features: &[(&FeatureGroup, &Feature)]) -> anyhow::Result<()> {
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for (group, feature) in features {
        let (Feature { name, description, parameters, .. }, kind) = (feature, type_name(feature));
        objects.push(json!({
            "feature_group": group.name,
            "name": name,
            "type": kind,
            "description": description,
            "parameters": sorted(parameters),
        }));
        rows.push(vec![group.name.clone(), name.clone(), kind, pairs_text(parameters), description.clone()]);
    }
    let header = ["feature group", "feature", "type", "parameters", "description"];
    output.write_result(|| output.list(&header, &rows), || json!({ "features": objects }))
}

fn write_groups(output: Output, groups: &[FeatureGroup]) -> anyhow::Result<()> {
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for FeatureGroup { name, description, tags, .. } in groups {
        objects.push(json!({ "name": name, "description": description, "tags": sorted(tags) }));
        rows.push(vec![name.clone(), pairs_text(tags), description.clone()]);
    }
    output
        .write_result(|| output.list(&["name", "tags", "description"], &rows), || json!({ "feature_groups": objects }))
}

fn sorted(pairs: &HashMap<String, String>) -> BTreeMap<&String, &String> {
    pairs.iter().collect()
}

fn pairs_text(pairs: &HashMap<String, String>) -> String {
    sorted(pairs).iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}
