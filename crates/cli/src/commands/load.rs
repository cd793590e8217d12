//! `granary load`: sends the rows of files to a query service, which writes them directly into the offline store.

mod distinct;
mod input;
mod report;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use granary_ingest::CsvOptions;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{Job, KnownFileState, LoadOptions, LoadRequest, LoadResponse};
use granary_runtime::Runtime;
use granary_server::config::Config;
use granary_types::Error;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Response;

use self::distinct::{DistinctArgs, LatestRows};
use self::input::Input;
use self::report::Report;
pub(super) use self::report::describe_outcome;
use super::Context;
use super::files::{ReadArgs, bucket_opener, encode, split};
use super::job_wait::{DetachArgs, outcome_of};
use crate::client::JobsClient;
use crate::progress::{Progress, Step};

#[derive(Debug, Args)]
#[command(after_help = "\
Files are read, and each row is checked, as by `granary ingest`. If one row is invalid, nothing is loaded. Each path
is compared with its last loaded version, and only new rows are loaded. So a load that was interrupted can be repeated,
and so can the load of a file or a directory that has grown. With --detach the command returns when it has sent all
rows.

Examples:
  granary load users history/2025.parquet history/2026.parquet
  granary load users s3://lake/export/users/ --records-per-second 20000
  granary load users good.parquet --again
  granary load users scores.parquet --merge score
  granary load payments s3://lake/payments_delta --select 'card, ts AS at, cents / 100.0 AS amount' --where 'cents > 0'")]
pub(crate) struct LoadArgs {
    /// Name of the feature group
    group: String,
    /// Files of Parquet, Arrow, CSV or JSON lines, directories with such files, or Delta tables; local, or s3:// URLs
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Fail unless the rows reach the online store. By default they do if the group has one
    #[arg(long)]
    online: bool,
    /// Load into the history alone, so that no served value changes
    #[arg(long, conflicts_with = "online")]
    no_online: bool,
    /// Most records that the online store gets in a second [default: no limit]
    #[arg(long, value_name = "COUNT", conflicts_with = "no_online", value_parser = clap::value_parser!(u32).range(1..))]
    records_per_second: Option<u32>,
    /// The rows are patches: they set only these features
    #[arg(long, value_name = "FEATURES", value_delimiter = ',')]
    merge: Vec<String>,
    /// Select list in SQL that chooses, renames or computes the features from the columns of a row
    #[arg(long, value_name = "SQL", allow_hyphen_values = true)]
    select: Option<String>,
    /// Condition in SQL over the columns of a row; other rows are left out
    #[arg(long = "where", value_name = "SQL", allow_hyphen_values = true)]
    filter: Option<String>,
    #[command(flatten)]
    distinct: DistinctArgs,
    /// Also load the rows that were loaded before, so that they win over those written since
    #[arg(long)]
    again: bool,
    /// Id of the load; with the same id, also a load with --again is made only once [default: random]
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    job: DetachArgs,
}

/// Makes the calls of one command.
struct Loader<'a> {
    context: &'a Context,
    runtime: &'a Runtime,
    inputs: Arc<[Input]>,
    csv: CsvOptions,
    latest: Option<Arc<LatestRows>>,
    /// With all files.
    options: LoadOptions,
}

pub(super) async fn run(context: &Context, args: LoadArgs, config: &Config, runtime: &Runtime) -> anyhow::Result<()> {
    let mut inputs = Input::find(&args.files, &bucket_opener(config)).await?;
    let options = LoadOptions {
        feature_group: args.group,
        load_id: args.id.unwrap_or_else(|| format!("{:032x}", runtime.random_id())),
        online: (args.online || args.no_online).then_some(args.online),
        records_per_second: args.records_per_second.unwrap_or(0),
        again: args.again,
        select: args.select.unwrap_or_default(),
        filter: args.filter.unwrap_or_default(),
        merged_features: args.merge,
        time_zone: args.read.time_zone.clone().unwrap_or_default(),
        files: inputs.iter_mut().map(Input::describe).collect::<Result<_, _>>()?,
        ..LoadOptions::default()
    };
    let mut loader = Loader { context, runtime, inputs: inputs.into(), csv: args.read.csv(), latest: None, options };
    let plan = loader.plan().await?;
    let mut calls = calls(&loader.options, &plan);
    if !calls.is_empty() {
        loader.latest = loader.find_latest(args.distinct).await?.map(Arc::new);
    }
    let mut report = Report::new(&loader.options, &loader.inputs, &plan);
    if calls.is_empty() && args.job.detach {
        // A script expects the id of a job, also if that job skips all files.
        calls.push((loader.options.load_id.clone(), (0..loader.inputs.len()).collect()));
    }
    for (index, (id, files)) in calls.iter().enumerate() {
        // Loads that were interrupted must end before the next load begins.
        let job = DetachArgs { detach: args.job.detach && index + 1 == calls.len() };
        let Some(Outcome::Load(response)) = loader.load(id, files, job).await? else { return Ok(()) };
        if !report.add(id, files, response) {
            break;
        }
    }
    report.write(context.output)
}

