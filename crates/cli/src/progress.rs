//! Shows progress on standard error: as bars on a terminal, otherwise as lines.

use std::io::{IsTerminal, Write, stderr};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Shows the progress of a command.
#[derive(Debug)]
pub(crate) struct Progress {
    terminal: bool,
}

/// The progress of one step, whose end may be unknown.
#[derive(Debug)]
pub(crate) struct Step {
    bar: ProgressBar,
    name: String,
    terminal: bool,
}

impl Progress {
    /// Checks whether standard error is a terminal.
    pub(crate) fn new() -> Self {
        Self { terminal: stderr().is_terminal() }
    }

    /// Prints a line.
    pub(crate) fn print(&self, text: &str) {
        // A command goes on if its progress cannot be shown.
        let _ = writeln!(stderr(), "{text}");
    }

    /// Starts a step that counts up to `total`. `unit` is the plural of what it counts.
    pub(crate) fn count(&self, name: &str, total: usize, unit: &str) -> Step {
        let template =
            format!("{{msg:<26}} {{bar:30}} {{human_pos:>7}} of {{human_len}} {unit}  {{per_sec:0}}  eta {{eta}}");
        self.step(name, ProgressBar::new(total as u64), &template)
    }

    /// Starts a step that takes this number of seconds.
    pub(crate) fn time(&self, name: &str, seconds: u64) -> Step {
        self.step(name, ProgressBar::new(seconds), "{msg:<26} {bar:30} {pos} of {len} s  {prefix}")
    }

    /// Starts a step that reads a file of this size.
    pub(crate) fn file(&self, name: &str, bytes: u64) -> Step {
        self.step(name, ProgressBar::new(bytes), "{msg:<26} {bar:30} {bytes} of {total_bytes}  {prefix}")
    }

    /// Starts a step of unknown length.
    pub(crate) fn wait(&self, name: &str) -> Step {
        self.step(name, ProgressBar::new_spinner(), "{msg:<26} {spinner} {elapsed}  {prefix}")
    }

    fn step(&self, name: &str, bar: ProgressBar, template: &str) -> Step {
        if self.terminal {
            let style = ProgressStyle::with_template(template).expect("the templates are ours");
            bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(10));
            bar.set_style(style.progress_chars("=> "));
            bar.set_message(name.to_owned());
            bar.enable_steady_tick(Duration::from_millis(200));
        } else {
            bar.set_draw_target(ProgressDrawTarget::hidden());
            self.print(&format!("{name} ..."));
        }
        Step { bar, name: name.to_owned(), terminal: self.terminal }
    }
}

impl Step {
    /// Adds to the position. Without a terminal, prints a line after each 10 %.
    pub(crate) fn add(&self, count: usize) {
        let before = self.bar.position();
        self.bar.inc(count as u64);
        let Some(total) = self.bar.length().filter(|&total| total > 0 && !self.terminal) else { return };
        let (tenths_before, tenths) = (before * 10 / total, self.bar.position() * 10 / total);
        if tenths > tenths_before {
            let _ = writeln!(stderr(), "{}: {}0 %, {:.0}/s", self.name, tenths, self.bar.per_sec());
        }
    }

    /// Sets the position and a note. Without a terminal, prints a line after each 10 %.
    pub(crate) fn set_position(&self, position: u64, note: &str) {
        let before = self.bar.position();
        self.bar.set_prefix(note.to_owned());
        self.bar.set_position(position);
        let Some(total) = self.bar.length().filter(|&total| total > 0 && !self.terminal) else { return };
        let (tenths_before, tenths) = (before * 10 / total, position * 10 / total);
        if tenths > tenths_before {
            let _ = writeln!(stderr(), "{}: {tenths}0 %, {note}", self.name);
        }
    }

    /// Ends the step and prints its result.
    pub(crate) fn finish(self, result: &str) {
        self.bar.finish_and_clear();
        let _ = writeln!(stderr(), "{:<26} {result}", self.name);
    }
}
