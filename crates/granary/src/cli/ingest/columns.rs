//! The conversions of columns that the readers of files use, and a feature group for their tests.

pub(super) use granary_api::file_columns::{features_of, value_of, values_of};

#[cfg(test)]
pub(super) mod tests {
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;
    use granary_types::FeatureGroup;
    use granary_types::record::RawValue;

    use super::*;

    /// A group with a feature of each type.
    pub(in super::super) fn group(event_time: v1::FeatureType) -> FeatureGroup {
        let feature = |name: &str, kind: v1::FeatureType, collection: v1::CollectionType| v1::Feature {
            name: name.to_owned(),
            r#type: kind.into(),
            collection: collection.into(),
            ..v1::Feature::default()
        };
        use v1::CollectionType::{List, Unspecified as Scalar};
        use v1::FeatureType::{Fractional, Integral, String};
        feature_group_from_wire(&v1::FeatureGroup {
            id: 1,
            name: "users".to_owned(),
            features: vec![
                feature("id", String, Scalar),
                feature("at", event_time, Scalar),
                feature("n", Integral, Scalar),
                feature("x", Fractional, Scalar),
                feature("tags", String, List),
            ],
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "at".to_owned(),
            online: Some(v1::OnlineConfig::default()),
            ..v1::FeatureGroup::default()
        })
        .expect("a group")
    }

    #[test]
    fn unknown_and_missing_columns_are_refused() {
        let group = group(v1::FeatureType::String);
        let names = |columns: &[&str]| {
            let features = features_of(&group, columns).map_err(|error| error.message)?;
            Ok::<_, String>(features.into_iter().map(|feature| feature.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["x", "at", "id"]).expect("known"), ["x", "at", "id"]);
        for (columns, word) in [
            (&["id", "at", "y"][..], "columns \"y\": remove them, or add the features"),
            (&["", "id", "at"], "index=False"),
            (&["id", "at", "__index_level_0__"], "index=False"),
            (&["id", "at", "id"], "\"id\" occurs twice"),
            (&["id", "x"], "no column \"at\""),
            (&["at"], "no column \"id\""),
        ] {
            let refused = names(columns).expect_err(word);
            assert!(refused.contains(word), "{refused}");
        }
    }

    #[test]
    fn texts_are_converted_to_the_type_of_the_feature() {
        let text = |kind, name: &str, text: &str| {
            let group = group(kind);
            value_of(&group, group.schema.by_name(name).expect("a feature"), text)
        };
        let (iso, seconds) = (v1::FeatureType::String, v1::FeatureType::Fractional);
        for (kind, name, given, taken) in [
            (iso, "at", "2024-01-31T08:30:00Z", "2024-01-31T08:30:00Z"),
            (iso, "at", "2024-01-31 08:30:00", "2024-01-31T08:30:00Z"),
            (iso, "at", "2024-01-31 08:30:00.25+02:00", "2024-01-31T06:30:00.250Z"),
            (iso, "at", "2024-01-31", "2024-01-31T00:00:00Z"),
            (iso, "at", "31.01.2024", "31.01.2024"),
            (iso, "at", "1706689800", "1706689800"),
            (seconds, "at", "1706689800.5", "1706689800.5"),
            (seconds, "at", "2024-01-31 08:30:00", "1706689800"),
            (iso, "n", "7.0", "7"),
            (iso, "n", "7.5", "7.5"),
            (iso, "n", "007", "007"),
            (iso, "n", "7.", "7."),
            (iso, "n", "True", "1"),
            (iso, "x", "7.0", "7.0"),
            (iso, "id", "True", "True"),
            (iso, "tags", "a", "a"),
        ] {
            assert_eq!(text(kind, name, given), RawValue::Text(taken.to_owned()), "{name} {given}");
        }
        let list = RawValue::List(vec!["a".to_owned(), "1".to_owned()]);
        assert_eq!(text(iso, "tags", r#"["a", 1]"#), list);
    }
}
