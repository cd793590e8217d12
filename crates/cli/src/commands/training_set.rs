//! `granary training-set`: builds a training set by a point-in-time join.

pub(super) mod args;
mod saved;
mod spine_file;

use std::sync::Arc;
use std::time::Duration;

use granary_ingest::{LabelFiles, find_files};
use granary_proto::v1::joined_feature_group::AsOf;
use granary_proto::v1::training_set_request::Part;
use granary_proto::v1::{
    FeatureSelection, JoinedFeatureGroup, PointInTimeJoinRequest, SaveOptions, TrainingSetName, TrainingSetOptions,
    TrainingSetRequest,
};
use granary_runtime::Runtime;
use granary_server::config::Config;
use granary_types::{Error, EventTime};
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::assignment::Assignment;
use super::files::bucket_opener;
use super::rows::{self, Origin};
use super::{Context, sql, statement};
use crate::client::RowStream;
use args::{SavedCommand, TrainingSetArgs};

/// `wait_timeout` limits the wait for the offline store.
pub(super) async fn run(
    context: &Context,
    mut args: TrainingSetArgs,
    config: &Config,
    wait_timeout: Duration,
) -> anyhow::Result<()> {
    match args.saved.take() {
        None => {
            let origin = Origin::Join(args.spine.as_deref().unwrap_or_default());
            // A pipe cannot be read again for a retry.
            let prepared = OnceCell::new();
            let start = async || {
                let (options, spine) =
                    prepared.get_or_try_init(|| prepare(context, &args, config, wait_timeout)).await?;
                match spine {
                    Spine::Query(sql) => Ok((join_to_query(context, options.clone(), sql.clone()).await, None)),
                    Spine::Files(labels) => join_to_files(context, options.clone(), Arc::clone(labels)).await,
                }
            };
            rows::write(context, &args.result, config, origin, start).await
        }
        Some(SavedCommand::Rebuild { name, result }) => {
            let rebuild = async || {
                Ok((
                    context.client.query.clone().rebuild_training_set(TrainingSetName { name: name.clone() }).await,
                    None,
                ))
            };
            rows::write(context, &result, config, Origin::Join(""), rebuild).await
        }
        Some(SavedCommand::List) => saved::list(context).await,
        Some(SavedCommand::Pin { name }) => saved::pin(context, name).await,
        Some(SavedCommand::Delete { name }) => saved::delete(context, name).await,
    }
}

/// The source of the rows to which the features are joined.
enum Spine {
    Query(String),
    Files(Arc<LabelFiles>),
}

/// Reads the arguments of the join, and waits for the offline store.
async fn prepare(
    context: &Context,
    args: &TrainingSetArgs,
    config: &Config,
    wait_timeout: Duration,
) -> anyhow::Result<(TrainingSetOptions, Spine)> {
    let labels = args.spine_file.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
    let options = TrainingSetOptions {
        joins: joins(args)?,
        cut_off_column: args.cut_off.clone().unwrap_or_default(),
        only_written_by_cut_off: args.known_then,
        feature_service: args.service.as_ref().map(|service| service.name.clone()).unwrap_or_default(),
        feature_service_version: args.service.as_ref().map_or(0, |service| service.version),
        save: args.name.clone().map(|name| SaveOptions { name, pin: args.pin, labels }),
        // The command waits by itself.
        no_wait: true,
    };
    let spine = match &args.spine {
        Some(spine) => Some(statement::read(spine).await?),
        None => None,
    };
    if !args.no_wait {
        let names = options.joins.iter().map(|join| &join.feature_group).chain([&options.feature_service]);
        let reads = names.chain(&spine).cloned().collect::<Vec<_>>().join(" ");
        sql::wait_for_offline(context, &reads, wait_timeout).await?;
    }
    match (spine, &args.spine_file) {
        (Some(spine), _) => Ok((options, Spine::Query(spine))),
        (None, Some(path)) => {
            let files = find_files(std::slice::from_ref(path), &bucket_opener(config)).await?;
            let keys =
                options.joins.iter().flat_map(|join| join.spine_key_column.split('+')).map(str::to_owned).collect();
            let labels = LabelFiles::open(files, &options.cut_off_column, keys, args.read.csv(), args.read.zone()?)?;
            Ok((options, Spine::Files(Arc::new(labels))))
        }
        (None, None) => unreachable!("clap requires one of them"),
    }
}

