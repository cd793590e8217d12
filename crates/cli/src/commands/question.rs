//! A question on a terminal, which a person answers with yes or no.

use std::io::{IsTerminal, Write, stderr, stdin};

use granary_types::Error;

use super::global::Global;
use crate::output::terminal::escape_lines;

/// Whether a person can see and answer a question, and has not given `--yes`.
pub(super) fn may_ask(global: &Global) -> bool {
    !global.yes && stdin().is_terminal() && stderr().is_terminal()
}

/// Asks whether to make a deletion, and blocks until the answer.
///
/// # Errors
/// `Invalid` for any answer but yes.
pub(super) fn ask(global: &Global, deletion: &str) -> anyhow::Result<()> {
    match is_confirmed(&format!("On {}: {deletion}", global.endpoint))? {
        true => Ok(()),
        false => Err(Error::invalid("nothing was deleted: answer y, or add --yes").into()),
    }
}

/// Asks a question, and blocks until the answer.
pub(super) fn is_confirmed(question: &str) -> std::io::Result<bool> {
    write!(stderr(), "{}? [y/N] ", escape_lines(question))?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
