//! Puts records that are given as columns, such as those of a data frame.
//!
//! Names and types are checked once for all records, and each row is encoded directly from the columns. After that the
//! records are an ordinary batch of puts.

use std::sync::Arc;
use std::time::Duration;

use granary_row::Cells;
use granary_row::columns::{PutColumn, Validity};
use granary_types::record;
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, Targets, Ttl, Write, WriteId};

use crate::metering::refuse_if_all_throttled;
use crate::write::encoded_record::{EncodedRecord, TypedValue};
use crate::write::patch::FeatureRights;
use crate::write::validate::{resolve_targets, resolve_ttl};
use crate::{Router, WriteAck};

/// Puts records of one group.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PutRecordsCommand {
    /// The name of the feature group.
    pub group: String,
    /// One column for each feature, in any order.
    pub columns: Vec<PutColumn>,
    /// Whether the records are patches of the features that have a column.
    pub merge: bool,
    /// The stores to write to; `None` for all that the group has.
    pub targets: Option<Targets>,
    /// The records' time to live; `None` for the group's default.
    pub ttl: Option<Ttl>,
    /// The write id of the first record; that of each further record is one more. `None` for new ones.
    pub write_id: Option<WriteId>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

impl PutRecordsCommand {
    /// The number of records.
    pub fn count(&self) -> usize {
        self.columns.first().map_or(0, |column| column.values.len())
    }
}

impl Router {
    /// Puts records independently of each other: some may fail while others are acknowledged. Results are in
    /// order of the records. Several puts of one record are applied in any order.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for none or too many records, a feature that is unknown or given
    /// twice, and columns of different lengths.
    pub async fn put_records(&self, command: PutRecordsCommand) -> Result<Vec<Result<WriteAck, Error>>, Error> {
        let deadline = self.context.deadline(command.timeout);
        let (group, records) = (self.group_of_records(&command).await?, command.count());
        self.check_batch(records)?;
        let validate = self.check_records(&group, command)?;
        refuse_if_all_throttled(self.execute_batch(0..records, validate, deadline).await)
    }

    pub(super) async fn group_of_records(&self, command: &PutRecordsCommand) -> Result<Arc<FeatureGroup>, Error> {
        self.group_to_put(&command.group, command.columns.iter().map(|column| column.feature.as_str()).collect()).await
    }

    /// Checks what holds for all records. The result converts the record at an index into a write.
    pub(super) fn check_records<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        command: PutRecordsCommand,
    ) -> Result<impl Fn(usize) -> Result<Write, Error> + use<'a>, Error> {
        let PutRecordsCommand { columns, merge, targets, ttl, write_id, .. } = command;
        let targets = resolve_targets(group, targets)?;
        let rights = FeatureRights { group, protected: self.caller.protected_features(group)? };
        let ttl = resolve_ttl(group, ttl)?;
        let table = Table::of(group, columns)?;
        let named = merge.then(|| rights.name(table.columns.iter().map(|(ordinal, _)| *ordinal))).transpose()?;
        Ok(move |index: usize| {
            let id = write_id.map(|first| WriteId(first.0.wrapping_add(index as u128)));
            let record = table.record(index, ttl)?;
            let record = match &named {
                Some(named) => rights.patch(record, named.clone()),
                None => rights.put(record)?,
            };
            self.complete(table.group, record, targets, id)
        })
    }
}

/// Columns that were checked against a group.
struct Table<'a> {
    group: &'a FeatureGroup,
    /// In order of their ordinals.
    columns: Vec<(FeatureOrdinal, Column<'a>)>,
}

struct Column<'a> {
    feature: &'a Feature,
    present: Validity,
    cells: Cells,
}

