//! The formats of values. Each becomes the JSON of one row, so all formats have the same rules for fields and types.

mod avro;
mod avro_schema;
pub(crate) mod debezium;
pub(crate) mod fields;
mod registry;

use std::borrow::Cow;

use granary_proto::v1::SourceDefinition;
use granary_types::Error;
use tokio::runtime::Handle;

use self::registry::RegistryClient;
use crate::Connection;

/// The longest value, as JSON.
const JSON_BYTES_MAX: usize = 16 << 20;

/// The JSON of a value, whose syntax is not checked yet.
#[derive(Debug)]
pub(crate) struct Json<'a> {
    pub(crate) text: Cow<'a, str>,
    /// Where the strings begin that are the Base64 of bytes, in ascending order.
    pub(crate) bytes_at: Vec<usize>,
}

impl Json<'_> {
    /// Whether a slice of the text has the Base64 of bytes.
    pub(crate) fn has_bytes_in(&self, part: &str) -> bool {
        let start = part.as_ptr().addr().wrapping_sub(self.text.as_ptr().addr());
        let next = self.bytes_at.get(self.bytes_at.partition_point(|at| *at < start));
        next.is_some_and(|at| at - start < part.len())
    }
}

/// Turns values into JSON.
#[derive(Debug)]
pub(crate) enum Format {
    Json,
    Avro(Box<RegistryClient>),
}

impl Format {
    pub(crate) fn new(definition: &SourceDefinition, connection: &Connection, handle: Handle) -> Result<Self, Error> {
        if !definition.is_avro() {
            return Ok(Self::Json);
        }
        let missing =
            || Error::invalid(format!("Avro needs a registry_url in the connection {:?}", definition.connection));
        RegistryClient::new(connection.registry.as_ref().ok_or_else(missing)?, handle).map(|it| Self::Avro(it.into()))
    }

    /// May block.
    ///
    /// # Errors
    /// `Invalid` for a bad message; `Unavailable` if the schema registry fails.
    pub(crate) fn to_json<'a>(&self, value: &'a [u8]) -> Result<Json<'a>, Error> {
        // Confluent's serializers begin with a zero and the id of a schema.
        let framed = value.strip_prefix(&[0]).and_then(<[u8]>::split_first_chunk);
        match (self, framed) {
            (Self::Avro(registry), Some((id, body))) => {
                avro::to_json(&*registry.schema(u32::from_be_bytes(*id))?, body)
            }
            (Self::Avro(_), None) => Err(Error::invalid("the value does not begin with a zero and the id of a schema")),
            (Self::Json, _) if value.len() > JSON_BYTES_MAX => Err(too_long()),
            (Self::Json, _) => {
                let text = str::from_utf8(framed.map_or(value, |(_, body)| body));
                let text = text.map_err(|_| Error::invalid("the value is no JSON, because it is not UTF-8"))?;
                Ok(Json { text: text.into(), bytes_at: Vec::new() })
            }
        }
    }
}

fn too_long() -> Error {
    Error::invalid(format!("the value has more than {JSON_BYTES_MAX} bytes as JSON"))
}