/// The id and the indexes of the files of each call: first those of interrupted loads, and then the new files.
fn calls(options: &LoadOptions, plan: &LoadResponse) -> Vec<(String, Vec<usize>)> {
    let (mut unfinished, mut is_new) = (BTreeMap::<_, Vec<usize>>::new(), vec![true; options.files.len()]);
    for known in &plan.known_files {
        is_new[known.file as usize] = known.state() == KnownFileState::Changed;
        if known.state() == KnownFileState::Unfinished {
            unfinished.entry((known.loaded_at_ms, known.load_id.clone())).or_default().push(known.file as usize);
        }
    }
    let new: Vec<usize> = (0..is_new.len()).filter(|index| is_new[*index]).collect();
    let new = (!new.is_empty()).then(|| (options.load_id.clone(), new));
    unfinished.into_iter().map(|((_, id), files)| (id, files)).chain(new).collect()
}

impl Loader<'_> {
    /// Asks which files the group knows.
    async fn plan(&self) -> anyhow::Result<LoadResponse> {
        Ok(self.context.client.call(JobsClient::plan_load, self.options.clone()).await?)
    }

    async fn find_latest(&self, args: DistinctArgs) -> anyhow::Result<Option<LatestRows>> {
        let (inputs, csv, runtime) = (Arc::clone(&self.inputs), self.csv.clone(), Handle::current());
        Ok(self.runtime.blocking(move || LatestRows::find(args, &inputs, &csv, &runtime)).await??)
    }

    /// Loads the files with these indexes.
    async fn load(&self, id: &str, indexes: &[usize], job: DetachArgs) -> anyhow::Result<Option<Outcome>> {
        let started = self.context.client.repeat_throttled(async || self.upload(id, indexes).await).await?;
        outcome_of(self.context, started.into_inner(), job).await
    }

    async fn upload(&self, id: &str, indexes: &[usize]) -> anyhow::Result<Response<Job>> {
        let files = indexes.iter().map(|index| self.options.files[*index].clone()).collect();
        let options = LoadOptions { load_id: id.to_owned(), files, ..self.options.clone() };
        let (sender, messages) = mpsc::channel(2);
        sender.try_send(LoadRequest { part: Some(Part::Options(options)) }).expect("the channel is empty");
        let step = Progress::new().count("send", indexes.len(), "files");
        let (inputs, indexes, csv) = (Arc::clone(&self.inputs), indexes.to_vec(), self.csv.clone());
        let (latest, runtime) = (self.latest.clone(), Handle::current());
        let reader = self.runtime.blocking(move || {
            let inputs = indexes.iter().map(|index| &inputs[*index]);
            send(inputs, (&csv, &runtime), latest.as_deref(), &sender, &step).map(|()| step)
        });
        let mut jobs = self.context.client.jobs.clone();
        let (read, started) = tokio::join!(reader, jobs.load(ReceiverStream::new(messages)));
        drop(read??);
        Ok(started.map_err(|status| self.context.client.error(&status))?)
    }
}

/// Sends all rows and then the commit, or less if the call has ended. Blocks.
fn send<'a>(
    inputs: impl Iterator<Item = &'a Input>,
    (csv, runtime): (&CsvOptions, &Handle),
    latest: Option<&LatestRows>,
    messages: &mpsc::Sender<LoadRequest>,
    step: &Step,
) -> Result<(), Error> {
    let send = |part| messages.blocking_send(LoadRequest { part: Some(part) }).is_ok();
    let send_rows = |input: &Input| {
        for rows in input.rows(csv, runtime.clone())? {
            let rows = if let Some(latest) = latest { latest.filter(input, &rows?)? } else { rows? };
            for rows in split(&rows) {
                if !send(Part::Ipc(encode(&rows)?.into())) {
                    return Ok(false);
                }
            }
        }
        input.check_unchanged().map(|()| true)
    };
    for (index, input) in (0..).zip(inputs) {
        if !send(Part::File(index)) || !send_rows(input).map_err(|error| input.named(error))? {
            return Ok(());
        }
        step.add(1);
    }
    send(Part::Commit(true));
    Ok(())
}