impl<'a> Table<'a> {
    fn of(group: &'a FeatureGroup, columns: Vec<PutColumn>) -> Result<Self, Error> {
        let records = columns.first().map_or(0, |column| column.values.len());
        let mut checked: Vec<(FeatureOrdinal, Column<'a>)> = Vec::with_capacity(columns.len());
        for PutColumn { feature: name, present, values } in columns {
            let last = checked.last().map(|(last, _)| *last);
            let feature = group.schema.by_name_after(last, &name).ok_or_else(|| group.unknown_feature(&name))?;
            for len in [present.len(), values.len()] {
                if len != records {
                    let message =
                        format!("feature {name:?} has values for {len} records, but the first feature for {records}");
                    return Err(Error::invalid(message));
                }
            }
            let cells = Cells::new(values).ok_or_else(|| {
                Error::invalid(format!("the lengths given for the values of feature {name:?} do not match the values"))
            })?;
            let mut given = (0..records).filter(|index| present.get(*index)).map(|index| cells.get(index));
            if group.is_key(feature.ordinal) {
                given.next().map_or(Ok(()), |raw| record::check_identifier_type(group, feature, &raw))?;
            } else if feature.ordinal == group.event_time {
                EventTime::check_not_months(
                    given.map_while(|raw| EventTime::parse_seconds(&raw.into_texts().concat()).ok()),
                )?;
            }
            checked.push((feature.ordinal, Column { feature, present, cells }));
        }
        record::sort_by_ordinal(group, &mut checked)?;
        Ok(Self { group, columns: checked })
    }

    /// Encodes the record at `index`.
    fn record(&self, index: usize, ttl: Option<Ttl>) -> Result<EncodedRecord, Error> {
        let present = self.columns.iter().filter(|(_, column)| column.present.get(index));
        let values = present.map(|(ordinal, column)| {
            Ok((*ordinal, TypedValue::of(self.group, column.feature, column.cells.get(index))?))
        });
        EncodedRecord::from_typed(self.group, values.collect::<Result<Vec<_>, Error>>()?, ttl)
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;
    use granary_row::columns::{Texts, Values};
    use granary_types::record::RawValue;
    use granary_types::{FeatureType, FeatureValue, Packed, Record, Scalar};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const RECORDS: usize = 3;

    fn group() -> FeatureGroup {
        let feature = |name: &str, kind: v1::FeatureType, collection: v1::CollectionType| v1::Feature {
            name: name.into(),
            r#type: kind.into(),
            collection: collection.into(),
            ..v1::Feature::default()
        };
        use v1::CollectionType::{List, Unspecified as Scalar};
        use v1::FeatureType::{Fractional, Integral, String};
        let features = [
            ("at", Fractional, Scalar),
            ("id", String, Scalar),
            ("n", Integral, Scalar),
            ("x", Fractional, Scalar),
            ("s", String, Scalar),
            ("ns", Integral, List),
            ("xs", Fractional, List),
            ("ss", String, List),
        ];
        feature_group_from_wire(&v1::FeatureGroup {
            id: 1,
            name: "orders".into(),
            features: features.map(|(name, kind, collection)| feature(name, kind, collection)).to_vec(),
            record_identifier_feature: "id".into(),
            event_time_feature: "at".into(),
            online: Some(v1::OnlineConfig::default()),
            schema_version: 1,
            status: v1::FeatureGroupStatus::Created.into(),
            ..v1::FeatureGroup::default()
        })
        .expect("a group")
    }

    fn each<T: Into<RawValue>>(all: Vec<T>) -> Vec<RawValue> {
        all.into_iter().map(T::into).collect()
    }

    /// Values of any type, and the same values as in single puts.
    fn values() -> impl Strategy<Value = (Values, Vec<RawValue>)> {
        let text = prop_oneof![Just("7".to_owned()), Just("-1.50".to_owned()), any::<String>()];
        prop_oneof![
            vec(any::<f64>(), RECORDS).prop_map(|all| (all.clone().into(), each(all))),
            vec(any::<i64>(), RECORDS).prop_map(|all| (all.clone().into(), each(all))),
            vec(text, RECORDS).prop_map(|all| (Texts::from(all.clone()).into(), each(all))),
            vec(vec(any::<i64>(), 0..3), RECORDS).prop_map(|all| {
                let counts = all.iter().map(|list| u32::try_from(list.len()).expect("short")).collect();
                let pack = |list: &Vec<i64>| {
                    Packed::collection(FeatureType::Integral, list.iter().copied().map(Scalar::Integral))
                };
                (Values::Lists(counts, Box::new(all.concat().into())), each(all.iter().map(pack).collect()))
            }),
        ]
    }

    proptest! {
        #[test]
        fn each_record_equals_that_of_a_single_put(
            any in vec(values(), 6),
            present in vec(vec(prop::bool::weighted(0.9), RECORDS), 8),
            fits in any::<bool>(),
        ) {
            let group = group();
            // In half of the cases only valid values, so that some records are valid.
            let takes = |name: &str, values: &[RawValue]| {
                let feature = group.schema.by_name(name).expect("a feature");
                values.iter().all(|value| FeatureValue::of(feature, value.clone()).is_ok())
            };
            let any = ["n", "x", "s", "ns", "xs", "ss"].into_iter().zip(any);
            let own = [
                ("id", (Texts::from(vec!["1"; RECORDS]).into(), each(vec!["1"; RECORDS]))),
                ("at", (vec![1.5; RECORDS].into(), each(vec![1.5; RECORDS]))),
            ];
            let given: Vec<_> =
                any.filter(|(name, (_, each))| !fits || takes(name, each)).chain(own).zip(present).collect();
            let put = given.iter().map(|((name, (all, _)), present)| {
                PutColumn::new(*name, all.clone()).present(present.clone())
            });
            let table = Table::of(&group, put.collect()).expect("columns of the group");
            for record in 0..RECORDS {
                let there = given.iter().filter(|(_, present)| present[record]);
                let there: Vec<_> =
                    there.map(|((name, (_, each)), _)| ((*name).to_owned(), each[record].clone())).collect();
                let expected = Record::parse(&group, there.clone(), None);
                for encoded in [table.record(record, None), EncodedRecord::from_named(&group, there, None)] {
                    match (encoded, &expected) {
                        (Ok(encoded), Ok(record)) => {
                            prop_assert_eq!(encoded.row, granary_row::encode(record, group.schema.version));
                            prop_assert_eq!(&encoded.identifier, &record.identifier);
                            prop_assert_eq!(encoded.event_time, record.event_time);
                        }
                        (encoded, expected) => prop_assert_eq!(encoded.err(), expected.as_ref().err().cloned()),
                    }
                }
            }
        }
    }

    #[test]
    fn columns_that_do_not_fit_the_group_are_refused() {
        let group = group();
        let numbers = |name: &str, count| PutColumn::new(name, vec![1; count]);
        let texts =
            |data: &str, lengths: &[u32]| PutColumn::new("s", Texts { data: data.into(), lengths: lengths.to_vec() });
        let wrongs = [
            (vec![numbers("y", 1)], "no feature \"y\""),
            (vec![numbers("n", 1), numbers("n", 1)], "\"n\" is given twice"),
            (vec![numbers("n", 1), numbers("x", 2)], "\"x\" has values for 2 records"),
            (vec![numbers("n", 2).present([true])], "\"n\" has values for 1 records"),
            (vec![texts("abc", &[1, 1])], "\"s\""),
            (vec![texts("é", &[1, 1])], "\"s\""),
            (vec![PutColumn::new("ns", Values::Lists(vec![2], Box::new(vec![1].into())))], "\"ns\""),
        ];
        for (columns, word) in wrongs {
            let refused = Table::of(&group, columns).err().expect(word);
            assert!(refused.message.contains(word), "{refused}");
        }
    }

    #[test]
    fn the_length_of_each_record_is_limited() {
        let group = group();
        let long = |len| {
            let columns = vec![
                PutColumn::new("id", Texts::from(vec!["1"])),
                PutColumn::new("at", vec![1]),
                PutColumn::new("s", Texts::from(vec!["x".repeat(len)])),
            ];
            Table::of(&group, columns).expect("columns").record(0, None).map(|_| ())
        };
        assert_eq!(long(record::RECORD_LEN_MAX - 2), Ok(()));
        assert!(long(record::RECORD_LEN_MAX - 1).is_err());
    }
}
