//! The parser of [expectations](crate::expectation).

use crate::expectation::{Condition, EXPECTATION_COUNT_MAX, Expectation, Expectations, Rule};
use crate::{Error, Feature, FeatureGroup, FeatureType};

/// The longest expectation, in bytes.
const TEXT_LEN_MAX: usize = 1_024;
const REFUSES: &str = " else refuse";
const FORMS: &str = "`F is not null`, `F >= N`, `F <= N`, `F between N and M`, `F in (A, B)`, each with an optional \
                     `else refuse`; `nulls(F) <= 5%`, `new_categories(F) <= 5%`, `freshness <= 10m`";

impl Expectations {
    /// Parses the expectations of a group.
    ///
    /// # Errors
    /// `Invalid`, with the text and what is wrong with it.
    pub fn parse(group: &FeatureGroup, texts: &[String], set_at_ms: u64) -> Result<Self, Error> {
        if texts.len() > EXPECTATION_COUNT_MAX || texts.iter().any(|text| text.len() > TEXT_LEN_MAX) {
            let message = format!("a group has at most {EXPECTATION_COUNT_MAX} expectations of {TEXT_LEN_MAX} bytes");
            return Err(Error::invalid(message));
        }
        let parse = |text: &String| match parse_rule(group, text.trim()) {
            Ok(rule) => Ok(Expectation { text: text.trim().to_owned(), rule }),
            Err(error) => Err(Error::invalid(format!("expectation {text:?}: {error}"))),
        };
        Ok(Self { list: texts.iter().map(parse).collect::<Result<_, _>>()?, set_at_ms })
    }
}

fn parse_rule(group: &FeatureGroup, text: &str) -> Result<Rule, Error> {
    let (text, refuses) = text.strip_suffix(REFUSES).map_or((text, false), |text| (text.trim_end(), true));
    let rule = match parse_aggregate(group, text)? {
        Some(_) if refuses => return Err(Error::invalid("only a rule about one record can refuse it")),
        Some(rule) => rule,
        None => {
            let (name, condition) =
                text.split_once([' ', '<', '>']).map_or((text, ""), |(name, _)| text.split_at(name.len()));
            let feature = find(group, name)?;
            let condition = parse_condition(condition.trim(), feature.kind)?;
            match condition {
                Condition::NotNull => {}
                Condition::Between(..) | Condition::IntegerBetween(..) => {
                    require(feature, &[FeatureType::Integral, FeatureType::Fractional, FeatureType::Float32])?
                }
                Condition::OneOf(_) => require(feature, &[FeatureType::String])?,
            }
            Rule::Value { feature: feature.ordinal, condition, refuses }
        }
    };
    if !refuses && group.offline.is_none() && !matches!(rule, Rule::RecordAge(..)) {
        return Err(Error::invalid("it is judged by the offline store, which the group does not have"));
    }
    Ok(rule)
}

/// Parses a rule about many records. `None` if the text has another form.
fn parse_aggregate(group: &FeatureGroup, text: &str) -> Result<Option<Rule>, Error> {
    let Some((measure, bound)) = text.split_once("<=").map(|(left, right)| (left.trim(), right.trim())) else {
        return Ok(None);
    };
    let age = || {
        humantime::parse_duration(bound)
            .map_err(|_| Error::invalid(format!("{bound:?} is not a time such as 90s, 10m or 2h")))
    };
    // A feature may be called `freshness`, and its bound is a number.
    if measure == "freshness" && (group.schema.by_name(measure).is_none() || number(bound).is_err()) {
        return Ok(Some(Rule::Freshness(age()?)));
    }
    match measure.strip_suffix(')').and_then(|call| call.split_once('(')) {
        Some(("freshness", _)) if group.online.is_none() => {
            Err(Error::invalid("it is judged by the online store, which the group does not have"))
        }
        Some(("freshness", text)) => {
            let percent =
                text.trim().strip_suffix('%').and_then(|it| it.parse().ok()).filter(|it| (1..=100).contains(it));
            let invalid = || Error::invalid(format!("{text:?} is not a whole percentage such as 95%"));
            Ok(Some(Rule::RecordAge(percent.ok_or_else(invalid)?, age()?)))
        }
        Some(("nulls", name)) => Ok(Some(Rule::NullShare(find(group, name)?.ordinal, share(bound)?))),
        Some(("new_categories", name)) => {
            let feature = find(group, name)?;
            require(feature, &[FeatureType::String])?;
            if group.is_key_or_event_time(feature.ordinal) {
                return Err(Error::invalid("record identifiers and event times are no categories"));
            }
            Ok(Some(Rule::NewCategoryShare(feature.ordinal, share(bound)?)))
        }
        _ => Ok(None),
    }
}

