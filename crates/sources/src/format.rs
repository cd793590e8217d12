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

    /// The JSON of a value, whose syntax is not checked yet. May block.
    ///
    /// # Errors
    /// `Invalid` for a bad message; `Unavailable` if the schema registry fails.
    pub(crate) fn to_json<'a>(&self, value: &'a [u8]) -> Result<Cow<'a, str>, Error> {
        // Confluent's serializers begin with a zero and the id of a schema.
        let framed = value.strip_prefix(&[0]).and_then(<[u8]>::split_first_chunk);
        match (self, framed) {
            (Self::Avro(registry), Some((id, body))) => {
                avro::to_json(&*registry.schema(u32::from_be_bytes(*id))?, body).map(Cow::Owned)
            }
            (Self::Avro(_), None) => Err(Error::invalid("the value does not begin with a zero and the id of a schema")),
            (Self::Json, _) if value.len() > JSON_BYTES_MAX => Err(too_long()),
            (Self::Json, _) => {
                let text = str::from_utf8(framed.map_or(value, |(_, body)| body));
                text.map(Cow::Borrowed).map_err(|_| Error::invalid("the value is no JSON, because it is not UTF-8"))
            }
        }
    }
}

fn too_long() -> Error {
    Error::invalid(format!("the value has more than {JSON_BYTES_MAX} bytes as JSON"))
}
