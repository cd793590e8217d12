//! The findings of commands, and how any error ends the process: its exit code, and its message for people or programs.

use std::process::ExitCode;

use granary_proto::convert::kind_code;
use granary_server::errors::{exit_code, message_of};
pub(crate) use granary_server::errors::{kind_of, of_node_status, of_status, of_stream_status, timed_out};

/// The exit code of [`CheckFailed`].
const CHECK_FAILED: u8 = 9;
/// The most problems that its message names.
const PROBLEMS_NAMED_MAX: usize = 10;

/// A check of a feature group has run, and has found these problems in its data.
#[derive(Debug)]
pub(crate) struct CheckFailed(pub(crate) Vec<String>);

impl std::fmt::Display for CheckFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (named, others) = self.0.split_at(self.0.len().min(PROBLEMS_NAMED_MAX));
        write!(f, "{}", named.join("; "))?;
        if others.is_empty() { Ok(()) } else { write!(f, "; and {} more", others.len()) }
    }
}

impl std::error::Error for CheckFailed {}

/// What a command has found and has already printed, with its exit code. No error is printed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Finding {
    /// The store is not as the files of a plan describe it.
    StoreDiffers = 10,
    /// The status has problems.
    Problems = 11,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::StoreDiffers => "the store differs from the files",
            Self::Problems => "the cluster has problems",
        })
    }
}

impl std::error::Error for Finding {}

/// Formats an error as one line of text, or as one JSON object.
pub(crate) fn render(error: &anyhow::Error, json: bool) -> String {
    let message = message_of(error);
    if json {
        let code = if error.is::<CheckFailed>() { "check_failed" } else { kind_code(kind_of(error)) };
        serde_json::json!({ "error": { "kind": code, "message": message } }).to_string()
    } else {
        format!("error: {message}")
    }
}

/// The exit code of the process for an error.
pub(crate) fn exit(error: &anyhow::Error) -> ExitCode {
    if let Some(finding) = error.downcast_ref::<Finding>() {
        return ExitCode::from(*finding as u8);
    }
    ExitCode::from(if error.is::<CheckFailed>() { CHECK_FAILED } else { exit_code(kind_of(error)) })
}

#[cfg(test)]
mod tests {
    use granary_types::{Error, ErrorKind};

    use super::*;

    #[test]
    fn json_has_the_kind_and_the_whole_message() {
        let failure = anyhow::Error::new(Error::new(ErrorKind::NotFound, "no such group")).context("describe");
        let json: serde_json::Value = serde_json::from_str(&render(&failure, true)).expect("JSON");
        assert_eq!(json["error"]["kind"], "not_found");
        assert_eq!(json["error"]["message"], "describe: no such group");
    }
}
