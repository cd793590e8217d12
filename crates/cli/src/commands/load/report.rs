//! Says what `granary load` has done, and which files it has skipped.

use granary_proto::v1::{InvalidRow, KnownFile, KnownFileState, LoadOptions, LoadResponse};
use granary_types::Error;
use serde_json::{Value as Json, json};

use super::input::Input;
use crate::commands::files::missing_features_warning;
use crate::commands::time_text;
use crate::output::Output;
use crate::progress::Progress;

/// The most skipped files, and the most changed files, that the text names.
const FILES_NAMED_MAX: usize = 20;

/// The outcome of a load's job, for people and for programs.
pub(in crate::commands) fn describe_outcome(group: &str, response: &LoadResponse) -> (String, Json) {
    let LoadResponse { already_loaded, rows, files, online_records, invalid_rows, .. } = *response;
    let invalid = || response.first_invalid_rows.iter();
    let line = |it: &InvalidRow| match it.path.as_str() {
        "" => format!("row {}: {}\n", it.row, it.reason),
        path => format!("{path}, row {}: {}\n", it.row, it.reason),
    };
    let text = match (invalid_rows, already_loaded) {
        (1.., _) => invalid().map(line).collect(),
        (0, true) => format!("{group}: nothing has changed, because all rows were loaded before"),
        (0, false) => {
            let loaded = format!("{group}: loaded {rows} rows, and sent {online_records} to the online store");
            [loaded].into_iter().chain(left_out(response)).collect::<Vec<_>>().join("\n")
        }
    };
    let invalid: Vec<_> = invalid().map(|it| json!({"file": it.path, "row": it.row, "reason": it.reason})).collect();
    let json = json!({
        "feature_group": group, "already_loaded": already_loaded, "rows": rows, "files": files,
        "online_records": online_records, "invalid_rows": invalid_rows, "first_invalid_rows": invalid,
        "missing_features": response.missing_features, "unchanged_rows": response.unchanged_rows,
        "purged_rows": response.purged_rows,
    });
    (text, json)
}

/// A line for each reason for which rows were left out.
fn left_out(response: &LoadResponse) -> impl Iterator<Item = String> + use<> {
    let reasons = [
        (response.unchanged_rows, "their files had when they were last loaded; --again loads these too"),
        (response.purged_rows, "are older than a purge of their records"),
    ];
    reasons
        .into_iter()
        .filter(|(rows, _)| *rows > 0)
        .map(|(rows, reason)| format!("left out {rows} rows that {reason}"))
}

/// The sum of the responses to one command.
pub(super) struct Report<'a> {
    group: &'a str,
    inputs: &'a [Input],
    /// That of the last call.
    id: String,
    /// Its indexes of files are those of `inputs`.
    total: LoadResponse,
}

impl<'a> Report<'a> {
    pub(super) fn new(options: &'a LoadOptions, inputs: &'a [Input], plan: &LoadResponse) -> Self {
        let mut total = LoadResponse { already_loaded: true, ..plan.clone() };
        total.known_files.retain(|known| known.state() != KnownFileState::Unfinished);
        Self { group: &options.feature_group, inputs, id: options.load_id.clone(), total }
    }

    /// Adds the response to a call with the files of these indexes. Returns whether all its rows were valid.
    pub(super) fn add(&mut self, id: &str, indexes: &[usize], response: LoadResponse) -> bool {
        let (total, index) = (&mut self.total, |file: u32| indexes[file as usize] as u32);
        id.clone_into(&mut self.id);
        total.already_loaded &= response.already_loaded;
        total.rows += response.rows;
        total.unchanged_rows += response.unchanged_rows;
        total.purged_rows += response.purged_rows;
        total.files += response.files;
        total.online_records += response.online_records;
        total.invalid_rows = response.invalid_rows;
        let missing = response.missing_features.into_iter();
        let missing: Vec<String> = missing.filter(|name| !total.missing_features.contains(name)).collect();
        total.missing_features.extend(missing);
        let invalid = response.first_invalid_rows.into_iter();
        total.first_invalid_rows = invalid.map(|row| InvalidRow { file: index(row.file), ..row }).collect();
        // A concurrent load may have taken files since the plan.
        let skipped = response.known_files.into_iter().filter(|known| known.state() == KnownFileState::Loaded);
        total.known_files.extend(skipped.map(|known| KnownFile { file: index(known.file), ..known }));
        response.invalid_rows == 0
    }

