//! Rules for names. Above all, no two names of one kind differ only in case.
//!
//! SQL, Glue and the conditions of IAM ignore case. If `Risk` and `risk` both existed, a query or a policy that is
//! meant for one would silently apply to the other.

use std::collections::BTreeMap;

use crate::{Error, ErrorKind};

/// The longest name of a training set or a load, in bytes.
const NAME_LEN_MAX: usize = 128;

/// Checks a name that becomes part of a path.
///
/// # Errors
/// `Invalid`, with the rule.
pub fn check_path_name(what: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.') {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{what} has 1 to {NAME_LEN_MAX} letters, digits, '-', '_' and '.', and no '.' at first: got {name:?}"
    )))
}

/// A text without case. Some letters only meet their plain form in upper case.
pub fn fold_case(text: &str) -> String {
    text.to_uppercase().to_lowercase()
}

/// Refuses a new name that differs only in case from an existing one. An equal name passes. Names must be ASCII.
///
/// # Errors
/// `InUse`, naming `what` and the existing name.
pub fn check_no_other_case<'a>(
    what: &str,
    name: &str,
    existing: impl IntoIterator<Item = &'a String>,
) -> Result<(), Error> {
    match existing.into_iter().find(|other| *other != name && other.eq_ignore_ascii_case(name)) {
        Some(other) => Err(other_case_exists(what, name, other)),
        None => Ok(()),
    }
}

/// The error for a new name that differs only in case from the existing name `other`.
pub fn other_case_exists(what: &str, name: &str, other: &str) -> Error {
    let message = format!("{what} {other:?} exists already, and {name:?} differs only in case: choose another name");
    Error::new(ErrorKind::InUse, message)
}

/// Refuses a list in which two names differ only in case. Equal names pass.
///
/// # Errors
/// `Invalid`, naming `what`, which is a plural, and both names.
pub fn check_one_case<'a>(what: &str, names: impl IntoIterator<Item = &'a str>) -> Result<(), Error> {
    let mut spellings = BTreeMap::new();
    for name in names {
        let first = *spellings.entry(fold_case(name)).or_insert(name);
        if first != name {
            return Err(Error::invalid(format!("{what} {first:?} and {name:?} differ only in case")));
        }
    }
    Ok(())
}