fn parse_condition(text: &str, kind: FeatureType) -> Result<Condition, Error> {
    let list = text.strip_prefix("in").and_then(|list| list.trim().strip_prefix('(')?.strip_suffix(')'));
    if text == "is not null" {
        Ok(Condition::NotNull)
    } else if let Some(least) = text.strip_prefix(">=") {
        parse_range(Some(least), None, kind)
    } else if let Some(most) = text.strip_prefix("<=") {
        parse_range(None, Some(most), kind)
    } else if let Some((least, most)) = text.strip_prefix("between ").and_then(|bounds| bounds.split_once(" and ")) {
        parse_range(Some(least), Some(most), kind)
    } else if let Some(list) = list {
        let mut texts = parse_list(list)?;
        texts.sort_unstable();
        Ok(Condition::OneOf(texts))
    } else {
        Err(Error::invalid(format!("expected one of {FORMS}")))
    }
}

fn parse_range(least: Option<&str>, most: Option<&str>, kind: FeatureType) -> Result<Condition, Error> {
    let (low, high) = (least.map_or(Ok(f64::NEG_INFINITY), number)?, most.map_or(Ok(f64::INFINITY), number)?);
    if low > high {
        return Err(Error::invalid("the range is empty"));
    }
    let integer =
        |text: Option<&str>, rounded: f64| text.and_then(|text| text.trim().parse().ok()).unwrap_or(rounded as i128);
    Ok(match kind {
        FeatureType::Integral => Condition::IntegerBetween(integer(least, low.ceil()), integer(most, high.floor())),
        // The float 0.1 is greater than the double 0.1, and must satisfy `<= 0.1`.
        FeatureType::Float32 => Condition::Between((low as f32).into(), (high as f32).into()),
        _ => Condition::Between(low, high),
    })
}

/// Splits at commas. A text with a comma, or with a space at an end, stands in single or double quotes.
fn parse_list(mut list: &str) -> Result<Vec<String>, Error> {
    let (mut texts, invalid) = (Vec::new(), || Error::invalid("expected a list such as (DE, FR, 'Korea, South')"));
    loop {
        list = list.trim_start();
        let (text, rest) = match list.chars().next().filter(|first| ['\'', '"'].contains(first)) {
            Some(quote) => list[1..].split_once(quote).ok_or_else(invalid)?,
            None => match list.split_at(list.find(',').unwrap_or(list.len())) {
                ("", _) => return Err(invalid()),
                (text, rest) => (text.trim_end(), rest),
            },
        };
        texts.push(text.to_owned());
        if rest.trim().is_empty() {
            return Ok(texts);
        }
        list = rest.trim_start().strip_prefix(',').ok_or_else(invalid)?;
    }
}

fn find<'a>(group: &'a FeatureGroup, name: &str) -> Result<&'a Feature, Error> {
    group.schema.by_name(name.trim()).ok_or_else(|| group.unknown_feature(name.trim()))
}

fn require(feature: &Feature, kinds: &[FeatureType]) -> Result<(), Error> {
    if feature.collection.is_none() && kinds.contains(&feature.kind) {
        return Ok(());
    }
    let kinds: Vec<String> = kinds.iter().map(|kind| format!("{kind:?}")).collect();
    Err(Error::invalid(format!("feature {:?} is no single {}", feature.name, kinds.join(" or "))))
}

fn number(text: &str) -> Result<f64, Error> {
    let number = text.trim().parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| Error::invalid(format!("{:?} is not a number", text.trim())))
}

