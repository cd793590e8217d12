//! `granary init`, `plan`, `apply` and `export`: a directory of SQL files that describes a store.

pub(super) mod directory;
mod plan_text;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use granary_proto::v1::{DefinitionFile, DefinitionPlan, DefinitionsRequest, ExportDefinitionsRequest};
use serde_json::json;

use super::global::Global;
use super::{Context, feature_view, print_error, question};
use crate::client::StoreClient;
use crate::errors::Finding;
use crate::output::{Output, counted, shell_word};

/// The paths and the texts of the files that `init` writes.
const EXAMPLE: [(&str, &str); 3] = [
    ("groups.sql", include_str!("definitions/example/groups.sql")),
    ("views.sql", include_str!("definitions/example/views.sql")),
    ("services.sql", include_str!("definitions/example/services.sql")),
];

#[derive(Debug, Args)]
pub(crate) struct DirectoryArgs {
    /// Directory of the .sql files
    #[arg(default_value = "features", value_name = "DIR")]
    directory: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    files: DirectoryArgs,
    /// Also drop what the files do not have and the old versions that nothing reads, and shorten retentions
    #[arg(long)]
    prune: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Nothing is dropped without --prune. A changed view or service becomes a new version, and the old version is served until
the new version is ready.

Example:
  granary apply features --wait")]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    changes: PlanArgs,
    /// Apply only the plan with this id. The exit code is 8 if the files or the store have changed since that plan
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    plan: Option<String>,
    /// Wait until the newest version of each view in the store is ready
    #[arg(long)]
    wait: bool,
}

impl PlanArgs {
    fn request(&self, plan_id: String) -> anyhow::Result<DefinitionsRequest> {
        Ok(DefinitionsRequest { files: directory::read(&self.files.directory)?, prune: self.prune, plan_id })
    }
}

impl DirectoryArgs {
    /// The directory as an argument in a shell.
    fn quoted(&self) -> String {
        shell_word(&self.directory.to_string_lossy())
    }
}

pub(super) fn init(output: Output, args: &DirectoryArgs) -> anyhow::Result<()> {
    let files = EXAMPLE.map(|(path, sql)| DefinitionFile { path: path.to_owned(), sql: sql.to_owned() });
    let paths = directory::write(&args.directory, &files)?;
    let (written, directory) = (paths.join(", "), args.quoted());
    let text = format!(
        "wrote {written}

Start a store with `granary dev` in another terminal, and then:
  granary plan {directory}
  granary apply {directory} --wait
  granary put payments id=p1 card=c1 amount=25 paid_at=$(date -u +%FT%TZ)
  granary get-features --service fraud card=c1 --input amount=100"
    );
    output.write_result(|| text, || json!({ "files": paths }))
}

pub(super) async fn plan(context: &Context, args: PlanArgs) -> anyhow::Result<()> {
    let plan = request_plan(context, args.request(String::new())?).await?;
    let mut text = plan_text::planned(&plan);
    if plan.changes.iter().any(|change| change.action != "keep") {
        let prune = if args.prune { " --prune" } else { "" };
        text += &format!(
            "\nTo make exactly these changes: granary apply {}{prune} --plan {}",
            args.files.quoted(),
            plan.id
        );
    }
    context.output.write_result(|| text, || json!(plan))?;
    if plan.differs { Err(Finding::StoreDiffers.into()) } else { Ok(()) }
}

async fn request_plan(context: &Context, request: DefinitionsRequest) -> anyhow::Result<DefinitionPlan> {
    Ok(context.client.call(StoreClient::plan_definitions, request).await?)
}

/// `--timeout` limits the plan and the change, but neither the question nor `--wait`.
pub(super) async fn apply(context: &Context, args: ApplyArgs, global: &Global) -> anyhow::Result<()> {
    let mut request = args.changes.request(args.plan.unwrap_or_default())?;
    let mut was_shown = false;
    if request.prune && question::may_ask(global) {
        let plan = global.within_timeout(request_plan(context, request.clone())).await?;
        if request.plan_id.is_empty() {
            request.plan_id.clone_from(&plan.id);
        }
        // An update can drop features, or shorten a retention. The id of another plan is refused below.
        let may_delete = plan.changes.iter().any(|change| !matches!(change.action.as_str(), "create" | "keep"));
        was_shown = may_delete && request.plan_id == plan.id;
        if was_shown {
            print_error(&plan_text::planned(&plan));
            question::ask(global, "apply this plan, with all that it drops")?;
        }
    }
    let call = async { anyhow::Ok(context.client.call(StoreClient::apply_definitions, request).await?) };
    let applied = global.within_timeout(call).await?;
    let mut text = if was_shown { String::new() } else { plan_text::changes(&applied) };
    text += &plan_text::summary("Applied", &applied);
    if !args.wait && applied.changes.iter().any(|change| !change.backfill.is_empty()) {
        text += "\nThe views are filled in the background. See `granary feature-view wait NAME`.";
    }
    context.output.write_result(|| text, || json!(applied))?;
    if args.wait {
        feature_view::wait_until_all_are_ready(context).await.context("the files are applied")?;
    }
    Ok(())
}

pub(super) async fn export(context: &Context, args: DirectoryArgs) -> anyhow::Result<()> {
    let exported = context.client.call(StoreClient::export_definitions, ExportDefinitionsRequest {}).await?;
    let paths = directory::write(&args.directory, &exported.files)?;
    for warning in &exported.warnings {
        print_error(&format!("warning: {warning}"));
    }
    let text = || match paths.len() {
        0 => "wrote no files: the store has no definitions that you may describe".to_owned(),
        count => format!("wrote {} to {}", counted(count, "file"), args.directory.display()),
    };
    context.output.write_result(text, || json!({ "files": paths, "warnings": exported.warnings }))
}
