//! Compares statements with the catalog, and makes the commands that remove the differences.
//!
//! Each command is rehearsed on a copy of the catalog. So the catalog's own rules refuse a plan, at the place of the
//! statement, and a later statement finds what an earlier one has created. `groups`, `views`, `services` and `sources`
//! handle one kind each, `properties` what can change without a new version, and `prune` what the files do not have.

mod groups;
mod properties;
mod prune;
mod rehearsal;
mod services;
mod sources;
mod views;

use std::collections::{BTreeSet, HashMap, HashSet};

use granary_expressions::{Named, Plan, Scope, Store};
use granary_proto::v1::DefinitionFile;
use granary_sql::parser::limits::count_tokens;
use granary_types::Error;
use granary_types::computed::without_version;
use xxhash_rust::xxh3::Xxh3;

use self::rehearsal::{KEEP, Rehearsal, UPDATE};
use super::scheduled_view::input_names;
use super::statement::{Kind, Statement};
use super::text::Text;
use crate::expressions::Planner;

const TEXT_BYTES_MAX: usize = 8 << 20;
const STATEMENTS_MAX: usize = 5_000;
/// A call may have one token for so many bytes of the memory limit. Planning takes up to half as many bytes for a token.
const MEMORY_BYTES_PER_TOKEN: u64 = 1 << 10;

pub(super) fn plan(
    planner: &Planner,
    store: &Store<'_>,
    files: &[DefinitionFile],
    scope: Scope,
) -> Result<Plan, Error> {
    check_length(files, store.memory_limit_bytes)?;
    let texts = files.iter().map(|file| Text::new(&file.path, &file.sql)).collect::<Result<Vec<_>, _>>()?;
    let (statements, mut rehearsal) = (parse_all(&texts)?, Rehearsal::new(planner, store, scope)?);
    if scope == Scope::Statements {
        // Before anything is planned, because planning evaluates constants.
        statements.iter().try_for_each(|statement| check_create(store, statement))?;
    }
    for statement in in_order(&rehearsal, &statements)? {
        match statement.kind {
            Kind::Group => rehearsal.define_group(statement)?,
            Kind::View => rehearsal.define_view(statement)?,
            Kind::Service => rehearsal.define_service(statement)?,
            Kind::Source => rehearsal.define_source(statement)?,
        }
    }
    if scope != Scope::Statements {
        rehearsal.prune(&statements)?;
    }
    statements
        .iter()
        .filter(|it| it.kind != Kind::Source)
        .try_for_each(|statement| rehearsal.check_retention(statement))?;
    let mut plan = rehearsal.finish()?;
    plan.summary.differs = plan.summary.changes.iter().any(|change| change.action != KEEP || change.version == 0);
    plan.summary.id = id_of(store, &statements, scope, &plan);
    Ok(plan)
}

fn check_create(store: &Store<'_>, statement: &Statement<'_>) -> Result<(), Error> {
    let tags = &statement.options.tags;
    match statement.kind {
        Kind::Source => {
            store.access.check_create(Named::Connection(&super::source::parse_options(statement)?.connection), tags)
        }
        Kind::Service => store.access.check_create(Named::Service(&statement.name), tags),
        Kind::Group | Kind::View => store.access.check_create(Named::Group(&statement.name), tags),
    }
}

fn check_length(files: &[DefinitionFile], memory_limit_bytes: u64) -> Result<(), Error> {
    let bytes: usize = files.iter().map(|file| file.path.len() + file.sql.len() + 1).sum();
    if bytes > TEXT_BYTES_MAX {
        return Err(Error::invalid(format!("definitions have at most {TEXT_BYTES_MAX} bytes: bytes={bytes}")));
    }
    let tokens: usize = files.iter().map(|file| count_tokens(&file.sql)).sum();
    let tokens_max = memory_limit_bytes / MEMORY_BYTES_PER_TOKEN;
    if tokens_max > 0 && tokens as u64 > tokens_max {
        return Err(Error::invalid(format!(
            "the definitions are too long for the router's memory.limit: tokens={tokens} tokens_max={tokens_max}"
        )));
    }
    Ok(())
}

