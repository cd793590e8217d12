//! Turns the JSON of messages into the values of features: chooses, renames and converts fields, and evaluates expressions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use granary_expressions::{Engine, Program};
use granary_ingest::columns::convert_value;
use granary_ingest::{Literal, LocalZone, check_literal, parse_json_value};
use granary_proto::convert::expression_from_wire;
use granary_proto::v1::{self, SourceDefinition};
use granary_row::Cells;
use granary_row::columns::Column;
use granary_types::composite_key::join_parts;
use granary_types::record::RawValue;
use granary_types::{
    Error, EventTime, Feature, FeatureGroup, FeatureType, FeatureValue, RecordIdentifier, Scalar, WriteKind,
};

use crate::format::Json;
use crate::format::debezium::{self, Change};
use crate::format::fields::{Fields, Slots};
use crate::kafka::Message;

/// A put or a soft delete, with the values by the names of their features.
pub(crate) type Record<'a> = (WriteKind, Vec<(&'a str, RawValue)>);

/// What becomes of a message: `Ok(None)` if it is skipped, and an error if it is rejected.
pub(crate) type Outcome<T> = Result<Option<T>, Error>;

/// The definition of a source, planned for one version of its group.
#[derive(Debug)]
pub(crate) struct Mapping {
    group: Arc<FeatureGroup>,
    zone: LocalZone,
    is_debezium: bool,
    is_avro: bool,
    rejects_unknown_fields: bool,
    fields: Fields,
    inputs: Vec<Input>,
    filter: Option<Computed>,
    outputs: Vec<(Feature, Output)>,
}

/// A field or a property of a message. Its index is that of its slot.
#[derive(Debug)]
struct Input {
    /// Such as `card.number` or `kafka.key`.
    name: String,
    is_metadata: bool,
    /// How many of the last messages in a row have lacked the field.
    absences: AtomicU32,
}

#[derive(Debug)]
enum Output {
    Input(usize),
    Computed(Computed),
}

#[derive(Debug)]
struct Computed {
    sql: String,
    program: Box<dyn Program>,
    /// The index and the type of each variable.
    variables: Vec<(usize, Feature)>,
}

/// A message while its values are collected.
struct Row<'a, 'json> {
    json: &'json Json<'json>,
    slots: Slots<'json>,
    record: Record<'a>,
}

impl Mapping {
    /// Takes milliseconds for each expression.
    pub(crate) fn plan(
        definition: &SourceDefinition,
        group: &Arc<FeatureGroup>,
        engine: &dyn Engine,
    ) -> Result<Self, Error> {
        let mut mapping = Self {
            group: Arc::clone(group),
            zone: LocalZone::parse(&definition.time_zone)?,
            is_debezium: definition.is_debezium(),
            is_avro: definition.is_avro(),
            rejects_unknown_fields: definition.rejects_unknown_fields,
            fields: Fields::default(),
            inputs: Vec::new(),
            filter: None,
            outputs: Vec::new(),
        };
        mapping.filter = definition.filter.as_ref().map(|filter| mapping.compile(filter, engine)).transpose()?;
        for feature in
            group.schema.features().iter().filter(|it| !(group.uses_write_time && it.ordinal == group.event_time))
        {
            let output = match definition.outputs.iter().find(|output| output.feature == feature.name) {
                Some(v1::SourceOutput { expression: Some(expression), .. }) => {
                    Output::Computed(mapping.compile(expression, engine)?)
                }
                Some(v1::SourceOutput { field: Some(field), .. }) => {
                    Output::Input(mapping.input(&field.table, &field.name))
                }
                _ if definition.has_wildcard => Output::Input(mapping.input("", &feature.name)),
                _ => continue,
            };
            mapping.outputs.push((feature.clone(), output));
        }
        Ok(mapping)
    }

    fn compile(&mut self, expression: &v1::Expression, engine: &dyn Engine) -> Result<Computed, Error> {
        let expression = expression_from_wire(expression)?;
        let variables =
            expression.variables.iter().map(|it| (self.input(&it.table, &it.name), it.as_feature())).collect();
        Ok(Computed { program: engine.compile(std::slice::from_ref(&expression))?, sql: expression.sql, variables })
    }

