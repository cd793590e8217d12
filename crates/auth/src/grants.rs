//! Grants: the ready-made roles reader, writer and owner. A grant is stored as an ordinary policy.

use std::fmt;
use std::str::FromStr;

use granary_types::Error;
use granary_types::feature_group::check_name;
use ring::digest::{SHA256, digest};

use crate::principal::Principal;

/// The readable part of a policy's name, which leaves room for a hash.
const READABLE_LEN_MAX: usize = 50;

/// A ready-made role. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantedRole {
    /// Reads records, history and definitions.
    Reader,
    /// Also writes and deletes records, and loads history.
    Writer,
    /// Also creates, changes, purges and deletes the group, and the feature service of that name.
    Owner,
}

impl FromStr for GrantedRole {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let found = [Self::Reader, Self::Writer, Self::Owner].into_iter().find(|role| role.to_string() == text);
        found.ok_or_else(|| Error::invalid(format!("the role is reader, writer or owner: role={text:?}")))
    }
}

impl fmt::Display for GrantedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Owner => "owner",
        })
    }
}

/// A role of somebody on the feature groups that match a pattern.
#[derive(Debug, Clone, Copy)]
pub struct Grant<'a> {
    grantee: &'a str,
    role: GrantedRole,
    pattern: &'a str,
}

impl<'a> Grant<'a> {
    /// `grantee` is the name of a principal, or `role:<name>`. `pattern` is a name, in which `*` stands for any text.
    ///
    /// # Errors
    /// `Invalid` for a name that no principal, role or group can have.
    pub fn new(grantee: &'a str, role: GrantedRole, pattern: &'a str) -> Result<Self, Error> {
        Principal::new(grantee.strip_prefix("role:").unwrap_or(grantee), [])?;
        check_name("feature group", &pattern.replace('*', "x"))
            .map_err(|_| Error::invalid(format!("{pattern:?} is not the name of a feature group, or one with `*`")))?;
        Ok(Self { grantee, role, pattern })
    }

    /// The name of its policy. The hash keeps it apart from other grants, and from the policies that people write.
    pub fn policy_name(&self) -> String {
        let parts = format!("{}\n{}\n{}", self.grantee, self.role, self.pattern);
        let words: Vec<_> = parts.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
        let mut readable = words.join("-");
        readable.truncate(READABLE_LEN_MAX);
        let hash = digest(&SHA256, parts.as_bytes());
        let hash: String = hash.as_ref()[..6].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{readable}-{hash}")
    }

    /// The text of its policy. Lists show only what the caller may describe, and queries read only permitted tables.
    pub fn policy_text(&self) -> String {
        let principal = match self.grantee.strip_prefix("role:") {
            Some(role) => format!("principal in Role::\"{}\"", role.escape_debug()),
            None => format!("principal == User::\"{}\"", self.grantee.escape_debug()),
        };
        let permit = |id: &str, actions: &[&str], resource: &str| {
            let actions: Vec<_> = actions.iter().map(|action| format!("Action::{action:?}")).collect();
            format!("@id({id:?})\npermit ({principal}, action in [{}], {resource};\n", actions.join(", "))
        };
        let named = |kind: &str| format!("resource is {kind})\nwhen {{ resource.name like {:?} }}", self.pattern);
        let groups: &[_] = match self.role {
            GrantedRole::Reader => &["Describe", "Read"],
            GrantedRole::Writer => &["Describe", "Read", "Write"],
            GrantedRole::Owner => &["Describe", "Read", "Write", "Manage"],
        };
        let lists = ["ListFeatureGroups", "Search", "ListFeatureServices", "DescribeFeatureService", "RunQuery"];
        let mut text = permit("groups", groups, &named("FeatureGroup")) + &permit("lists", &lists, "resource)");
        if self.role == GrantedRole::Owner {
            text += &permit("services", &["Manage"], &named("FeatureService"));
            text += &permit("plans", &["PlanDefinitions"], "resource)");
        }
        text
    }
}
