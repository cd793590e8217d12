//! The line editor of the SQL shell, with its history file.

use std::path::PathBuf;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Behavior, CompletionType, Config, Helper};

use super::completion::Names;
use super::script;
use crate::commands::print_error;

const HISTORY_ENTRIES_MAX: usize = 1_000;
/// Longer input is run, but not remembered.
const HISTORY_ENTRY_BYTES_MAX: usize = 16 << 10;

/// Reads statements and commands from the terminal.
pub(super) struct Editor {
    lines: rustyline::Editor<Names, FileHistory>,
    /// rustyline lets only the owner read the file, and locks the file against other shells.
    history_file: Option<PathBuf>,
}

impl Editor {
    pub(super) fn new() -> rustyline::Result<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_ENTRIES_MAX)?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .completion_show_all_if_ambiguous(true)
            // Keeps the prompt out of redirected output.
            .behavior(Behavior::PreferTerm);
        let mut editor = Self { lines: rustyline::Editor::with_config(config.build())?, history_file: history_file() };
        editor.set_names(Names::default());
        if let Some(file) = editor.history_file.as_ref().filter(|file| file.exists())
            && let Err(error) = editor.lines.load_history(file)
        {
            editor.give_up_history_file(&error);
        }
        Ok(editor)
    }

    pub(super) fn set_names(&mut self, names: Names) {
        self.lines.set_helper(Some(names));
    }

    /// Blocks until the user has entered a command or whole statements. Returns `None` after Ctrl-D.
    pub(super) fn read(&mut self) -> rustyline::Result<Option<String>> {
        let input = match self.lines.readline("granary> ") {
            Err(ReadlineError::Eof) => return Ok(None),
            Err(ReadlineError::Interrupted) => String::new(),
            other => other?,
        };
        if input.len() <= HISTORY_ENTRY_BYTES_MAX
            && self.lines.add_history_entry(input.trim_end())?
            && let Some(file) = &self.history_file
            && let Err(error) = self.lines.append_history(file)
        {
            self.give_up_history_file(&error);
        }
        Ok(Some(input))
    }

    fn give_up_history_file(&mut self, error: &ReadlineError) {
        if let Some(file) = self.history_file.take() {
            print_error(&format!("warning: the history is not saved: {error}: file={}", file.display()));
        }
    }
}

fn history_file() -> Option<PathBuf> {
    let in_home = || Some(std::env::home_dir()?.join(".granary_history"));
    let file = std::env::var_os("GRANARY_HISTORY_FILE").map(PathBuf::from).or_else(in_home)?;
    // rustyline would change the permissions of /dev/null.
    (!file.as_os_str().is_empty() && (file.is_file() || !file.exists())).then_some(file)
}

/// The command of the shell in `input`, without its dot, or `None` for SQL.
pub(super) fn command_in(input: &str) -> Option<&str> {
    let input = input.trim().trim_end_matches(';');
    input.strip_prefix('.').or_else(|| ["help", "quit", "exit"].contains(&input).then_some(input))
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let is_complete = command_in(context.input()).is_some() || script::split(context.input()).is_complete;
        Ok(if is_complete { ValidationResult::Valid(None) } else { ValidationResult::Incomplete })
    }
}

impl Completer for Names {
    type Candidate = String;

    fn complete(&self, sql: &str, at: usize, _: &rustyline::Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(if command_in(sql).is_some() { (at, Vec::new()) } else { self.candidates(sql, at) })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}
