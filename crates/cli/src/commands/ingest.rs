//! `granary ingest`: writes the rows of files to the store, in order and as fast as the store accepts them.

pub(super) mod args;
mod columns;
mod reader;
mod records;
mod writes;

use std::sync::{Arc, Once};

use futures::TryStreamExt;
use granary_client::{Ingest, Outcomes, Session};
use granary_ingest::{BytesRead, Format, InputFile, find_files};
use granary_proto::convert::{feature_group_from_wire, kind_code};
use granary_proto::v1::DescribeFeatureGroupRequest;
use granary_server::config::Config;
use granary_types::{Error, ErrorKind, FeatureGroup};
use serde_json::{Value as Json, json};
use tokio::runtime::Handle;

use self::args::{FormatArg, IngestArgs};
use self::reader::{FileReader, Position, Rows};
use self::records::RecordReader;
use super::files::bucket_opener;
use super::global::Global;
use super::hex;
use crate::client::{Client, StoreClient};
use crate::output::Output;
use crate::progress::Progress;

/// The number of refusals that are reported one by one.
const REFUSALS_REPORTED_MAX: usize = 20;
/// How much is read before the client takes it.
const READ_AHEAD_BATCHES: usize = 4;
const READ_AHEAD_LINES: usize = 256;
const WAITING: &str =
    "waiting for the cluster, which leaves room for other writes; if this lasts, see `granary status`";