async fn join_to_query(context: &Context, options: TrainingSetOptions, spine_sql: String) -> RowStream {
    let TrainingSetOptions {
        cut_off_column,
        joins,
        only_written_by_cut_off,
        feature_service,
        feature_service_version,
        save,
        no_wait,
    } = options;
    let request = PointInTimeJoinRequest {
        spine_sql,
        cut_off_column,
        joins,
        only_written_by_cut_off,
        feature_service,
        feature_service_version,
        save,
        no_wait,
    };
    context.client.query.clone().point_in_time_join(request).await
}

/// Sends the rows of files. Returns the response and the number of rows.
async fn join_to_files(
    context: &Context,
    options: TrainingSetOptions,
    labels: Arc<LabelFiles>,
) -> anyhow::Result<(RowStream, Option<usize>)> {
    let (sender, messages) = mpsc::channel(1);
    sender.try_send(TrainingSetRequest { part: Some(Part::Options(options)) }).expect("the channel is empty");
    let (mut client, runtime) = (context.client.query.clone(), Runtime::system());
    let reader = runtime.blocking(move || spine_file::send(&labels, &sender));
    let (joined, rows) = tokio::join!(client.training_set(ReceiverStream::new(messages)), reader);
    Ok((joined, Some(rows??)))
}

fn joins(args: &TrainingSetArgs) -> Result<Vec<JoinedFeatureGroup>, Error> {
    let join = |selection: FeatureSelection| JoinedFeatureGroup {
        feature_group: selection.feature_group,
        spine_key_column: selection.keys,
        feature_names: selection.feature_names,
        look_back_seconds: selection.look_back_seconds,
        ignore_ttl: args.ignore_ttl,
        role: selection.role,
        outputs: selection.outputs,
        as_of: None,
    };
    let mut joins: Vec<_> = args.options.apply(args.with.clone())?.into_iter().map(join).collect();
    for key in &args.keys {
        let (named, column) = joins_named(&mut joins, "--key", key)?;
        let without_key = named.into_iter().find(|join| join.spine_key_column.is_empty());
        let twice =
            || Error::invalid(format!("--key {}: each --with of this feature group has a key already", key.name));
        without_key.ok_or_else(twice)?.spine_key_column = column.to_owned();
    }
    for as_of in &args.as_of {
        let (named, text) = joins_named(&mut joins, "--as-of", as_of)?;
        let as_of = text
            .parse()
            .map(AsOf::Version)
            .or_else(|_| EventTime::parse_iso(text).map(|time| AsOf::TimestampUs(time.micros())));
        let invalid =
            |_| Error::invalid(format!("--as-of takes a version or a time such as 2026-01-31T08:30:00Z, got {text:?}"));
        let as_of = as_of.map_err(invalid)?;
        named.into_iter().for_each(|join| join.as_of = Some(as_of));
    }
    Ok(joins)
}

/// The joins of the group that `GROUP=VALUE` names, at least one, and the value.
fn joins_named<'a, 'b>(
    joins: &'a mut [JoinedFeatureGroup],
    flag: &str,
    assignment: &'b Assignment,
) -> Result<(Vec<&'a mut JoinedFeatureGroup>, &'b str), Error> {
    let named: Vec<_> =
        joins.iter_mut().filter(|join| [&join.feature_group, &join.role].contains(&&assignment.name)).collect();
    if named.is_empty() {
        return Err(Error::invalid(format!("{flag} {}: no --with has this feature group", assignment.name)));
    }
    Ok((named, assignment.text().map_err(Error::invalid)?))
}
