//! The ids of query executions, which say when an execution began and whose it is.
//!
//! The name of each file that an execution writes begins with its id. The files outlive the execution's documents, and
//! even the warehouse, if a cluster with another warehouse uses the same bucket. So the id itself names their owner,
//! and nothing has to be stored or looked up for it.
//!
//! An id is a UUID of version 8. Apart from version and variant it has:
//!
//! | bits | content |
//! |---|---|
//! | 42 | the time in milliseconds since the Unix epoch, so that ids sort by time |
//! | 24 | random |
//! | 56 | a hash of the bits before, and of the principal |

use granary_auth::Caller;
use uuid::{Builder, Uuid, Version};

use crate::documents::digest;

/// The length of an id, in bytes.
const ID_LEN: usize = 36;
/// The length of the hash at its end, in hexadecimal digits.
const HASH_DIGITS: usize = 14;

/// A new id for an execution of `principal`, which is `None` without authentication.
pub(crate) fn new_id(now_ms: u64, random: u128, principal: Option<&str>) -> String {
    let unowned = (u128::from(now_ms) << 86) | (random >> 42);
    with_owner(Builder::from_custom_bytes(unowned.to_be_bytes()).into_uuid(), principal).to_string()
}

/// Replaces the hash of an id by the one for `principal`.
fn with_owner(id: Uuid, principal: Option<&str>) -> Uuid {
    let digits = id.simple().to_string();
    let start = &digits[..digits.len() - HASH_DIGITS];
    let hash = digest(&[start].into_iter().chain(principal).collect::<Vec<_>>());
    format!("{start}{}", &hash[..HASH_DIGITS]).parse().expect("32 hexadecimal digits")
}

/// Whether a string is a valid id, so that it is safe in a path.
pub(crate) fn is_id(text: &str) -> bool {
    text.len() == ID_LEN
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

/// The time in an id, in milliseconds since the Unix epoch.
pub(crate) fn millis_of(id: &str) -> Option<u64> {
    u64::try_from(Uuid::try_parse(id).ok()?.as_u128() >> 86).ok()
}

/// Whether a file is named after an execution that a caller may not see. Executions without a principal are only for
/// administrators.
pub(crate) fn is_result_of_another(caller: &Caller, file_name: &str) -> bool {
    let principal = caller.principal().map(|principal| &**principal.name());
    !caller.is_unrestricted() && is_named_after_another(principal, file_name)
}

fn is_named_after_another(principal: Option<&str>, file_name: &str) -> bool {
    let id = file_name.get(..ID_LEN).and_then(|id| Uuid::try_parse(id).ok());
    id.is_some_and(|id| id.get_version() == Some(Version::Custom) && with_owner(id, principal) != id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_must_name_its_time_and_its_owner() {
        let id = new_id(1_790_000_000_123, u128::MAX, Some("alice"));
        assert!(is_id(&id) && id < new_id(1_790_000_000_124, 0, Some("bob")), "{id}");
        assert_eq!(millis_of(&id), Some(1_790_000_000_123));
        for name in [format!("{id}.csv"), format!("{}_00000", id.to_uppercase())] {
            assert!(!is_named_after_another(Some("alice"), &name) && is_named_after_another(Some("bob"), &name));
        }
        assert!(is_named_after_another(Some("alice"), &new_id(1, 2, None)));
        for name in ["0f6ad1a9-5a3e-4f5e-8b7e-0a6a4c3f2d1b.csv", "0190a6a4-5a3e-7f5e-8b7e-0a6a4c3f2d1b", "part-0"] {
            assert!(!is_named_after_another(Some("alice"), name), "{name}");
        }
    }
}