    /// # Errors
    /// `Invalid` if there were invalid rows.
    pub(super) fn write(&self, output: Output) -> anyhow::Result<()> {
        let LoadResponse { rows, invalid_rows, .. } = self.total;
        output.write_result(|| self.to_text(), || self.to_json())?;
        if invalid_rows > 0 {
            let message = format!("nothing was loaded, because {invalid_rows} of {rows} rows are invalid");
            return Err(Error::invalid(message).into());
        }
        let missing: Vec<&str> = self.total.missing_features.iter().map(String::as_str).collect();
        missing_features_warning(&missing).inspect(|warning| Progress::new().print(warning));
        if output.is_json() {
            self.advice().inspect(|advice| Progress::new().print(advice));
        }
        Ok(())
    }

    fn to_text(&self) -> String {
        let (group, id, LoadResponse { rows, files, online_records, .. }) = (self.group, &self.id, &self.total);
        if self.total.invalid_rows > 0 {
            let line = |row: &InvalidRow| format!("{}, row {}: {}\n", self.name(row.file), row.row, row.reason);
            return self.total.first_invalid_rows.iter().map(line).collect();
        }
        let mut lines = Vec::new();
        for known in [self.skipped().collect::<Vec<_>>(), self.changed().collect()] {
            lines.extend(known.iter().take(FILES_NAMED_MAX).map(|known| self.describe(known)));
            let more = known.len().saturating_sub(FILES_NAMED_MAX);
            lines.extend((more > 0).then(|| format!("and {more} more such files, which --output json lists")));
        }
        lines.push(match (self.total.already_loaded, online_records) {
            (true, _) => format!("{group}: nothing has changed, because all files were loaded before"),
            (false, 0) => format!("{group}: loaded {rows} rows into {files} files (load {id})"),
            (false, _) => format!(
                "{group}: loaded {rows} rows, and sent {online_records} to the online store as the newest of their records (load {id})"
            ),
        });
        lines.extend(left_out(&self.total).chain(self.advice()));
        lines.join("\n")
    }

    fn describe(&self, known: &KnownFile) -> String {
        let (name, time, id) = (self.name(known.file), time_text(known.loaded_at_ms), &known.load_id);
        match (known.state(), known.later_loads) {
            (KnownFileState::Duplicate, _) => format!("skipped {name}: a later file of this load is the same"),
            (KnownFileState::Changed, _) => format!("{name} has changed since it was loaded at {time}"),
            (_, 0) => format!("skipped {name}: loaded at {time} (load {id})"),
            (_, later) => format!("skipped {name}: loaded at {time} (load {id}); later loads: {later}"),
        }
    }

    fn advice(&self) -> Option<String> {
        let count = self.skipped().filter(|known| known.state() == KnownFileState::Loaded).count();
        (count > 0).then(|| {
            format!(
                "files that were loaded before are skipped ({count} of {}), so values that were written or reverted \
                 since then stay; --again loads these files again",
                self.inputs.len()
            )
        })
    }

    fn to_json(&self) -> Json {
        let LoadResponse { already_loaded, rows, files, online_records, invalid_rows, .. } = self.total;
        let invalid = |row: &InvalidRow| json!({"file": self.name(row.file), "row": row.row, "reason": row.reason});
        let known = |known: &KnownFile| match known.state() {
            KnownFileState::Duplicate => json!({"file": self.name(known.file), "duplicate": true}),
            _ => json!({
                "file": self.name(known.file), "load_id": known.load_id, "loaded_at": time_text(known.loaded_at_ms),
                "later_loads": known.later_loads,
            }),
        };
        json!({
            "feature_group": self.group, "id": (!already_loaded).then_some(&self.id), "already_loaded": already_loaded,
            "rows": rows, "files": files, "online_records": online_records, "invalid_rows": invalid_rows,
            "first_invalid_rows": self.total.first_invalid_rows.iter().map(invalid).collect::<Vec<_>>(),
            "skipped_files": self.skipped().map(known).collect::<Vec<_>>(),
            "missing_features": self.total.missing_features, "unchanged_rows": self.total.unchanged_rows,
            "purged_rows": self.total.purged_rows,
            "changed_files": self.changed().map(known).collect::<Vec<_>>(),
        })
    }

    fn skipped(&self) -> impl Iterator<Item = &KnownFile> {
        self.total.known_files.iter().filter(|known| known.state() != KnownFileState::Changed)
    }

    fn changed(&self) -> impl Iterator<Item = &KnownFile> {
        self.total.known_files.iter().filter(|known| known.state() == KnownFileState::Changed)
    }

    fn name(&self, file: u32) -> String {
        self.inputs[file as usize].name().display().to_string()
    }
}
