//! A client of a schema registry with Confluent's REST API, and a cache of its schemas.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use granary_types::{Error, ErrorKind, with_causes};
use parking_lot::Mutex;
use reqwest::{Certificate, Client, Url};
use serde::Deserialize;
use tokio::runtime::Handle;

use super::avro_schema::Schema;
use crate::Registry;

const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const CACHED_SCHEMAS_MAX: usize = 256;
/// The most schemas that one schema refers to, directly or not.
const REFERENCES_MAX: usize = 64;
/// The registry's code for an id that it does not know. Any other error may be a fault of the registry or of its URL.
const SCHEMA_NOT_FOUND: u32 = 40403;

#[derive(Debug)]
pub(crate) struct RegistryClient {
    settings: Registry,
    url: Url,
    client: Client,
    handle: Handle,
    schemas: Mutex<HashMap<u32, Arc<Schema>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Response {
    schema: Option<String>,
    #[serde(rename = "schemaType")]
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    error_code: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Deserialize)]
struct Reference {
    subject: String,
    version: i64,
}

impl RegistryClient {
    pub(super) fn new(settings: &Registry, handle: Handle) -> Result<Self, Error> {
        let url = Url::parse(&settings.url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.ok_or_else(|| failure("its URL must begin with http:// or https://"))?;
        let mut builder = Client::builder().timeout(TIMEOUT);
        if let Some(path) = &settings.ca_file {
            let pem = std::fs::read(path).map_err(|error| failure(format!("read {path}: {error}")))?;
            builder = Certificate::from_pem_bundle(&pem)
                .map_err(http_failure)?
                .into_iter()
                .fold(builder, |it, root| it.add_root_certificate(root));
        }
        Ok(Self {
            settings: settings.clone(),
            url,
            client: builder.build().map_err(http_failure)?,
            handle,
            schemas: Mutex::default(),
        })
    }

    /// Blocks unless the schema is cached.
    ///
    /// # Errors
    /// `Invalid` if the registry has no Avro schema with this id; `Unavailable` if the registry fails.
    pub(super) fn schema(&self, id: u32) -> Result<Arc<Schema>, Error> {
        if let Some(cached) = self.schemas.lock().get(&id) {
            return Ok(Arc::clone(cached));
        }
        let mut schema = Schema::default();
        let added = self.add(&mut schema, &["schemas", "ids", &id.to_string()], &mut HashSet::new());
        added.map_err(|error| Error { message: format!("{}: schema_id={id}", error.message), ..error })?;
        let (schema, mut schemas) = (Arc::new(schema), self.schemas.lock());
        if schemas.len() >= CACHED_SCHEMAS_MAX {
            schemas.clear();
        }
        schemas.insert(id, Arc::clone(&schema));
        Ok(schema)
    }

    /// Adds the schema at a path of the registry, after the schemas that it refers to.
    fn add(&self, schema: &mut Schema, path: &[&str], added: &mut HashSet<Reference>) -> Result<(), Error> {
        let response = self.handle.block_on(self.get(path))?;
        if let Some(other) = response.schema_type.filter(|it| it != "AVRO") {
            return Err(Error::invalid(format!("the schema is no Avro schema, but {other}")));
        }
        for reference in response.references.unwrap_or_default() {
            if added.len() >= REFERENCES_MAX {
                return Err(Error::invalid(format!("the schema refers to more than {REFERENCES_MAX} schemas")));
            }
            if added.insert(reference.clone()) {
                self.add(schema, &["subjects", &reference.subject, "versions", &reference.version.to_string()], added)?;
            }
        }
        schema.add(&response.schema.unwrap_or_default())
    }

    async fn get(&self, path: &[&str]) -> Result<Response, Error> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(path);
        let mut request = self.client.get(url);
        if let Some((username, password)) = &self.settings.login {
            request = request.basic_auth(username, Some(&password.0));
        }
        let (mut response, mut body) = (request.send().await.map_err(http_failure)?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(http_failure)? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(Error::invalid(format!("the schema has more than {RESPONSE_BYTES_MAX} bytes")));
            }
        }
        match serde_json::from_slice::<Response>(&body).unwrap_or_default() {
            parsed if response.status().is_success() && parsed.schema.is_some() => Ok(parsed),
            parsed if parsed.error_code == SCHEMA_NOT_FOUND => {
                Err(Error::invalid("the schema registry does not have the schema"))
            }
            _ => Err(failure(format!("its response has no schema: status={}", response.status().as_u16()))),
        }
    }
}

fn http_failure(error: reqwest::Error) -> Error {
    failure(with_causes(&error.without_url()))
}

fn failure(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Unavailable, format!("ask the schema registry: {reason}"))
}
