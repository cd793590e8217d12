//! `granary-history check FILE`: checks a recorded history and prints a report.
//!
//! The exit code is 0 when every promise holds, 1 when one is broken, and 2 when the file cannot be read or is not a
//! valid history.

use std::fs::File;
use std::io::{BufReader, Write};
use std::process::ExitCode;

use granary_history::{History, Promises, check, format};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (file, promises) = match arguments.as_slice() {
        ["check", file] => (*file, Promises::default()),
        ["check", "--monotonic-reads", file] => (*file, Promises { monotonic_reads: true, raw_rows: false }),
        ["check", "--raw-rows", file] => (*file, Promises { monotonic_reads: false, raw_rows: true }),
        _ => return exit_with(2, "usage: granary-history check [--monotonic-reads | --raw-rows] FILE"),
    };
    let history = match read(file) {
        Ok(history) => history,
        Err(error) => return exit_with(2, &format!("{file}: {error}")),
    };
    let granary_history::Header { harness, seed, build } = &history.header;
    let run = format!("{} events of {harness}, seed {seed}, build {build}", history.events.len());
    match check(&history, promises) {
        Ok(report) => exit_with(u8::from(!report.holds()), &format!("{run}\n{report}")),
        Err(invalid) => exit_with(2, &format!("{file}: {invalid}")),
    }
}

fn read(file: &str) -> Result<History, format::Error> {
    format::read(BufReader::new(File::open(file)?))
}

fn exit_with(code: u8, text: &str) -> ExitCode {
    // A closed stdout does not change the result.
    drop(writeln!(std::io::stdout(), "{text}"));
    ExitCode::from(code)
}