pub(super) async fn run(args: IngestArgs, config: &Config, global: &Global) -> anyhow::Result<()> {
    let ingest = Ingest::through_with(&global.endpoint, &global.client.credentials)?.idle_timeout(global.timeout);
    let files: Arc<[InputFile]> = find_files(std::slice::from_ref(&args.file), &bucket_opener(config)).await?.into();
    let (progress, bytes_read) = (Progress::new(), BytesRead::default());
    let step = match files.iter().map(|file| file.length).sum() {
        Some(length) => progress.file("ingest", length),
        None => progress.wait("ingest"),
    };
    let read_ahead = if args.group.is_some() { READ_AHEAD_BATCHES } else { READ_AHEAD_LINES };
    let (writes, reader) = FileReader::start(rows_of(&files, &args, &bytes_read, global).await?, read_ahead)?;
    let mut outcomes = ingest.run(writes);
    let (mut tally, waiting) = (Tally::new(files), Once::new());
    let result = loop {
        match outcomes.try_next().await {
            Ok(Some(outcomes)) if outcomes.is_empty() => waiting.call_once(|| progress.print(WAITING)),
            Ok(Some(outcomes)) => {
                tally.add(outcomes, &reader, &progress);
                step.set_position(bytes_read.get(), &format!("{} written", tally.written));
            }
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    drop(outcomes);
    step.finish(&format!("{} written, {} refused", tally.written, tally.refused));
    Output::new(global.output).write_result(|| tally.to_text(), || tally.to_json())?;
    result?;
    reader.result()?;
    tally.verdict()
}

/// The writes of all files. The columns of each file are checked against the feature group before anything is sent.
async fn rows_of(
    files: &Arc<[InputFile]>,
    args: &IngestArgs,
    bytes_read: &BytesRead,
    global: &Global,
) -> anyhow::Result<Rows> {
    let format = args.format.map(|format| match format {
        FormatArg::JsonLines => Format::JsonLines,
        FormatArg::Csv => Format::Csv,
        FormatArg::Parquet => Format::Parquet,
    });
    let client = Client::new(&global.endpoint, &global.client)?;
    let records = match &args.group {
        Some(name) => Some(RecordReader {
            group: Arc::new(describe(&client, name).await?),
            csv: args.read.csv(),
            zone: args.read.zone()?,
            warning: Arc::new(Once::new()),
        }),
        None => None,
    };
    let (all, describe) = (Arc::clone(files), describe_from_thread(client));
    let open = move |index: usize, bytes_read: &BytesRead| {
        let file = &all[index];
        let rows = file.open(format, bytes_read).and_then(|opened| match &records {
            Some(records) => records.rows(file, opened, index),
            None => writes::rows(opened, index, Arc::clone(&describe)),
        });
        rows.map_err(|error| file.named(error))
    };
    // Only the first file can be a pipe, which can be opened only once.
    let first = open(0, bytes_read)?;
    (1..files.len()).try_for_each(|index| open(index, &BytesRead::default()).map(drop))?;
    let (files, bytes_read) = (Arc::clone(files), bytes_read.clone());
    let others = (1..files.len()).map(move |index| open(index, &bytes_read));
    Ok(Box::new(std::iter::once(Ok(first)).chain(others).enumerate().flat_map(move |(index, rows)| -> Rows {
        let files = Arc::clone(&files);
        match rows {
            Ok(rows) => Box::new(rows.map(move |row| row.map_err(|error| files[index].named(error)))),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    })))
}

fn describe_from_thread(client: Client) -> writes::Describe {
    let runtime = Handle::current();
    Arc::new(move |name| match runtime.block_on(describe(&client, name)) {
        Err(error) if [ErrorKind::NotFound, ErrorKind::Invalid, ErrorKind::Forbidden].contains(&error.kind) => Ok(None),
        described => described.map(Some),
    })
}

async fn describe(client: &Client, name: &str) -> Result<FeatureGroup, Error> {
    let request = DescribeFeatureGroupRequest { name: name.to_owned() };
    feature_group_from_wire(&client.call(StoreClient::describe_feature_group, request).await?)
}

/// Counts the outcomes of the rows.
#[derive(Debug)]
struct Tally {
    files: Arc<[InputFile]>,
    written: u64,
    refused: u64,
    /// The refusals that were reported, with the line or row in the file.
    reported: Vec<(Position, Error)>,
    /// The number of written rows that did not become the online value, because the record has a newer event time.
    superseded: u64,
    /// The first of them, with that event time.
    first_superseded: Option<(Position, String)>,
    session: Session,
}

impl Tally {
    fn new(files: Arc<[InputFile]>) -> Self {
        Self {
            files,
            written: 0,
            refused: 0,
            reported: Vec::new(),
            superseded: 0,
            first_superseded: None,
            session: Session::default(),
        }
    }

    fn add(&mut self, outcomes: Outcomes, reader: &FileReader, progress: &Progress) {
        self.written += outcomes.written_count();
        self.session.merge(&outcomes.session);
        self.superseded += outcomes.superseded.len() as u64;
        let lines = outcomes.superseded.into_iter().map(|(index, newer)| (reader.position_of(index), newer));
        self.first_superseded = self.first_superseded.take().into_iter().chain(lines).min();
        for (index, error) in outcomes.refused {
            self.refused += 1;
            if self.reported.len() < REFUSALS_REPORTED_MAX {
                let position = reader.position_of(index);
                progress.print(&format!("{}: {error}", self.describe(position)));
                self.reported.push((position, error));
            }
        }
    }

    /// Names the file only if there are several.
    fn describe(&self, Position { file, unit, number }: Position) -> String {
        match self.files.len() {
            1 => format!("{unit} {number}"),
            _ => format!("{}, {unit} {number}", self.files[file].name.display()),
        }
    }

    fn to_text(&self) -> String {
        let superseded = self.first_superseded.as_ref().map(|(position, newer)| {
            format!(
                "; {} written rows did not become the online value, because their records have newer event times: that \
                 of {} has {newer}. If that time is wrong, run `granary delete --hard` with it and write the \
                 record again",
                self.superseded,
                self.describe(*position)
            )
        });
        // The session has 42 digits, and 24 more for each shard that was written to.
        let session = Some(hex::encode(&self.session.to_token())).filter(|session| session.len() <= 256);
        format!(
            "{} written, {} refused (session {}){}",
            self.written,
            self.refused,
            session.as_deref().unwrap_or("only with --output json"),
            superseded.unwrap_or_default()
        )
    }

    fn to_json(&self) -> Json {
        let file = |position: &Position| self.files[position.file].name.to_string_lossy();
        let refusal = |(at, error): &(Position, Error)| json!({ "file": file(at), at.unit: at.number, "kind": kind_code(error.kind), "message": error.message });
        let superseded = |(at, newer): &(Position, String)| json!({ "file": file(at), at.unit: at.number, "newer_event_time": newer });
        json!({
            "written": self.written,
            "refused": self.refused,
            "first_refusals": self.reported.iter().map(refusal).collect::<Vec<_>>(),
            "superseded": self.superseded,
            "first_superseded": self.first_superseded.as_ref().map(superseded),
            "session": hex::encode(&self.session.to_token()),
        })
    }

    /// Returns the first refusal, whose kind determines the exit code.
    fn verdict(&self) -> anyhow::Result<()> {
        let Some((position, error)) = self.reported.first() else { return Ok(()) };
        let refused = crate::output::counted(self.refused as usize, position.unit);
        let message = format!("refused {refused}, first in {}: {error}", self.describe(*position));
        Err(Error::new(error.kind, message).into())
    }
}
