//! Translates AWS's identity-based IAM policy documents into Cedar.
//!
//! Each IAM statement becomes one Cedar statement that applies to the same requests, or that denies more. A
//! document with anything that Cedar cannot express is refused, and the error names all such parts.

mod actions;
mod condition;
mod expression;
mod json;
mod resources;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::Display;

use cedar_policy::Effect;
use granary_auth::Principal;
use granary_types::Error;

use self::actions::Actions;
use self::expression::Clause;
use self::json::{Json, Object};
use crate::policy;

/// The limit of IAM's API.
const DOCUMENT_BYTES_MAX: usize = 128 << 10;

/// How a document is translated.
#[derive(Debug, Clone)]
pub struct Options {
    /// Whom the statements apply to.
    pub grantee: Grantee,
    /// Leaves out actions that Granary does not have, instead of refusing the document.
    pub skip_unknown_actions: bool,
}

/// The identity that a document would be attached to in IAM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Grantee {
    /// Every authenticated caller.
    Everyone,
    /// A principal, by its name.
    User(String),
    /// Every principal with this role.
    Role(String),
}

/// A translated document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    /// A policy that passes [`policy::validate`].
    pub cedar: String,
    /// What was left out, and where the effect may surprise a user of AWS; for people.
    pub notes: Vec<String>,
}

/// Translates a document in JSON. Blocks like [`policy::validate`].
///
/// # Errors
/// `Invalid`, with a line for each part that cannot be translated.
pub fn translate(document: &str, options: &Options) -> Result<Translation, Error> {
    if document.len() > DOCUMENT_BYTES_MAX {
        let bytes = document.len();
        return Err(Error::invalid(format!("an IAM document has at most {DOCUMENT_BYTES_MAX} bytes, got {bytes}")));
    }
    if let Grantee::User(name) | Grantee::Role(name) = &options.grantee {
        Principal::new(name, [])?;
    }
    let json: Json = serde_json::from_str(document.trim_start_matches('\u{feff}'))
        .map_err(|error| Error::invalid(format!("the IAM document is not JSON: {error}")))?;

    let mut report = Report { place: "document".to_owned(), problems: Vec::new(), notes: Vec::new() };
    let (mut statements, mut ids) = (Vec::new(), BTreeSet::new());
    for (statement, number) in statements_of(&json, &mut report).iter().zip(1..) {
        report.place = format!("statement {number}");
        let Some(statement) = statement.object("a statement", &mut report) else { continue };
        let id = sid_of(statement, &mut report).map_or_else(|| format!("statement-{number}"), str::to_owned);
        statements.extend(translate_statement(statement, &id, options, &mut report));
        if !ids.insert(id) {
            report.refuse("an earlier statement has the same Sid");
        }
    }
    report.finish(statements)
}

/// The problems and notes of a document. After a problem the translation goes on only to find the others.
struct Report {
    /// The part of the document that is being translated.
    place: String,
    problems: Vec<String>,
    notes: Vec<String>,
}

impl Report {
    fn refuse(&mut self, problem: impl Display) {
        self.problems.push(format!("{}: {problem}", self.place));
    }

    fn note_here(&mut self, note: impl Display) {
        self.notes.push(format!("{}: {note}", self.place));
    }

    fn note_once(&mut self, note: &str) {
        if !self.notes.iter().any(|known| known == note) {
            self.notes.push(note.to_owned());
        }
    }

    fn finish(mut self, statements: Vec<Statement>) -> Result<Translation, Error> {
        if !self.problems.is_empty() {
            let problems = self.problems.join("\n  ");
            return Err(Error::invalid(format!("the IAM document cannot be translated:\n  {problems}")));
        }
        if statements.is_empty() {
            return Err(Error::invalid("no statement of the IAM document applies to Granary"));
        }
        let [allowed, denied] = [Effect::Permit, Effect::Forbid].map(|effect| {
            let statements = statements.iter().filter(|it| it.effect == effect);
            statements.flat_map(|it| it.actions.matched.iter().copied()).collect::<BTreeSet<_>>()
        });
        actions::note_differences(&allowed, &denied, &mut self);
        let cedar = statements.into_iter().map(|it| it.cedar).collect::<Vec<_>>().join("\n");
        policy::validate("document", &cedar, None)
            .map_err(|error| Error::new(error.kind, format!("the translation is not a valid policy: {error}")))?;
        Ok(Translation { cedar, notes: self.notes })
    }
}

/// A translated statement.
struct Statement {
    effect: Effect,
    actions: Actions,
    cedar: String,
}

/// The value of `Action` or `Resource`, or of its negation.
struct Patterns {
    patterns: Vec<String>,
    is_negated: bool,
}

