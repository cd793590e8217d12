//! Translates `Resource` and `NotResource` into comparisons with the ARN of a resource.
//!
//! A document was written for other accounts and regions than the cluster's. So an ARN that takes permissions away covers
//! all that it can mean, and an ARN that gives permissions covers only what it says.

use cedar_policy::Effect;

use super::expression::{Clause, any_of, like};
use super::{Patterns, Report, matches_pattern};

pub(super) fn translate(resources: &Patterns, effect: Option<Effect>, report: &mut Report) -> Clause {
    let restricts = (effect == Some(Effect::Forbid)) != resources.is_negated;
    let mut alternatives = Vec::new();
    for pattern in resources.patterns.iter().filter(|it| *it != "*") {
        match Arn::parse(pattern, report) {
            Some(arn) if restricts => alternatives.extend(arn.widest_comparisons(report)),
            Some(arn) => {
                arn.note_limits(report);
                alternatives.push(like("resource.arn", pattern, report));
            }
            None => {}
        }
    }
    let matches_all = resources.patterns.iter().any(|it| it == "*");
    let clause = if matches_all { Clause::Constant(true) } else { Clause::When(any_of(&alternatives)) };
    clause.negated_if(resources.is_negated)
}

/// A pattern of ARNs, by its fields.
struct Arn<'a> {
    service: &'a str,
    region: &'a str,
    account: &'a str,
    resource: &'a str,
}

impl<'a> Arn<'a> {
    fn parse(pattern: &'a str, report: &mut Report) -> Option<Self> {
        let mut fields: Vec<_> = pattern.splitn(6, ':').collect();
        if fields.last() == Some(&"*") {
            fields.resize(6, "*");
        }
        let ["arn", partition, service, region, account, resource] = fields[..] else {
            report.refuse(format!("resource {pattern:?} is neither \"*\" nor an ARN with six fields"));
            return None;
        };
        if !matches_pattern(partition, "aws") {
            report.refuse(format!("the partition of {pattern:?} is not supported: Granary's ARNs begin with arn:aws:"));
        }
        Some(Self { service, region, account, resource })
    }

    /// The settings of the cluster that the pattern names, with its values.
    fn places(&self) -> impl Iterator<Item = (&'static str, &'a str)> {
        let places = [("region", self.region), ("account_id", self.account)];
        places.into_iter().filter(|(_, value)| !["", "*"].contains(value))
    }

    fn widest_comparisons(&self, report: &mut Report) -> Vec<String> {
        if self.places().next().is_some() {
            report.note_once("an ARN in a Deny, or in the NotResource of an Allow, covers every account and region");
        }
        let Self { service, resource, .. } = *self;
        // The ARNs of S3 have neither, and a `*` would also match the colons in a key.
        let start = if service == "s3" { "arn:aws:s3:::".to_owned() } else { format!("arn:aws:{service}:*:*:") };
        // AWS checks the ARNs of the catalog and the database too, and Granary only the last one.
        let contents = match (service, resource.strip_prefix("database/")) {
            ("glue", Some(database)) => Some(format!("table/{database}/*")),
            ("glue", None) if matches_pattern(resource, "catalog") => Some("*".to_owned()),
            ("glue", None) if matches_pattern(resource, "database/") => Some("table/*".to_owned()),
            _ => None,
        };
        let patterns = [resource.to_owned()].into_iter().chain(contents).map(|it| format!("{start}{it}"));
        // AWS writes the names of feature groups in lower case.
        let compare = |pattern: String| match service {
            "s3" => like("resource.arn", &pattern, report),
            _ => like("resource.lower_case_arn", &pattern.to_lowercase(), report),
        };
        patterns.map(compare).collect()
    }

    /// Notes why a permission may reach less than on AWS.
    fn note_limits(&self, report: &mut Report) {
        for (setting, value) in self.places() {
            report.note_once(&format!(
                "ARNs with {value:?} allow something only if this matches the cluster's {setting}"
            ));
        }
        if self.service == "glue" && (self.resource == "catalog" || self.resource.starts_with("database")) {
            report.note_once(
                "Glue's actions on a table are allowed by the table's ARN alone: unlike on AWS, the ARNs of its \
                 database and of the catalog do not limit an Allow",
            );
        }
        if self.resource.strip_prefix("feature-group/").is_some_and(|name| name.contains(char::is_alphabetic)) {
            report.note_once(
                "an Allow is case-sensitive, and needs the name of a feature group exactly as it was created",
            );
        }
    }
}
