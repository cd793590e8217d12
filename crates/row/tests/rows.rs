//! Rows decode to what was encoded, and invalid bytes are rejected.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use granary_row::{Error, FORMAT_VERSION, RowView, ValueRef, decode, encode, encode_delete, project};
use granary_types::{
    CollectionType, EventTime, Feature, FeatureGroup, FeatureGroupId, FeatureGroupStatus, FeatureOrdinal, FeatureType,
    FeatureValue, OnlineConfig, Packed, Record, RecordIdentifier, Scalar, Schema, SchemaVersion, Ttl, TtlUnit,
};
use proptest::prelude::*;

fn feature(ordinal: u16, name: &str, kind: FeatureType) -> Feature {
    Feature::new(FeatureOrdinal(ordinal), name, kind)
}

fn parsed(kind: FeatureType, text: &str) -> FeatureValue {
    FeatureValue::parse(&feature(0, "f", kind), text).expect("of the type")
}

fn record(values: Vec<(u16, FeatureValue)>, ttl: Option<Ttl>) -> Record {
    Record {
        identifier: RecordIdentifier::new("id").expect("short"),
        event_time: EventTime::MIN,
        values: values.into_iter().map(|(ordinal, value)| (FeatureOrdinal(ordinal), value)).collect(),
        ttl,
    }
}

/// Parsed values, with canonical texts and others.
fn values() -> impl Strategy<Value = FeatureValue> {
    let integral = (any::<i64>(), 0_usize..3).prop_map(|(number, zeros)| {
        let sign = if number < 0 { "-" } else { "" };
        parsed(FeatureType::Integral, &format!("{sign}{}{}", "0".repeat(zeros), number.unsigned_abs()))
    });
    let fractional = (any::<f64>(), 0_usize..3).prop_filter("finite", |(number, _)| number.is_finite()).prop_map(
        |(number, style)| {
            let text = match style {
                0 => number.to_string(),
                1 => format!("{number:e}"),
                _ => format!("{number:.20}"),
            };
            parsed(FeatureType::Fractional, &text)
        },
    );
    let text = any::<String>().prop_map(|text| parsed(FeatureType::String, &text));
    let texts = proptest::collection::vec(any::<String>(), 0..5)
        .prop_map(|texts| Packed::collection(FeatureType::String, texts.iter().map(|it| Scalar::String(it))).into());
    let floats = proptest::collection::vec(-1e30_f32..1e30, 0..5).prop_map(|numbers| Packed::floats(&numbers).into());
    let bytes = any::<Vec<u8>>().prop_map(|bytes| FeatureValue::from(Scalar::Bytes(&bytes)));
    let boolean = any::<bool>().prop_map(|value| FeatureValue::from(Scalar::Boolean(value)));
    prop_oneof![integral, fractional, text, texts, floats, bytes, boolean]
}

fn records() -> impl Strategy<Value = Record> {
    let ttl = proptest::option::of((1_u32..).prop_map(|value| Ttl::new(TtlUnit::Weeks, value).expect("positive")));
    (proptest::collection::btree_map(0_u16..200, values(), 0..30), ttl)
        .prop_map(|(values, ttl)| record(values.into_iter().collect(), ttl))
}

/// Reads everything that can be read, to check that nothing panics.
fn read_all(bytes: &[u8]) -> Result<usize, Error> {
    let view = RowView::open(bytes)?;
    let present = view.present().count();
    assert_eq!(decode(bytes)?.len(), present);
    for (ordinal, value) in view.values() {
        assert_eq!(view.value(ordinal).map(|value| value.text()), Some(value.text()));
    }
    let half: Vec<_> = view.present().step_by(2).collect();
    assert_eq!(RowView::open(&project(bytes, &half)?)?.present().collect::<Vec<_>>(), half);
    Ok(format!("{view:?}").len())
}

proptest! {
    #[test]
    fn rows_round_trip_values_and_their_texts(record in records(), version: u32) {
        let bytes = encode(&record, SchemaVersion(version));
        let view = RowView::open(&bytes).expect("just encoded");
        prop_assert_eq!(view.schema_version(), SchemaVersion(version));
        prop_assert_eq!(view.ttl_seconds(), record.ttl.map(|ttl| ttl.seconds()));
        prop_assert_eq!(RowView::ttl_seconds_of(&bytes), view.ttl_seconds());
        prop_assert_eq!(&decode(&bytes).expect("just encoded"), &record.values);
        for (ordinal, value) in &record.values {
            let read = view.value(*ordinal).expect("present");
            prop_assert_eq!(&read.to_value(), value);
            if let Some(text) = value.text() {
                prop_assert_eq!(read.text(), text);
            }
        }
        let present: Vec<_> = record.values.iter().map(|(ordinal, _)| *ordinal).collect();
        for ordinal in (0..300).map(FeatureOrdinal) {
            prop_assert_eq!(view.value(ordinal).is_some(), present.contains(&ordinal));
        }
        prop_assert_eq!(view.present().collect::<Vec<_>>(), present);
    }

    #[test]
    fn a_projection_equals_the_row_of_the_subset(record in records(), wanted in proptest::collection::vec(0_u16..220, 0..40)) {
        let ordinals: Vec<_> = wanted.iter().copied().map(FeatureOrdinal).collect();
        let mut subset = record.clone();
        subset.values.retain(|(ordinal, _)| ordinals.contains(ordinal));
        let projected = project(&encode(&record, SchemaVersion(3)), &ordinals).expect("just encoded");
        prop_assert_eq!(projected, encode(&subset, SchemaVersion(3)));
    }

    #[test]
    fn a_row_can_be_read_at_any_alignment(record in records(), shift in 0_usize..16) {
        let mut bytes = vec![0; shift];
        bytes.extend_from_slice(&encode(&record, SchemaVersion(1)));
        prop_assert_eq!(decode(&bytes[shift..]).expect("just encoded"), record.values);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn random_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..400), format: bool) {
        if let (true, Some(first)) = (format, bytes.first_mut()) {
            *first = FORMAT_VERSION;
        }
        let _ = read_all(&bytes);
    }

    #[test]
    fn a_truncated_row_never_panics(record in records(), cut: prop::sample::Index) {
        let bytes = encode(&record, SchemaVersion(1));
        let _ = read_all(&bytes[..cut.index(bytes.len())]);
        let _ = read_all(&bytes[cut.index(bytes.len())..]);
    }

    #[test]
    fn a_damaged_row_never_panics(
        record in records(),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), 1_u8..), 1..4),
    ) {
        let mut bytes = encode(&record, SchemaVersion(1)).to_vec();
        for (position, flip) in damage {
            let position = position.index(bytes.len());
            bytes[position] ^= flip;
        }
        let _ = read_all(&bytes);
    }
}

