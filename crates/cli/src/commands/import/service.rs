//! Translates Feast's feature services. A service is defined with all its features, or not at all.

use granary_query::{duration_literal, identifier};
use granary_types::computed::REQUEST;
use granary_types::feature_group::check_name;
use granary_types::names::check_no_other_case;

use super::group::Group;
use super::registry::{OnDemandViewSpec, Projection, ServiceSpec};
use super::repository::Repository;
use super::text::{Document, list, metadata_options, wrap};
use super::types::type_of;

/// The clauses of one statement.
#[derive(Default)]
struct Service<'a> {
    groups: &'a [Group<'a>],
    inputs: Vec<String>,
    items: Vec<String>,
    /// The name of each table, and its entry after `FROM`.
    tables: Vec<(String, String)>,
    /// Why the service is not defined.
    obstacles: Vec<String>,
}

pub(super) fn document(repository: &Repository, groups: &[Group<'_>]) -> Document {
    let mut document = Document::new("services.sql", "--", String::new());
    for name in &repository.permissions {
        document.add_note(format!("permission {name} has no effect here: write a policy"));
    }
    for name in &repository.saved_datasets {
        document.add_note(format!("saved dataset {name} is not copied: save a training set, and write expectations"));
    }
    // An on-demand view that no service has needs a place for its SQL, too.
    let is_used = |name: &str| repository.services.iter().flat_map(|it| &it.projections).any(|it| it.view == name);
    let unused: Vec<_> = repository.on_demand_views.iter().filter(|it| !is_used(&it.name)).map(as_service).collect();
    for spec in repository.services.iter().chain(&unused) {
        let service = Service::new(spec, repository, groups);
        let mut notes =
            Vec::from_iter(spec.logging.as_ref().map(|_| "does not log the values that it serves".to_owned()));
        let options = metadata_options(&spec.description, &spec.owner, &spec.tags, &mut notes);
        let statement = service.statement(&spec.name, &options);
        document.add(&format!("service {}", spec.name), &statement, &service.obstacles, &notes);
    }
    document
}

fn as_service(view: &OnDemandViewSpec) -> ServiceSpec {
    let whole = Projection { view: view.name.clone(), features: view.features.clone(), ..Projection::default() };
    ServiceSpec { name: view.name.clone(), projections: vec![whole], ..ServiceSpec::default() }
}

impl<'a> Service<'a> {
    fn new(spec: &ServiceSpec, repository: &Repository, groups: &'a [Group<'a>]) -> Self {
        let mut service = Self { groups, ..Self::default() };
        let names = repository.services.iter().map(|other| &other.name);
        if let Err(error) =
            check_name("feature service", &spec.name).and(check_no_other_case("service", &spec.name, names))
        {
            service.obstacles.push(format!("needs another name: {error}"));
        }
        if spec.projections.is_empty() || spec.projections.iter().any(|it| it.features.is_empty()) {
            service.obstacles.push("does not list all its features in the registry: list them here".to_owned());
        }
        for projection in &spec.projections {
            match repository.on_demand_views.iter().find(|view| view.name == projection.view) {
                Some(view) => service.add_computed(view, projection),
                None => service.add_stored(projection),
            }
        }
        service
    }

    /// Names each feature, because `table.*` would also give the event time.
    fn add_stored(&mut self, projection: &Projection) {
        let group = self.add_table(projection);
        for name in projection.features.iter().map(|field| &field.name) {
            if group.is_some_and(|group| group.features.iter().all(|feature| feature.name != *name)) {
                self.obstacles.push(format!("needs the feature {}.{name}, which is not translated", projection.view));
            }
            self.items.push(format!("{}.{}", identifier(table_name(projection)), identifier(name)));
        }
    }

    fn add_computed(&mut self, view: &OnDemandViewSpec, projection: &Projection) {
        self.obstacles.push(format!("needs the Python of {} in place of <SQL>", view.name));
        self.items.extend(projection.features.iter().map(|field| format!("<SQL> AS {}", identifier(&field.name))));
        for source in view.sources.values() {
            let whole =
                source.view.as_ref().map(|it| Projection { view: it.spec.name.clone(), ..Projection::default() });
            if let Some(projection) = source.projection.as_ref().or(whole.as_ref()) {
                self.add_table(projection);
            }
            for field in source.request.iter().filter_map(|it| it.request.as_ref()).flat_map(|it| &it.schema) {
                let input = format!("{} {}", identifier(&field.name), type_of(field).as_deref().unwrap_or("<type>"));
                if !self.inputs.contains(&input) {
                    self.inputs.push(input);
                }
            }
        }
    }

    /// Returns the table's group; `None` if the registry has no such stored view.
    fn add_table(&mut self, projection: &Projection) -> Option<&'a Group<'a>> {
        let (name, view) = (table_name(projection), &projection.view);
        let group = self.groups.iter().find(|group| group.view.name == *view);
        if group.is_none_or(|group| !group.obstacles.is_empty()) {
            self.obstacles.push(format!("needs the view {view}, which is not translated"));
        }
        if let Some(version) = projection.version {
            self.obstacles.push(format!("reads version {version} of {view}: check that the group has those values"));
        }
        let entry = table_entry(projection, group?);
        if self.tables.iter().all(|(_, other)| *other != entry) {
            let taken: Vec<_> = self.tables.iter().map(|(other, _)| other.as_str()).chain([REQUEST]).collect();
            if taken.iter().any(|other| other.eq_ignore_ascii_case(name)) || check_name("role", name).is_err() {
                self.obstacles.push(format!("cannot read {view} under the name {name:?}: choose a role with AS"));
            }
            self.tables.push((name.to_owned(), entry));
        }
        group
    }

    fn statement(&self, name: &str, options: &[String]) -> String {
        let mut head = vec![format!("CREATE FEATURE SERVICE {}", identifier(name))];
        head.extend(list("(", &self.inputs, ")"));
        head.extend(list("WITH (", options, ")"));
        head.push("AS".to_owned());
        let tables: Vec<String> = self.tables.iter().map(|(_, entry)| entry.clone()).collect();
        let body = [list("SELECT ", &self.items, ""), list("FROM ", &tables, "")].concat();
        format!("{}\n{};", wrap(&head), wrap(&body))
    }
}

fn table_name(projection: &Projection) -> &str {
    if projection.alias.is_empty() { &projection.view } else { &projection.alias }
}

fn table_entry(projection: &Projection, group: &Group<'_>) -> String {
    let has_role = table_name(projection) != projection.view;
    let mut parts = vec![identifier(&projection.view)];
    parts.extend(has_role.then(|| format!("AS {}", identifier(&projection.alias))));
    // Without KEY, the keys of a role would have the role's name.
    if has_role || !projection.join_key_map.is_empty() {
        let mapped = |key: &str| identifier(projection.join_key_map.get(key).map_or(key, String::as_str));
        parts.extend(list("KEY (", &group.key_names().into_iter().map(mapped).collect::<Vec<_>>(), ")"));
    }
    parts.extend(
        (group.ttl_seconds > 0).then(|| format!("LOOK BACK {}", duration_literal(u64::from(group.ttl_seconds)))),
    );
    parts.join(" ")
}
