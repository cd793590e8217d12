//! Connections: where the brokers and the schema registry are, and how a consumer proves who it is.

use std::collections::BTreeMap;
use std::fmt;

use rdkafka::ClientConfig;

/// By name.
pub type Connections = BTreeMap<String, Connection>;

/// The settings that no option of a connection may change, because each message must take effect once.
const FIXED: [(&str, &str); 8] = [
    ("isolation.level", "read_committed"),
    ("auto.offset.reset", "error"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("allow.auto.create.topics", "false"),
    ("check.crcs", "true"),
    ("partition.assignment.strategy", "roundrobin"),
    ("group.protocol", "classic"),
];

const DEFAULTS: [(&str, &str); 10] = [
    ("client.id", "granary"),
    // The partitions of a dead consumer move after this time. Brokers accept no less than 6 s by default.
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "1000"),
    ("max.poll.interval.ms", "30000"),
    // New partitions are noticed after this time.
    ("topic.metadata.refresh.interval.ms", "10000"),
    ("reconnect.backoff.max.ms", "2000"),
    // The memory of one source: what is fetched and not yet decoded.
    ("queued.max.messages.kbytes", "8192"),
    ("fetch.max.bytes", "8388608"),
    // With librdkafka's default, a consumer that has filled this memory rests for a second.
    ("fetch.queue.backoff.ms", "10"),
    ("fetch.wait.max.ms", "100"),
];

/// A Kafka cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connection {
    /// `host:port` of some brokers.
    pub brokers: Vec<String>,
    /// What the names of the consumer groups begin with.
    pub group_prefix: String,
    /// `None` for plain text.
    pub tls: Option<Tls>,
    /// `None` for no SASL.
    pub sasl: Option<Sasl>,
    /// Needed for Avro.
    pub registry: Option<Registry>,
    /// Further settings of librdkafka, by their names there.
    pub options: BTreeMap<String, String>,
    /// A hash of the PEM files. Clients read the files only once, so a renewed certificate must make a different connection.
    pub files_hash: u64,
}

/// TLS to the brokers. All are paths of PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// `None` for the roots of the system.
    pub ca_file: Option<String>,
    /// The certificate and the private key of the consumer.
    pub identity_files: Option<(String, String)>,
}

/// The login at the brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sasl {
    /// `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// The user's name.
    pub username: String,
    /// The user's password.
    pub password: Secret,
}

/// A schema registry with Confluent's REST API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registry {
    /// Such as `https://registry:8081`.
    pub url: String,
    /// The name and the password for basic authentication.
    pub login: Option<(String, Secret)>,
    /// The path of a PEM file with further roots.
    pub ca_file: Option<String>,
}

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Connection {
    /// Checks the options, without connecting.
    ///
    /// # Errors
    /// The first option that is fixed, or that librdkafka refuses.
    pub fn check(&self) -> Result<(), String> {
        let is_fixed = |name: &&String| *name == "group.id" || FIXED.iter().any(|(fixed, _)| fixed == name);
        if let Some(name) = self.options.keys().find(is_fixed) {
            return Err(format!("the option {name} cannot be changed"));
        }
        match self.client_config("check").create_native_config() {
            // The whole error would have the value, which may be a secret.
            Err(rdkafka::error::KafkaError::ClientConfig(_, reason, ..)) => Err(reason),
            other => other.map(drop).map_err(|error| error.to_string()),
        }
    }

    pub(super) fn client_config(&self, group: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.extend(DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        config
            .set("bootstrap.servers", self.brokers.join(","))
            .set("group.id", format!("{}{group}", self.group_prefix));
        let protocol = match (&self.sasl, &self.tls) {
            (None, None) => "plaintext",
            (None, Some(_)) => "ssl",
            (Some(_), None) => "sasl_plaintext",
            (Some(_), Some(_)) => "sasl_ssl",
        };
        config.set("security.protocol", protocol);
        if let Some(Sasl { mechanism, username, password }) = &self.sasl {
            config.set("sasl.mechanism", mechanism).set("sasl.username", username).set("sasl.password", &password.0);
        }
        if let Some(Tls { ca_file, identity_files }) = &self.tls {
            config.set("ssl.ca.location", ca_file.as_deref().unwrap_or("probe"));
            if let Some((certificate, key)) = identity_files {
                config.set("ssl.certificate.location", certificate).set("ssl.key.location", key);
            }
        }
        config.extend(self.options.clone());
        config.extend(FIXED.map(|(name, value)| (name.to_owned(), value.to_owned())));
        config
    }
}