/// Flips every bit of every byte of a small row.
#[test]
fn no_flipped_bit_panics() {
    let bytes = encode(&sample(), SchemaVersion(1));
    for position in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.to_vec();
            damaged[position] ^= 1 << bit;
            let _ = read_all(&damaged);
        }
    }
}

fn sample() -> Record {
    let integers = Feature { collection: Some(CollectionType::List), ..feature(12, "f", FeatureType::Integral) };
    let values = vec![
        (0, parsed(FeatureType::String, "customer-000017")),
        (1, parsed(FeatureType::String, "2024-01-31T08:30:00Z")),
        (3, parsed(FeatureType::Integral, "007")),
        (4, parsed(FeatureType::Fractional, "15.20")),
        (5, parsed(FeatureType::Integral, "25")),
        (7, Packed::collection(FeatureType::String, ["a", "bcdefghij"].map(Scalar::String)).into()),
        (8, Packed::floats(&[0.5, -2.0]).into()),
        (9, parsed(FeatureType::Boolean, "true")),
        (10, parsed(FeatureType::Timestamp, "2024-01-31T08:30:00Z")),
        (11, parsed(FeatureType::Bytes, "AP8=")),
        (12, FeatureValue::parse_collection(&integers, &["007".into()]).expect("integers")),
    ];
    record(values, Some(Ttl::new(TtlUnit::Minutes, 2).expect("positive")))
}

/// The bytes of format version 2. If this test fails, the format has changed: raise `FORMAT_VERSION`, and the format
/// of a node's directory.
#[test]
fn the_format_does_not_change() {
    let hex: String = encode(&sample(), SchemaVersion(9)).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("row-v2.hex").trim());
}

#[test]
fn unknown_formats_and_empty_input_are_rejected() {
    assert_eq!(RowView::open(&[]).expect_err("empty"), Error::Corrupt("it is empty".into()));
    assert_eq!(RowView::open(&[9, 1, 2, 3]).expect_err("later"), Error::UnknownFormat(9));
}

#[test]
fn an_absent_feature_costs_one_byte() {
    let with_gap = |gap: u16| encode(&record(vec![(gap, parsed(FeatureType::Integral, "1"))], None), SchemaVersion(1));
    assert_eq!(with_gap(100).len() - with_gap(0).len(), 100);
}

fn group(identifier: u16, event_time: u16, event_kind: FeatureType) -> FeatureGroup {
    let features = vec![
        feature(0, "amount", FeatureType::Integral),
        feature(1, "when", event_kind),
        feature(2, "who", FeatureType::Integral),
    ];
    FeatureGroup {
        id: FeatureGroupId(1),
        name: "orders".into(),
        schema: Schema::new(SchemaVersion(4), features).expect("valid"),
        record_identifier: FeatureOrdinal(identifier),
        key_parts: Vec::new(),
        uses_write_time: false,
        view: None,
        schedule: None,
        view_version: None,
        serving_log: None,
        rejected_messages: None,
        declared_retention_seconds: None,
        event_time: FeatureOrdinal(event_time),
        online: Some(OnlineConfig::default()),
        offline: None,
        throughput: None,
        role_arn: None,
        expectations: granary_types::Expectations::default(),
        description: None,
        tags: Default::default(),
        created_at_ms: 0,
        updated_at_ms: 0,
        status: FeatureGroupStatus::Created,
    }
}

#[test]
fn a_delete_holds_only_identifier_and_event_time() {
    let id = RecordIdentifier::new("0042").expect("short");
    let group = group(2, 1, FeatureType::String);
    let bytes = encode_delete(&group, &id, "2024-01-31T08:30:00Z").expect("valid");
    let view = RowView::open(&bytes).expect("just encoded");
    assert_eq!(view.schema_version(), SchemaVersion(4));
    assert_eq!(view.present().collect::<Vec<_>>(), [FeatureOrdinal(1), FeatureOrdinal(2)]);
    assert_eq!(view.value(FeatureOrdinal(2)).expect("present").text(), "0042");
    assert!(matches!(view.value(FeatureOrdinal(1)), Some(ValueRef::String("2024-01-31T08:30:00Z"))));
    assert!(encode_delete(&group, &RecordIdentifier::new("x").expect("short"), "t").is_err());
}

#[test]
fn one_feature_can_be_both_identifier_and_event_time() {
    let id = RecordIdentifier::new("1700000000.50").expect("short");
    let group = group(1, 1, FeatureType::Fractional);
    let bytes = encode_delete(&group, &id, "1700000000.5").expect("valid");
    let values = decode(&bytes).expect("just encoded");
    assert_eq!(values.len(), 1);
    assert_eq!(values[0].1.text().as_deref(), Some("1700000000.50"));
}