    fn input(&mut self, table: &str, name: &str) -> usize {
        let is_metadata = SourceDefinition::METADATA_TABLES.contains(&table);
        let name = if table.is_empty() { name.to_owned() } else { format!("{table}.{name}") };
        self.inputs.iter().position(|it| it.name == name && it.is_metadata == is_metadata).unwrap_or_else(|| {
            if !is_metadata {
                self.fields.add(&name, self.inputs.len());
            }
            self.inputs.push(Input { name, is_metadata, absences: AtomicU32::new(0) });
            self.inputs.len() - 1
        })
    }

    /// The fields that none of the recent messages had. Their names may be misspelt.
    pub(crate) fn absent_fields(&self) -> Vec<String> {
        let generated = (!self.group.key_parts.is_empty()).then(|| &self.group.record_identifier_feature().name);
        let absent = self.inputs.iter().filter(|it| it.absences.load(Relaxed) >= SourceDefinition::RECENT_MESSAGES);
        absent.filter(|it| Some(&it.name) != generated).map(|it| it.name.clone()).collect()
    }

    /// Maps messages, each with the JSON of its value.
    pub(crate) fn map<'a, 'json>(
        &'a self,
        messages: impl Iterator<Item = (&'json Message, Outcome<&'json Json<'json>>)>,
    ) -> Vec<Outcome<Record<'a>>> {
        let parse = |(message, json): (_, Outcome<_>)| json?.map(|json| self.parse(message, json, true)).transpose();
        let mut rows: Vec<Outcome<Row<'_, '_>>> = messages.map(parse).collect();
        if let Some(filter) = &self.filter {
            let passes = Some(RawValue::from(true));
            self.evaluate(filter, &mut rows, true, |_, value| Ok(value == passes));
        }
        self.add_values(self.outputs.iter(), rows)
    }

    /// Maps only the key of a message, and ignores what else is wrong with the message. `json` is `None` if the value cannot be decoded.
    pub(crate) fn record_of(&self, message: &Message, json: Option<&Json<'_>>) -> Option<RecordIdentifier> {
        let (group, empty) = (&self.group, Json { text: "{}".into(), bytes_at: Vec::new() });
        let keys = self.outputs.iter().filter(|(feature, _)| group.is_key(feature.ordinal));
        let is_beside_value =
            |part: &Feature| keys.clone().any(|(it, output)| it.ordinal == part.ordinal && self.needs_no_value(output));
        let row = match group.key_features().all(is_beside_value) {
            true => self.row(message, &empty, &Change::put(&empty.text), false),
            false => self.parse(message, json?, false),
        };
        let (_, values) = self.add_values(keys, vec![row.map(Some)]).pop()?.ok()??;
        let text_of = |feature: &Feature| {
            let (_, value) = values.iter().find(|(name, _)| *name == feature.name)?;
            FeatureValue::of(feature, value.clone()).ok()?.text()
        };
        let of_parts = || Some(join_parts(group.key_features().map(text_of).collect::<Option<Vec<_>>>()?));
        group.parse_identifier(text_of(group.record_identifier_feature()).or_else(of_parts)?).ok()
    }

    /// Whether an output reads only what Kafka has beside the value of a message.
    fn needs_no_value(&self, output: &Output) -> bool {
        let is_of_kafka =
            |index: usize| self.inputs[index].is_metadata && self.inputs[index].name.starts_with("kafka.");
        match output {
            Output::Input(index) => is_of_kafka(*index),
            Output::Computed(computed) => computed.variables.iter().all(|(index, _)| is_of_kafka(*index)),
        }
    }