fn share(text: &str) -> Result<f64, Error> {
    let percent = text.strip_suffix('%').and_then(|percent| number(percent).ok());
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    Ok(percent.ok_or_else(|| Error::invalid(format!("{text:?} is not a share from 0% to 100%")))? / 100.0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::expectation::Observed;
    use crate::{FeatureGroupId, FeatureGroupStatus, FeatureOrdinal, OfflineConfig, Schema, SchemaVersion};

    const AMOUNT: FeatureOrdinal = FeatureOrdinal(2);
    const CITY: FeatureOrdinal = FeatureOrdinal(3);

    fn parse(texts: &[&str]) -> Result<Expectations, Error> {
        let kinds = [FeatureType::String, FeatureType::String, FeatureType::Fractional, FeatureType::String];
        let features = (0..).zip(["id", "at", "amount", "city"]).zip(kinds);
        let features = features.map(|((index, name), kind)| Feature::new(FeatureOrdinal(index), name, kind));
        let group = FeatureGroup {
            id: FeatureGroupId(1),
            name: "orders".into(),
            schema: Schema::new(SchemaVersion(1), features.collect())?,
            record_identifier: FeatureOrdinal(0),
            key_parts: Vec::new(),
            uses_write_time: false,
            view: None,
            schedule: None,
            view_version: None,
            serving_log: None,
            rejected_messages: None,
            declared_retention_seconds: None,
            event_time: FeatureOrdinal(1),
            online: None,
            offline: Some(OfflineConfig::default()),
            throughput: None,
            role_arn: None,
            description: None,
            tags: [].into(),
            expectations: Expectations::default(),
            created_at_ms: 0,
            updated_at_ms: 0,
            status: FeatureGroupStatus::Created,
        };
        Expectations::parse(&group, &texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>(), 0)
    }

    #[test]
    fn every_form_is_parsed() {
        let value = |feature, condition, refuses| Rule::Value { feature, condition, refuses };
        let cities = Condition::OneOf(["", "Bonn", "a <= b, c"].map(String::from).to_vec());
        for (text, rule) in [
            ("amount is not null else refuse", value(AMOUNT, Condition::NotNull, true)),
            ("amount>=-1.5", value(AMOUNT, Condition::Between(-1.5, f64::INFINITY), false)),
            ("amount <= 3", value(AMOUNT, Condition::Between(f64::NEG_INFINITY, 3.0), false)),
            (" amount between 0 and 1e3 ", value(AMOUNT, Condition::Between(0.0, 1_000.0), false)),
            ("city in ('a <= b, c', Bonn , \"\")", value(CITY, cities, false)),
            ("nulls(amount) <= 25%", Rule::NullShare(AMOUNT, 0.25)),
            ("new_categories(city)<=0%", Rule::NewCategoryShare(CITY, 0.0)),
            ("freshness <= 10m", Rule::Freshness(Duration::from_mins(10))),
        ] {
            assert_eq!(parse(&[text]).map(|parsed| parsed.list[0].rule.clone()), Ok(rule), "{text}");
        }
    }

    #[test]
    fn integers_are_compared_exactly() {
        let holds =
            |text, value| parse_condition(text, FeatureType::Integral).map(|it| it.holds(Observed::Integer(value)));
        let large = (1 << 53) + 1;
        assert_eq!([large, large + 1].map(|value| holds("<= 9007199254740993", value)), [Ok(true), Ok(false)]);
        assert_eq!(holds("<= 9007199254740992", large), Ok(false));
        assert_eq!([0, 1, 2, 3].map(|value| holds("between 0.5 and 2.5", value)), [false, true, true, false].map(Ok));
    }

    #[test]
    fn a_float_is_within_the_bound_of_its_own_text() {
        let condition = parse_condition("between 0.1 and 0.1", FeatureType::Float32).expect("a range");
        assert_eq!([0.1, 0.1_f32.next_up()].map(|it| condition.holds(Observed::Number(it.into()))), [true, false]);
    }

    #[test]
    fn mistakes_are_named() {
        for (text, reason) in [
            ("amont is not null", "has no feature \"amont\""),
            ("amount > 0", "expected one of"),
            ("amount", "expected one of"),
            ("amount >= NaN", "is not a number"),
            ("amount between 2 and 1", "range is empty"),
            ("city >= 1", "no single Integral or Fractional"),
            ("amount in (1)", "no single String"),
            ("city in (a,,b)", "expected a list"),
            ("city in ('a)", "expected a list"),
            ("nulls(amount) <= 0.05", "not a share"),
            ("nulls(amount) <= 5% else refuse", "about one record"),
            ("new_categories(id) <= 5%", "no categories"),
            ("freshness <= 10", "not a time"),
        ] {
            let error = parse(&[text]).expect_err(text);
            assert!(error.message.contains(reason), "{error}");
        }
    }

    #[test]
    fn only_rules_that_refuse_are_enforced() {
        let rules = parse(&["city is not null", "amount is not null else refuse", "amount >= 0 else refuse"]);
        let rules = rules.expect("valid");
        let enforce = |amount| rules.enforce(|feature| if feature == AMOUNT { amount } else { Some(Observed::Null) });
        assert_eq!([Some(Observed::Number(0.0)), None].map(enforce), [Ok(()), Ok(())]);
        assert!(enforce(Some(Observed::Null)).is_err_and(|error| error.message.contains("amount is not null")));
        assert!(enforce(Some(Observed::Number(-1.0))).is_err_and(|error| error.message.contains("amount >= 0")));
    }
}
