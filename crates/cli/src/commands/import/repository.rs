//! A Feast repository: finds its registry, and reads the objects of its project.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use granary_types::{Error, suggest};
use prost::Message;

use super::registry::{
    EntitySpec, LAST_WRITE_WINS, LabelViewSpec, OnDemandViewSpec, Registry, ServiceSpec, StreamViewSpec, ViewSpec,
};

const CONFIG_FILE: &str = "feature_store.yaml";
const REGISTRY_BYTES_MAX: u64 = 256 << 20;
/// Works for each kind of registry that Feast has.
const COPY_ADVICE: &str = "run this command in the repository, and then pass the file copy.db with --registry:\n  \
    python -c \"import feast; open('copy.db', 'wb').write(feast.FeatureStore('.').registry.proto().SerializeToString())\"";

/// The objects of one project, in the order of their names.
pub(super) struct Repository {
    /// The absolute path to which the paths of sources are relative.
    pub(super) directory: PathBuf,
    pub(super) entities: Vec<EntitySpec>,
    pub(super) views: Vec<View>,
    pub(super) on_demand_views: Vec<OnDemandViewSpec>,
    pub(super) services: Vec<ServiceSpec>,
    pub(super) permissions: Vec<String>,
    pub(super) saved_datasets: Vec<String>,
}

/// A feature view, a stream feature view or a label view.
pub(super) struct View {
    pub(super) spec: ViewSpec,
    /// Why the view's values are not simply the rows of its source, and what to do about that.
    pub(super) obstacle: Option<&'static str>,
}

impl Repository {
    /// Reads the registry. `registry` and `project` override the repository's configuration.
    ///
    /// # Errors
    /// `Invalid` if the registry is no local file, cannot be read, or has no view in the project.
    pub(super) fn read(named: &Path, registry: Option<PathBuf>, project: Option<String>) -> Result<Self, Error> {
        // `feast init` puts the repository into a subdirectory.
        let nested = named.join("feature_repo");
        let directory = if !named.join(CONFIG_FILE).exists() && nested.is_dir() { nested.as_path() } else { named };
        let unreadable = |error: std::io::Error| {
            Error::invalid(format!("name a directory with {CONFIG_FILE}: {}: {error}", directory.display()))
        };
        let config = fs::read_to_string(directory.join(CONFIG_FILE)).map_err(unreadable)?;
        let project = project.or_else(|| setting(&config, "project", None).map(str::to_owned)).unwrap_or_default();
        let path = match registry {
            Some(path) => path,
            None => directory.join(registry_path(&config)?),
        };
        Self::of_project(directory.canonicalize().map_err(unreadable)?, read_registry(&path)?, &project)
    }

    fn of_project(directory: PathBuf, registry: Registry, project: &str) -> Result<Self, Error> {
        let mut views: Vec<View> = registry.feature_views.into_iter().map(|it| View::new(it.spec, None)).collect();
        views.extend(registry.stream_views.into_iter().map(|it| View::of_stream(it.spec)));
        let label_views: Vec<_> = registry.label_views.into_iter().map(|it| View::of_labels(it.spec, &views)).collect();
        views.extend(label_views);
        let projects: BTreeSet<&str> = views.iter().map(|view| view.spec.project.as_str()).collect();
        if !projects.contains(project) {
            return Err(Error::invalid(format!(
                "the registry has no feature views in the project {project:?}: run `feast apply`, or pass --project; {}",
                suggest::existing_names(project, projects.iter().copied())
            )));
        }
        let [permissions, saved_datasets] = [registry.permissions, registry.saved_datasets].map(|objects| {
            let specs = select(objects.into_iter().map(|it| it.spec), project, |it| (&it.project, &it.name));
            specs.into_iter().map(|it| it.name).collect::<Vec<_>>()
        });
        let entities = registry.entities.into_iter().map(|it| it.spec);
        let on_demand_views = registry.on_demand_views.into_iter().map(|it| it.spec);
        let services = registry.feature_services.into_iter().map(|it| it.spec);
        Ok(Self {
            directory,
            entities: select(entities, project, |it| (&it.project, &it.name)),
            views: select(views.into_iter(), project, |it| (&it.spec.project, &it.spec.name)),
            on_demand_views: select(on_demand_views, project, |it| (&it.project, &it.name)),
            services: select(services, project, |it| (&it.project, &it.name)),
            permissions,
            saved_datasets,
        })
    }
}

/// The objects of a project, sorted by name, because Feast's own order changes from run to run.
fn select<T>(
    objects: impl Iterator<Item = T>,
    project: &str,
    project_and_name: fn(&T) -> (&String, &String),
) -> Vec<T> {
    let mut selected: Vec<T> = objects.filter(|object| project_and_name(object).0 == project).collect();
    selected.sort_by(|a, b| project_and_name(a).cmp(&project_and_name(b)));
    selected
}