    fn add_values<'a>(
        &self,
        outputs: impl Iterator<Item = &'a (Feature, Output)>,
        mut rows: Vec<Outcome<Row<'a, '_>>>,
    ) -> Vec<Outcome<Record<'a>>> {
        for (feature, output) in outputs {
            let is_in_deletes = self.group.is_key_or_event_time(feature.ordinal);
            let add = |row: &mut Row<'a, '_>, value: Option<RawValue>| {
                row.record.1.extend(self.convert(feature, value)?.map(|value| (feature.name.as_str(), value)));
                Ok(true)
            };
            match output {
                Output::Computed(computed) => self.evaluate(computed, &mut rows, is_in_deletes, add),
                Output::Input(index) => update(&mut rows, is_in_deletes, |row| {
                    let value = self.read(row, *index, feature)?;
                    add(row, value)
                }),
            }
        }
        rows.into_iter().map(|row| Ok(row?.map(|row| row.record))).collect()
    }

    fn parse<'a, 'json>(
        &self,
        message: &Message,
        json: &'json Json<'json>,
        checks_fields: bool,
    ) -> Result<Row<'a, 'json>, Error> {
        let change = if self.is_debezium { Change::parse(&json.text)? } else { Change::put(&json.text) };
        self.row(message, json, &change, checks_fields)
    }

    /// Unless `checks_fields`, unknown fields are not refused, and absent fields are not counted.
    fn row<'a, 'json>(
        &self,
        message: &Message,
        json: &'json Json<'json>,
        change: &Change<'json>,
        checks_fields: bool,
    ) -> Result<Row<'a, 'json>, Error> {
        let (mut slots, checks_fields) = (vec![None; self.inputs.len()], checks_fields && !change.is_delete);
        self.fields.find(change.row, self.rejects_unknown_fields && checks_fields, &mut slots)?;
        for (input, slot) in self.inputs.iter().zip(&mut slots) {
            if input.is_metadata {
                *slot = metadata(&input.name, message, change)?.map(Into::into);
            } else if checks_fields {
                input
                    .absences
                    .store(if slot.is_some() { 0 } else { input.absences.load(Relaxed).saturating_add(1) }, Relaxed);
            }
        }
        let kind = if change.is_delete { WriteKind::SoftDelete } else { WriteKind::Put };
        Ok(Row { json, slots, record: (kind, Vec::with_capacity(self.outputs.len())) })
    }

    /// The value of an input, for a feature or a variable.
    fn read(&self, row: &Row<'_, '_>, index: usize, typed: &Feature) -> Result<Option<RawValue>, Error> {
        let (Some(json), name) = (row.slots[index].as_deref(), &self.inputs[index].name) else { return Ok(None) };
        if self.is_debezium {
            debezium::check_available(name, json)?;
            if typed.kind.is_number() && !self.is_avro {
                debezium::check_not_base64(name, json)?;
            }
        }
        check_literal(typed, || Literal::of(json))?;
        if row.json.has_bytes_in(json) {
            check_takes_bytes(name, json, typed.kind)?;
        }
        if typed.kind == FeatureType::Json && typed.collection.is_none() && json.starts_with('[') {
            return Ok(Some(json.into()));
        }
        Ok(parse_json_value(name, json)?.map(|value| granary_ingest::columns::respell_integers(typed, value)))
    }

    /// As `granary ingest` does.
    fn convert(&self, feature: &Feature, value: Option<RawValue>) -> Result<Option<RawValue>, Error> {
        let value = match value {
            None => return Ok(None),
            // An event time of another type takes the text of a time.
            Some(RawValue::Packed(packed)) => match packed.view().as_scalar() {
                Some(time @ Scalar::Timestamp(_)) if feature.kind != FeatureType::Timestamp => time.text().into(),
                _ => RawValue::Packed(packed),
            },
            Some(value) => value,
        };
        convert_value(&self.group, feature, value, self.zone)
    }

    /// Evaluates an expression for all rows at once, and then [updates](update) each row with its result.
    fn evaluate<'a, 'json>(
        &self,
        computed: &Computed,
        rows: &mut [Outcome<Row<'a, 'json>>],
        includes_deletes: bool,
        take: impl Fn(&mut Row<'a, 'json>, Option<RawValue>) -> Result<bool, Error>,
    ) {
        let mut arguments = Vec::with_capacity(rows.len());
        update(rows, includes_deletes, |row| {
            let argument = |(index, typed): &(usize, Feature)| {
                self.convert(typed, self.read(row, *index, typed)?)?
                    .map(|value| FeatureValue::of(typed, value))
                    .transpose()
            };
            arguments.push(computed.variables.iter().map(argument).collect::<Result<Vec<_>, Error>>()?);
            Ok(true)
        });
        let mut results = computed.run(&arguments).into_iter();
        update(rows, includes_deletes, |row| take(row, results.next().expect("each row has its arguments")?));
    }
}