fn statements_of<'a>(document: &'a Json, report: &mut Report) -> &'a [Json] {
    let Some(document) = document.object("a document", report) else { return &[] };
    check_elements(document, &["Version", "Id", "Statement"], report);
    if document.get("Version").is_some_and(|it| !matches!(it.text(), Some("2012-10-17" | "2008-10-17"))) {
        report.refuse("Version must be \"2012-10-17\" or \"2008-10-17\"");
    }
    let statements = document.get("Statement").map(Json::items).unwrap_or_default();
    if statements.is_empty() {
        report.refuse("Statement is missing or empty");
    }
    statements
}

/// Also adds the Sid to the place of the report.
fn sid_of<'a>(statement: &'a Object, report: &mut Report) -> Option<&'a str> {
    let sid = statement.get("Sid")?.text().filter(|sid| sid.len() <= 256 && !sid.contains(char::is_control));
    match sid {
        None => report.refuse("Sid must be a string of at most 256 bytes without control characters"),
        Some("") => return None,
        Some(sid) => report.place = format!("{} ({sid})", report.place),
    }
    sid
}

/// `None` if the statement can never apply, or has a problem.
fn translate_statement(statement: &Object, id: &str, options: &Options, report: &mut Report) -> Option<Statement> {
    let elements = ["Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition"];
    check_elements(statement, &elements, report);
    let effect = effect_of(statement, report);
    let actions = patterns_of(statement, "Action", report);
    let actions = actions.map(|patterns| Actions::new(patterns, options.skip_unknown_actions, report));
    let resources = patterns_of(statement, "Resource", report);
    if actions.as_ref().is_some_and(|it| it.matched.is_empty()) && options.skip_unknown_actions {
        // Its resources and conditions are those of other services.
        report.note_here("left out, because it has none of Granary's actions");
        return None;
    }
    let mut clauses = Vec::from_iter(resources.map(|patterns| resources::translate(&patterns, effect, report)));
    if let Some(block) = statement.get("Condition") {
        let matched = actions.as_ref().map(|it| it.matched.as_slice()).unwrap_or_default();
        clauses.extend(condition::translate(block, matched, report));
    }
    let (effect, actions) = (effect?, actions?);
    if actions.matched.is_empty() || clauses.contains(&Clause::Constant(false)) {
        report.note_here("left out, because it can never apply");
        return None;
    }
    let principal = match &options.grantee {
        Grantee::Everyone => "principal".to_owned(),
        Grantee::User(name) => format!("principal == User::{}", expression::quote(name)),
        Grantee::Role(name) => format!("principal in Role::{}", expression::quote(name)),
    };
    let (id, action) = (expression::quote(id), actions.scope(effect));
    let clauses: String = clauses.iter().map(Clause::to_string).collect();
    let cedar = format!("@id({id})\n{effect} (\n  {principal},\n  {action},\n  resource\n){clauses};\n");
    Some(Statement { effect, actions, cedar })
}

fn check_elements(object: &Object, known: &[&str], report: &mut Report) {
    for (name, _) in object.members.iter().filter(|(name, _)| !known.contains(&name.as_str())) {
        let hint = match name.as_str() {
            "Principal" | "NotPrincipal" => ": only identity-based policies can be imported",
            _ => "",
        };
        report.refuse(format!("element {name:?} is not supported{hint}"));
    }
}

fn effect_of(statement: &Object, report: &mut Report) -> Option<Effect> {
    match statement.get("Effect").and_then(Json::text) {
        Some("Allow") => Some(Effect::Permit),
        Some("Deny") => Some(Effect::Forbid),
        _ => {
            report.refuse("Effect must be \"Allow\" or \"Deny\"");
            None
        }
    }
}

fn patterns_of(statement: &Object, element: &str, report: &mut Report) -> Option<Patterns> {
    let negated = format!("Not{element}");
    match (statement.get(element), statement.get(&negated)) {
        (Some(json), None) => Some(Patterns { patterns: json.values(element, report)?, is_negated: false }),
        (None, Some(json)) => Some(Patterns { patterns: json.values(&negated, report)?, is_negated: true }),
        _ => {
            report.refuse(format!("exactly one of {element} and {negated} is required"));
            None
        }
    }
}

/// Whether an ASCII text matches a pattern with IAM's wildcards `*` and `?`.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    // Whether the pattern so far matches the prefix of each length.
    let mut prefixes = vec![false; text.len() + 1];
    prefixes[0] = true;
    for symbol in pattern.bytes() {
        let Some(shortest) = prefixes.iter().position(|is_match| *is_match) else { return false };
        if symbol == b'*' {
            prefixes[shortest..].fill(true);
            continue;
        }
        for (index, byte) in text.bytes().enumerate().rev() {
            prefixes[index + 1] = prefixes[index] && (symbol == b'?' || symbol == byte);
        }
        prefixes[0] = false;
    }
    prefixes[text.len()]
}
