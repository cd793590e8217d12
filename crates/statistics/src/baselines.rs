//! Finds in the catalog which feature services read a group, and with which baselines the group is compared.

use granary_catalog::{CatalogView, FeatureService, ServiceVersion};
use granary_types::FeatureGroup;

/// A selection of the group in a version of a feature service. The default stands for the reads without a service.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Reader {
    /// See [`FeatureService::reader_id`].
    pub(crate) id: u32,
    /// Such as `fraud@1`.
    pub(crate) service: String,
    /// The index of the selection, which is also that of its join in a training set.
    pub(crate) selection: u32,
    /// Empty unless the version reads the group several times.
    pub(crate) role: String,
}

/// A training set with which a group is compared.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Baseline {
    /// Empty if a request has named the training set.
    pub(crate) service: String,
    pub(crate) training_set: String,
    pub(crate) created_at_us: i64,
    /// Names of features of the group.
    pub(crate) ignored: Vec<String>,
}

fn versions(catalog: &CatalogView) -> impl Iterator<Item = (&FeatureService, &ServiceVersion)> {
    catalog.services().flat_map(|service| service.versions.iter().map(move |version| (&**service, version)))
}

pub(crate) fn readers(catalog: &CatalogView, group: &FeatureGroup) -> Vec<Reader> {
    let mut readers = Vec::new();
    for (service, version) in versions(catalog) {
        let selections = || version.selections.iter().enumerate().filter(|(_, it)| it.group == group.id);
        for (index, selection) in selections() {
            let role = if selection.role.is_empty() { &selection.keys } else { &selection.role };
            readers.push(Reader {
                id: service.reader_id(version, index),
                service: format!("{}@{}", service.name, version.version),
                selection: index as u32,
                role: if selections().count() > 1 { role.clone() } else { String::new() },
            });
        }
    }
    readers.push(Reader::default());
    readers
}

/// The oldest first. The source of a window view is compared in place of the view.
pub(crate) fn baselines(catalog: &CatalogView, group: &FeatureGroup) -> Vec<Baseline> {
    let of_group = |name: &String| Some(name.strip_prefix(&group.name)?.strip_prefix(':')?.to_owned());
    let mut baselines = Vec::new();
    for (service, version) in versions(catalog) {
        if let Some(baseline) = &version.baseline
            && version.selections.iter().filter_map(|it| catalog.table_of(it.group)).any(|it| it.id == group.id)
        {
            baselines.push(Baseline {
                service: format!("{}@{}", service.name, version.version),
                training_set: baseline.training_set.clone(),
                created_at_us: baseline.training_set_created_at_ms.cast_signed() * 1_000,
                ignored: baseline.ignored_features.iter().filter_map(of_group).collect(),
            });
        }
    }
    baselines.sort_by_key(|baseline| baseline.created_at_us);
    baselines
}