/// Returns a test of whether the statement of a feature service means the service's newest version in the store.
pub(super) fn is_newest_version<'a>(
    planner: &'a Planner,
    store: &'a Store<'a>,
) -> Result<impl Fn(&Statement<'_>) -> bool + 'a, Error> {
    let rehearsal = Rehearsal::new(planner, store, Scope::Statements)?;
    Ok(move |statement: &Statement<'_>| {
        rehearsal.compare_service(statement).is_ok_and(|(_, action, _)| action == UPDATE)
    })
}

fn parse_all<'a>(texts: &'a [Text<'a>]) -> Result<Vec<Statement<'a>>, Error> {
    let phrases: Vec<_> = texts.iter().flat_map(|text| text.all().split(";")).filter(|it| !it.is_empty()).collect();
    if !(1..=STATEMENTS_MAX).contains(&phrases.len()) {
        return Err(Error::invalid(format!(
            "give 1 to {STATEMENTS_MAX} statements besides comments: count={}",
            phrases.len()
        )));
    }
    let (statements, mut seen) =
        (phrases.into_iter().map(Statement::parse).collect::<Result<Vec<_>, _>>()?, HashMap::new());
    for Statement { kind, name, named, .. } in &statements {
        // Groups and views share their names.
        if let Some(first) = seen.insert((Kind::View.max(*kind), name.to_lowercase()), named) {
            return Err(named.error(format!("{name:?} is defined twice, also at {}", first.place())));
        }
    }
    Ok(statements)
}

/// Sorts the statements so that each comes after those that it reads.
fn in_order<'a, 'b>(
    rehearsal: &Rehearsal<'_>,
    statements: &'a [Statement<'b>],
) -> Result<Vec<&'a Statement<'b>>, Error> {
    let (scheduled, mut ordered): (Vec<_>, Vec<_>) = statements.iter().partition(|it| it.is_scheduled());
    let with_inputs = |statement| Ok((statement, input_names(&rehearsal.queries, statement)?));
    let mut waiting = scheduled.into_iter().map(with_inputs).collect::<Result<Vec<_>, Error>>()?;
    while let Some(&(first, _)) = waiting.first() {
        let names: HashSet<_> = waiting.iter().map(|(statement, _)| statement.name.to_lowercase()).collect();
        let is_free =
            |inputs: &BTreeSet<String>| inputs.iter().all(|it| !names.contains(&without_version(it).to_lowercase()));
        ordered.extend(waiting.extract_if(.., |(_, inputs)| is_free(inputs)).map(|(statement, _)| statement));
        if waiting.len() == names.len() {
            let names: Vec<_> = waiting.iter().take(10).map(|(statement, _)| statement.name.as_str()).collect();
            return Err(first.named.error(format!("views cannot read each other in a cycle: {}", names.join(", "))));
        }
    }
    ordered.sort_by_key(|statement| statement.kind);
    Ok(ordered)
}

/// The changes count too, because retentions and the readiness of versions are no part of the definitions' version.
fn id_of(store: &Store<'_>, statements: &[Statement<'_>], scope: Scope, plan: &Plan) -> String {
    let changes = plan.summary.changes.iter().filter(|change| change.action != KEEP);
    let changes: BTreeSet<_> = changes.map(|it| (&it.action, &it.kind, &it.name, it.version, &it.details)).collect();
    let (statements, mut hash): (BTreeSet<_>, _) = (statements.iter().map(|it| it.whole.sql()).collect(), Xxh3::new());
    hash.update(
        format!("{:?}", (store.catalog.cluster, store.catalog.definitions_version(), scope, statements, changes))
            .as_bytes(),
    );
    format!("{:016x}", hash.digest())
}