impl Computed {
    /// The engine gives null for an error, and only counts the errors. So the rows with errors are found by halving.
    fn run(&self, arguments: &[Vec<Option<FeatureValue>>]) -> Vec<Result<Option<RawValue>, Error>> {
        let column = |(position, (_, typed)): (usize, &(usize, Feature))| {
            let mut column = Column::new(typed, arguments.len());
            arguments.iter().for_each(|row| column.push_optional(row[position].as_ref()));
            column
        };
        let evaluated = self.program.evaluate(self.variables.iter().enumerate().map(column).collect(), arguments.len());
        match (evaluated.ok().filter(|it| it.errors == 0).and_then(|mut it| it.columns.pop()), arguments.len()) {
            (Some(Column { present, values, .. }), count) => {
                let cells = Cells::new(values).expect("the engine has made the column");
                (0..count).map(|row| Ok(present.get(row).then(|| cells.get(row).into_owned()))).collect()
            }
            (None, count @ ..=1) => {
                let reason = "such as an overflow, a division by zero, or a text that cannot be converted";
                vec![
                    Err(Error::invalid(format!(
                        "the expression `{}` has an error for this message, {reason}",
                        self.sql
                    )));
                    count
                ]
            }
            (None, count) => arguments.chunks(count.div_ceil(2)).flat_map(|half| self.run(half)).collect(),
        }
    }
}

/// Calls `step` for each row that is neither skipped nor rejected. Its result false skips the row, and its error rejects the row.
fn update<'a, 'json>(
    rows: &mut [Outcome<Row<'a, 'json>>],
    includes_deletes: bool,
    mut step: impl FnMut(&mut Row<'a, 'json>) -> Result<bool, Error>,
) {
    for outcome in rows {
        if let Ok(Some(row)) = outcome
            && (includes_deletes || row.record.0 == WriteKind::Put)
        {
            match step(row) {
                Ok(true) => {}
                Ok(false) => *outcome = Ok(None),
                Err(error) => *outcome = Err(error),
            }
        }
    }
}

/// The Base64 of Avro's bytes may look like a value of another type, such as 1234 or true.
fn check_takes_bytes(name: &str, json: &str, kind: FeatureType) -> Result<(), Error> {
    match kind {
        FeatureType::Json if !json.starts_with('"') => Ok(()),
        FeatureType::Bytes | FeatureType::String => Ok(()),
        _ => Err(Error::invalid(format!("the field {name:?} has bytes, which only fit Bytes and String"))),
    }
}

/// The JSON of a property of a message.
fn metadata(name: &str, message: &Message, change: &Change<'_>) -> Result<Option<String>, Error> {
    let time =
        |micros: Option<i64>| micros.map(|it| EventTime::from_micros(it).map(|time| format!("\"{time}\""))).transpose();
    match name {
        "kafka.partition" => Ok(Some(message.partition.to_string())),
        "kafka.offset" => Ok(Some(message.offset.to_string())),
        "kafka.timestamp" => time(message.timestamp_ms.map(|ms| ms.saturating_mul(1_000))),
        "debezium.changed_at" => time(change.changed_at_us),
        "kafka.key" => {
            let key = message
                .key
                .as_deref()
                .map(str::from_utf8)
                .transpose()
                .map_err(|_| Error::invalid("the key is not UTF-8"))?;
            Ok(key.map(|text| serde_json::to_string(text).expect("every text is JSON")))
        }
        _ => Err(Error::invalid(format!("this version of Granary does not know {name}"))),
    }
}
