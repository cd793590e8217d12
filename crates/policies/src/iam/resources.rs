//! Translates `Resource` and `NotResource` into comparisons with `resource.arn`.

use super::expression::{Clause, any_of, like};
use super::{Patterns, Report, matches_pattern};

pub(super) fn translate(resources: &Patterns, report: &mut Report) -> Clause {
    let mut alternatives = Vec::new();
    for pattern in resources.patterns.iter().filter(|it| *it != "*") {
        check_arn(pattern, report);
        alternatives.push(like("resource.arn", pattern, report));
    }
    let matches_all = resources.patterns.iter().any(|it| it == "*");
    let clause = if matches_all { Clause::Constant(true) } else { Clause::When(any_of(&alternatives)) };
    clause.negated_if(resources.is_negated)
}

/// Reports why an ARN may not match what its author means. A `Deny` with such an ARN would deny nothing.
fn check_arn(pattern: &str, report: &mut Report) {
    let mut fields: Vec<_> = pattern.splitn(6, ':').collect();
    if fields.last() == Some(&"*") {
        fields.resize(6, "*");
    }
    let ["arn", partition, service, region, account, resource] = fields[..] else {
        return report.refuse(format!("resource {pattern:?} is neither \"*\" nor an ARN with six fields"));
    };
    if !matches_pattern(partition, "aws") {
        report.refuse(format!("the partition of {pattern:?} is not supported: Granary's ARNs begin with arn:aws:"));
    }
    for (setting, value) in [("region", region), ("account_id", account)] {
        if value != "*" && ["sagemaker", "athena", "glue", "lakeformation"].contains(&service) {
            report.note_once(&format!(
                "ARNs with {value:?} apply only if this matches the cluster's {setting}; otherwise they neither allow \
                 nor deny anything"
            ));
        }
    }
    if service == "glue" && (resource == "catalog" || resource.starts_with("database")) {
        report.note_once(
            "Glue's actions on a table are checked against the table's ARN alone: unlike on AWS, the ARNs of its \
             database and of the catalog neither limit an Allow nor deny them, so name table/<database>/*",
        );
    }
    if resource.strip_prefix("feature-group/").is_some_and(|name| name.contains(char::is_alphabetic)) {
        report.note_once("ARNs are case-sensitive, and have the name of a feature group exactly as it was created");
    }
}
