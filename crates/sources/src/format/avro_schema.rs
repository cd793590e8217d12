//! Avro schemas, as far as a reader of the writer's own schema needs them (Avro 1.12, "Schema Declaration").

use std::collections::HashMap;

use granary_types::Error;
use serde_json::Value;

const DECIMAL_SCALE_MAX: u64 = 1_000;

/// The index of a type in its [`Schema`].
pub(super) type TypeId = usize;

#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) types: Vec<Type>,
    /// The type of a whole value.
    pub(super) root: TypeId,
    /// By full name.
    named: HashMap<String, TypeId>,
}

#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Long,
    Float,
    Double,
    String,
    /// Days since 1970.
    Date,
    Timestamp {
        nanos_per_tick: i128,
        is_local: bool,
    },
    /// `size` is that of a fixed.
    Bytes {
        size: Option<usize>,
        meaning: BytesMeaning,
    },
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Vec<(String, TypeId)>),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum BytesMeaning {
    Plain,
    Uuid,
    Decimal { scale: usize },
}

impl Schema {
    /// Adds the types of a schema, which may name the types of earlier schemas. Its type becomes the root.
    pub(super) fn add(&mut self, json: &str) -> Result<(), Error> {
        self.root = self.parse(&serde_json::from_str(json).map_err(malformed)?, "")?;
        Ok(())
    }

    fn push(&mut self, kind: Type) -> TypeId {
        self.types.push(kind);
        self.types.len() - 1
    }

    fn parse(&mut self, json: &Value, namespace: &str) -> Result<TypeId, Error> {
        let name = match (json, &json["type"]) {
            (Value::Array(branches), _) => {
                let branches = branches.iter().map(|it| self.parse(it, namespace)).collect::<Result<_, _>>()?;
                return Ok(self.push(Type::Union(branches)));
            }
            (Value::String(name), _) | (_, Value::String(name)) => name.as_str(),
            (_, Value::Null) => return Err(malformed("a type is missing")),
            (_, inner) => return self.parse(inner, namespace),
        };
        let kind = match (name, json["logicalType"].as_str().unwrap_or_default()) {
            ("null", _) => Type::Null,
            ("boolean", _) => Type::Boolean,
            ("int", "date") => Type::Date,
            ("long", logical) => timestamp(logical).unwrap_or(Type::Long),
            ("int", _) => Type::Long,
            ("float", _) => Type::Float,
            ("double", _) => Type::Double,
            ("string", _) => Type::String,
            ("bytes", _) => bytes(json, None)?,
            ("array", _) => Type::Array(self.parse(&json["items"], namespace)?),
            ("map", _) => Type::Map(self.parse(&json["values"], namespace)?),
            ("record" | "error" | "enum" | "fixed", _) if json.is_object() => {
                return self.parse_named(name, json, namespace);
            }
            _ => {
                let found = self.named.get(&full_name(name, namespace)).or_else(|| self.named.get(name));
                return found.copied().ok_or_else(|| malformed(format!("the type {name:?} is not defined")));
            }
        };
        Ok(self.push(kind))
    }

    fn parse_named(&mut self, kind: &str, json: &Value, namespace: &str) -> Result<TypeId, Error> {
        let name = full_name(&text(&json["name"])?, json["namespace"].as_str().unwrap_or(namespace));
        let (id, namespace) = (self.push(Type::Null), name.rsplit_once('.').map_or("", |(namespace, _)| namespace));
        self.named.insert(name.clone(), id);
        let list = |key: &str| json[key].as_array().ok_or_else(|| malformed(format!("{name} has no {key}")));
        self.types[id] = match kind {
            "enum" => Type::Enum(list("symbols")?.iter().map(text).collect::<Result<_, _>>()?),
            "fixed" => bytes(
                json,
                Some(json["size"].as_u64().ok_or_else(|| malformed(format!("{name} has no size")))? as usize),
            )?,
            _ => {
                let fields =
                    list("fields")?.iter().map(|it| Ok((text(&it["name"])?, self.parse(&it["type"], namespace)?)));
                Type::Record(fields.collect::<Result<_, Error>>()?)
            }
        };
        Ok(id)
    }
}

fn timestamp(logical: &str) -> Option<Type> {
    let instant = logical.strip_prefix("local-");
    let nanos_per_tick = match instant.unwrap_or(logical) {
        "timestamp-millis" => 1_000_000,
        "timestamp-micros" => 1_000,
        "timestamp-nanos" => 1,
        _ => return None,
    };
    Some(Type::Timestamp { nanos_per_tick, is_local: instant.is_some() })
}

fn bytes(json: &Value, size: Option<usize>) -> Result<Type, Error> {
    let meaning = match (json["logicalType"].as_str(), json.get("scale").map_or(Some(0), Value::as_u64)) {
        (Some("decimal"), Some(scale @ ..=DECIMAL_SCALE_MAX)) => BytesMeaning::Decimal { scale: scale as usize },
        (Some("decimal"), _) => return Err(malformed("the scale of a decimal is out of range")),
        (Some("uuid"), _) if size == Some(16) => BytesMeaning::Uuid,
        _ => BytesMeaning::Plain,
    };
    Ok(Type::Bytes { size, meaning })
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

fn text(json: &Value) -> Result<String, Error> {
    json.as_str().map(str::to_owned).ok_or_else(|| malformed("a name is missing"))
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("the schema is no Avro schema: {reason}"))
}
