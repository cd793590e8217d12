//! The SQL shell: runs what the user enters, until Ctrl-D. An error or Ctrl-C ends only the present input.

use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use tokio::signal::unix::{SignalKind, signal};

use super::completion::Names;
use super::editor::{Editor, command_in};
use super::{Runner, script};
use crate::commands::print_error;
use crate::errors;
use crate::output::{Output, OutputFormat};

const HELP: &str = "\
A statement ends with a semicolon, and may have several lines.
Tab completes names, Ctrl-R searches the history, Ctrl-C cancels a query.

DESCRIBE TABLE_NAME;  list the columns of a table
.tables               list the tables, and read the names for Tab again
.mode MODE            fit (the terminal), full (everything), csv or json
.maxrows ROWS         show up to this many rows in the mode fit
.quit                 leave the shell, as Ctrl-D does";

struct Shell<'a> {
    runner: Runner<'a>,
    editor: Editor,
}

pub(super) async fn run(mut runner: Runner<'_>) -> anyhow::Result<()> {
    runner.args.result.in_shell = true;
    let mut shell = Shell { runner, editor: Editor::new()? };
    match shell.load_names().await {
        Ok(names) => shell.editor.set_names(names),
        Err(error) if errors::kind_of(&error) == ErrorKind::Unavailable => return Err(error),
        Err(error) => print_error(&format!("warning: Tab completes no names until .tables succeeds: {error:#}")),
    }
    print_error(&format!("SQL on {}. End statements with a semicolon; .help says more.", shell.runner.global.endpoint));
    loop {
        // Listens from before the prompt, so that a Ctrl-C right after Enter is not lost. At the prompt, the editor
        // reads Ctrl-C as a key.
        let mut interrupts = signal(SignalKind::interrupt())?;
        let Some(input) = tokio::task::block_in_place(|| shell.editor.read())? else { return Ok(()) };
        if matches!(command_in(&input), Some("quit" | "exit" | "q")) {
            return Ok(());
        }
        let result = tokio::select! {
            result = shell.execute(&input) => result,
            _ = interrupts.recv() => {
                print_error("\ncancelled");
                Ok(())
            }
        };
        if let Err(error) = result {
            print_error(&errors::render(&error, shell.runner.context.output.is_json()));
        }
    }
}

impl Shell<'_> {
    async fn execute(&mut self, input: &str) -> anyhow::Result<()> {
        if let Some(command) = command_in(input) {
            return self.command(command).await;
        }
        let runtime = Runtime::system();
        for sql in script::split(input).statements {
            let start = runtime.instant();
            self.runner.execute(sql).await?;
            print_error(&format!("took {:.3} s", (runtime.instant() - start).as_secs_f64()));
        }
        Ok(())
    }

    async fn command(&mut self, command: &str) -> anyhow::Result<()> {
        match command.split_whitespace().collect::<Vec<_>>()[..] {
            ["help"] => print_error(HELP),
            ["tables"] => {
                let (names, output) = (self.load_names().await?, self.runner.context.output);
                let rows: Vec<_> = names.tables().map(|table| vec![table.clone()]).collect();
                output.write_result(|| output.list(&["table"], &rows), || rows.concat().into())?;
                self.editor.set_names(names);
            }
            ["mode", mode] => {
                self.runner.context.output = Output::new(match mode {
                    "fit" | "full" => OutputFormat::Text,
                    "csv" => OutputFormat::Csv,
                    "json" => OutputFormat::Json,
                    _ => return Err(Error::invalid(format!(".mode takes fit, full, csv or json, got {mode:?}")).into()),
                });
                self.runner.args.result.full = mode == "full";
            }
            ["maxrows", rows] => {
                let invalid = |_| Error::invalid(format!(".maxrows takes a number above 0, got {rows:?}"));
                self.runner.args.result.max_rows = Some(rows.parse().map_err(invalid)?);
            }
            _ => return Err(Error::invalid(format!("unknown command or arguments, see .help: .{command}")).into()),
        }
        Ok(())
    }

    async fn load_names(&self) -> anyhow::Result<Names> {
        self.runner.global.within_timeout(Box::pin(Names::load(&self.runner.context.client))).await
    }
}
