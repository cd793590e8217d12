//! `granary import feast`: translates the registry of a Feast repository to definition files and a script of loads.
//!
//! The files can be applied as they are written. A statement that would mean something else than in Feast is only a
//! comment, below a note that says what is missing.

mod group;
mod loads;
mod registry;
mod repository;
mod service;
mod text;
mod types;

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use granary_types::Error;
use serde_json::json;

use self::repository::Repository;
use self::text::{Document, MARK};
use crate::output::{Output, counted};

const EXPIRY_WARNING: &str = "a value that is older than its TTL is null online too, while Feast goes on serving it";

#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Translate the registry of a Feast repository to definition files and a script that loads its sources
    Feast(FeastArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Reads what `feast apply` has registered, and needs no server. Writes groups.sql, services.sql and load.sh, and
overwrites no file. What cannot be translated is listed, and marked with TODO(feast) in the files.

Examples:
  granary import feast feature_repo --to features
  granary import feast feature_repo --registry copy.db --project fraud")]
pub(crate) struct FeastArgs {
    /// Directory with feature_store.yaml
    repo: PathBuf,
    /// Directory for the files
    #[arg(long, value_name = "DIR", default_value = "features")]
    to: PathBuf,
    /// File with the registry [default: the registry in feature_store.yaml]
    #[arg(long, value_name = "FILE")]
    registry: Option<PathBuf>,
    /// Project in the registry [default: the project in feature_store.yaml]
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
}

pub(super) fn run(ImportCommand::Feast(args): ImportCommand, output: Output) -> anyhow::Result<()> {
    let repository = Repository::read(&args.repo, args.registry, args.project)?;
    let groups = group::translate(&repository);
    let documents =
        [group::document(&groups), service::document(&repository, &groups), loads::document(&repository, &groups)];
    write_files(&args.to, &documents)?;
    let notes: Vec<_> = documents.iter().flat_map(|it| it.notes.iter().map(|note| (it.name, note))).collect();
    let warnings = Vec::from_iter(groups.iter().any(|group| group.ttl_seconds > 0).then_some(EXPIRY_WARNING));
    let ([groups, services, loads], to) = (documents.each_ref().map(|it| it.active_count), args.to.display());
    let text = || {
        let (groups, services) = (counted(groups, "feature group"), counted(services, "feature service"));
        let mut lines = vec![format!("wrote {groups}, {services} and {} to {to}", counted(loads, "load"))];
        lines.extend((!notes.is_empty()).then(|| format!("not translated, and marked with {MARK}:")));
        lines.extend(notes.iter().map(|(file, note)| format!("  {file}:{}: {}", note.line, note.message)));
        lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.push(format!("next: granary apply {to} && sh {to}/load.sh"));
        lines.join("\n")
    };
    output.write_result(text, || {
        let notes = notes.iter().map(|(file, note)| json!({"file": file, "line": note.line, "message": note.message}));
        json!({
            "directory": to.to_string(), "feature_groups": groups, "feature_services": services, "loads": loads,
            "not_translated": notes.collect::<Vec<_>>(), "warnings": warnings,
        })
    })
}

/// Writes nothing if any of the files exists, since that file may have SQL that was written by hand.
fn write_files(directory: &Path, documents: &[Document]) -> Result<(), Error> {
    if let Some(path) = documents.iter().map(|it| directory.join(it.name)).find(|path| path.exists()) {
        return Err(Error::invalid(format!("{} exists already: name another directory with --to", path.display())));
    }
    for document in documents {
        let (path, mode) = (directory.join(document.name), if document.text.starts_with("#!") { 0o777 } else { 0o666 });
        fs::create_dir_all(directory)
            .and_then(|()| OpenOptions::new().write(true).create_new(true).mode(mode).open(&path))
            .and_then(|mut file| file.write_all(document.text.as_bytes()))
            .map_err(|error| Error::invalid(format!("{}: {error}", path.display())))?;
    }
    Ok(())
}