impl View {
    fn new(spec: ViewSpec, obstacle: Option<&'static str>) -> Self {
        let transformed = (spec.transformation.is_some() || !spec.source_views.is_empty())
            .then_some("has a transformation: write a scheduled view in SQL, or write the results to this group");
        Self { obstacle: obstacle.or(transformed).or(spec.disabled.then_some("is disabled in Feast")), spec }
    }

    fn of_stream(view: StreamViewSpec) -> Self {
        let spec = ViewSpec {
            name: view.name,
            project: view.project,
            entities: view.entities,
            features: view.features,
            tags: view.tags,
            ttl: view.ttl,
            batch_source: view.batch_source,
            online: view.online,
            stream_source: view.stream_source,
            description: view.description,
            owner: view.owner,
            entity_columns: view.entity_columns,
            source_views: Vec::new(),
            transformation: view.transformation.or(view.function),
            disabled: view.disabled,
        };
        let obstacle =
            "has aggregations: define a group for the events, and a feature view with windows over that group";
        Self::new(spec, (!view.aggregations.is_empty()).then_some(obstacle))
    }

    fn of_labels(mut view: LabelViewSpec, others: &[Self]) -> Self {
        // Feast 0.68 does not infer the types of a label view's keys, and registers String for an integer.
        for key in &mut view.entity_columns {
            let neighbours = others.iter().filter(|it| it.spec.project == view.project);
            let inferred = neighbours.flat_map(|it| &it.spec.entity_columns).find(|it| it.name == key.name);
            key.value_type = inferred.map_or(key.value_type, |it| it.value_type);
        }
        let (batch_source, stream_source) = match view.source.as_mut().and_then(|source| source.batch_source.take()) {
            Some(batch_source) => (Some(*batch_source), view.source),
            None => (view.source, None),
        };
        let spec = ViewSpec {
            name: view.name,
            project: view.project,
            entities: view.entities,
            features: view.features,
            tags: view.tags,
            ttl: view.ttl,
            batch_source,
            online: view.online,
            stream_source,
            description: view.description,
            owner: view.owner,
            entity_columns: view.entity_columns,
            ..ViewSpec::default()
        };
        let obstacle = "has a conflict policy: add the labeler to the key, and choose the label in a scheduled view";
        Self::new(spec, (view.conflict_policy != LAST_WRITE_WINS).then_some(obstacle))
    }
}

fn read_registry(path: &Path) -> Result<Registry, Error> {
    let (mut bytes, name) = (Vec::new(), path.display());
    File::open(path).and_then(|file| file.take(REGISTRY_BYTES_MAX + 1).read_to_end(&mut bytes)).map_err(|error| {
        Error::invalid(format!("cannot read the registry: run `feast apply`, or pass --registry: {name}: {error}"))
    })?;
    if bytes.len() as u64 > REGISTRY_BYTES_MAX {
        return Err(Error::invalid(format!("{name}: a registry can have at most {REGISTRY_BYTES_MAX} bytes")));
    }
    Registry::decode(bytes.as_slice()).map_err(|_| Error::invalid(format!("{name} is no file registry: {COPY_ADVICE}")))
}

/// The error does not repeat the path, which may have the password of a database.
fn registry_path(config: &str) -> Result<&str, Error> {
    let is_file = setting(config, "registry", Some("registry_type")).is_none_or(|kind| kind == "file");
    let path = setting(config, "registry", Some("path")).or_else(|| setting(config, "registry", None));
    path.map(|path| path.trim_start_matches("file://"))
        .filter(|path| is_file && !path.contains("://") && !path.contains('$'))
        .ok_or_else(|| Error::invalid(format!("{CONFIG_FILE} names no local file as the registry: {COPY_ADVICE}")))
}

/// The text of a top-level key of YAML, or of an `inner` key of its mapping. Knows only values on one line.
fn setting<'a>(yaml: &'a str, key: &str, inner: Option<&str>) -> Option<&'a str> {
    let value_of = |entry: &'a str, key: &str| entry.strip_prefix(key)?.trim_start().strip_prefix(':').map(str::trim);
    let mut lines = yaml.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(" #").next());
    let mut value = lines.find_map(|line| value_of(line, key))?;
    if let Some(inner) = inner {
        let block = lines.take_while(|line| line.is_empty() || line.starts_with(' '));
        value = value.split(['{', ',', '}']).chain(block).find_map(|entry| value_of(entry.trim(), inner))?;
    }
    Some(value.trim_matches(['"', '\''])).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_file_must_be_taken_as_the_registry() {
        for local in [
            "# registry: old.db\nregistry: a.db # a file\nonline_store:\n  path: online.db",
            "registry: \r\n  # path: old.db\r\n\r\n  path: \"a.db\"\r\n",
            "registry: {registry_type: file, path: 'file://a.db'}",
        ] {
            assert_eq!(registry_path(local), Ok("a.db"), "{local}");
        }
        for other in ["registry: s3://b/a.db", "registry: ${A}", "registry:\n  registry_type: remote\n  path: a:80", ""]
        {
            assert!(registry_path(other).is_err(), "{other}");
        }
    }
}
