//! Translates the batch sources of Feast's views to a shell script of `granary load` commands.

use granary_types::{Feature, FeatureType};

use super::group::{GLOBAL_KEY, Group};
use super::registry::Source;
use super::repository::Repository;
use super::text::{Document, list, quoted, wrap};
use crate::output::shell_word;

pub(super) fn document(repository: &Repository, groups: &[Group<'_>]) -> Document {
    let header = format!(
        "#!/bin/sh\n\
         # Loads the sources of Feast's views, and skips the files that were loaded before.\n\
         # Arguments, such as --endpoint, are passed to each load.\n\
         # A source that is refused does not stop the others.\n\
         set -u\n\
         failed=0\n\
         repo=${{FEAST_REPO:-{}}}\n",
        shell_word(&repository.directory.to_string_lossy())
    );
    let mut document = Document::new("load.sh", "#", header);
    for group in groups {
        let Some(source) = &group.view.batch_source else { continue };
        let mut obstacles = Vec::from_iter(group.obstacles.first().map(|_| "is not loaded: see groups.sql".to_owned()));
        let files = files_of(source).unwrap_or_else(|advice| {
            obstacles.push(format!("stays empty: {advice}"));
            "FILES".to_owned()
        });
        document.add(&format!("view {}", group.view.name), &command(group, source, &files), &obstacles, &[]);
    }
    document.text += "\nexit \"$failed\"\n";
    document
}

/// The files of a source as a word of the shell, or else what the user has to do.
fn files_of(source: &Source) -> Result<String, String> {
    let Some(file) = &source.file else {
        let class = source.class.rsplit('.').next().filter(|class| !class.is_empty()).unwrap_or("source");
        return Err(format!("export the {class} {:?} to Parquet, and name the FILES", source.name));
    };
    let uri = file.uri.trim_start_matches("file://");
    match uri.split_once("://") {
        Some(("s3", _)) if file.s3_endpoint.is_empty() => Ok(shell_word(uri)),
        Some(("s3", _)) => Err(format!("set AWS_ENDPOINT_URL to {}, and name {uri} as the FILES", file.s3_endpoint)),
        Some(_) => Err(format!("copy {uri} to a disk or to S3, and name the FILES")),
        None if uri.starts_with('/') => Ok(shell_word(uri)),
        None => Ok(format!("\"$repo\"/{}", shell_word(uri))),
    }
}

fn command(group: &Group<'_>, source: &Source, files: &str) -> String {
    let (name, online) = (shell_word(&group.view.name), if group.view.online { "" } else { " --no-online" });
    // Feast takes a time without a zone as UTC.
    let mut lines = vec![format!("granary load {name} {files}{online} --time-zone UTC \"$@\"")];
    let time = column_of(source, &source.timestamp_field);
    if !source.created_timestamp_column.is_empty() {
        let event: Vec<&str> = group.keys.iter().map(|key| column_of(source, &key.name)).chain([time]).collect();
        let created = column_of(source, &source.created_timestamp_column);
        lines.push(format!("--distinct-on {} --latest {}", shell_word(&event.join(",")), shell_word(created)));
    }
    let mut items: Vec<String> = group.keys.iter().map(|key| select_item(source, key)).collect();
    items.extend(group.keys.is_empty().then(|| format!("0 AS {GLOBAL_KEY}")));
    items.push(named(quoted(time), group.event_time()));
    items.extend(group.features.iter().map(|feature| select_item(source, feature)));
    lines.push(format!("--select {}", shell_word(&wrap(&list("", &items, "")))));
    lines.join(" \\\n  ") + " || failed=$?"
}

/// The column that Feast reads for a name.
fn column_of<'a>(source: &'a Source, name: &'a str) -> &'a str {
    source.field_mapping.iter().find(|(_, mapped)| *mapped == name).map_or(name, |(column, _)| column.as_str())
}

fn select_item(source: &Source, feature: &Feature) -> String {
    let column = quoted(column_of(source, &feature.name));
    // Sources often have doubles for a Float32. Feast rounds them when it materializes, and a load would refuse them.
    let value = match (feature.kind, feature.collection) {
        (FeatureType::Float32, None) => format!("CAST({column} AS real)"),
        (FeatureType::Float32, Some(_)) => format!("CAST({column} AS real[])"),
        _ => column,
    };
    named(value, &feature.name)
}

fn named(value: String, name: &str) -> String {
    if value == quoted(name) { value } else { format!("{value} AS {}", quoted(name)) }
}
