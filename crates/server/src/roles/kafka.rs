//! Starts the consumer of a process, with the connections in the file `kafka.connections`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_router::Router;
use granary_runtime::{Runtime, TaskKind};
use granary_sources::{Connection, Connections, Consumer, Context, Registry, Sasl, Secret, Tls};
use granary_transport::ChannelPool;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::reporter::{Reporter, SOURCE_REPORTS};
use super::security::Security;
use crate::config::SecretRef;

/// `granary source wait` notices the progress of a source only by the reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const SASL_MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

/// The task ends when the process has left its consumer groups.
pub(super) fn start_consumer(
    (file, query_service): (&Path, &str),
    router: Router,
    catalog: watch::Receiver<Arc<CatalogView>>,
    security: &Security,
    registry: &prometheus::Registry,
) -> anyhow::Result<JoinHandle<()>> {
    let (runtime, file): (Runtime, _) = (router.runtime().clone(), file.to_owned());
    let channels = ChannelPool::new(&runtime, granary_transport::Settings::default(), own_cluster(&catalog));
    let context = Context {
        query_service: channels.get(query_service).context("kafka.query_service")?,
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        router,
        access: security.access.clone(),
        engine: Arc::new(granary_query::SqlEngine::default()),
        connections: Arc::new(move || load(&file).map_err(|mistake| format!("{}: {mistake}", file.display()))),
    };
    let consumer = Consumer::new(context, registry).map_err(granary_types::Error::invalid)?;
    let (reporter, reports) = (Reporter::default(), consumer.reports());
    reporter.add(move |report| report.sources = reports());
    reporter.start_with_interval(SOURCE_REPORTS, REPORT_INTERVAL, &runtime, catalog);
    Ok(runtime.spawn(TaskKind::Service, "consumer", consumer.run()))
}

/// A section of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    brokers: Vec<String>,
    group_prefix: Option<String>,
    tls: Option<bool>,
    ca_file: Option<String>,
    certificate_file: Option<String>,
    key_file: Option<String>,
    sasl_mechanism: Option<String>,
    username: Option<String>,
    password: Option<String>,
    registry_url: Option<String>,
    registry_username: Option<String>,
    registry_password: Option<String>,
    registry_ca_file: Option<String>,
    #[serde(default)]
    librdkafka: BTreeMap<String, String>,
}

fn load(file: &Path) -> Result<Connections, String> {
    parse(&std::fs::read_to_string(file).map_err(|error| format!("read the connections: {error}"))?)
}

fn parse(text: &str) -> Result<Connections, String> {
    // The whole error would quote the line, in which somebody may have written a secret.
    let sections: BTreeMap<String, Section> = toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        // The message about a wrong type quotes the value.
        let expected = error.message().strip_prefix("invalid ").and_then(|it| it.rsplit_once(", expected "));
        expected.map_or_else(
            || format!("line {line}: {}", error.message()),
            |(_, it)| format!("line {line}: expected {it}"),
        )
    })?;
    let connection = |(name, section): (String, Section)| {
        let connection = section.into_connection().and_then(|it| it.check().map(|()| it));
        connection.map(|it| (name.clone(), it)).map_err(|mistake| format!("connection {name}: {mistake}"))
    };
    sections.into_iter().map(connection).collect()
}

impl Section {
    fn into_connection(self) -> Result<Connection, String> {
        if self.brokers.is_empty() {
            return Err("brokers needs an address".to_owned());
        }
        let files = [&self.ca_file, &self.certificate_file, &self.key_file, &self.registry_ca_file];
        let mut hasher = DefaultHasher::new();
        // A file that cannot be read is a problem only of the sources of this connection.
        files.into_iter().flatten().for_each(|path| std::fs::read(path).ok().hash(&mut hasher));
        let identity_files = both(("certificate_file", self.certificate_file), ("key_file", self.key_file))?;
        let has_files = self.ca_file.is_some() || identity_files.is_some();
        if has_files && self.tls == Some(false) {
            return Err("a certificate needs tls = true".to_owned());
        }
        let sasl = match (self.sasl_mechanism, login(("username", self.username), ("password", self.password))?) {
            (None, None) => None,
            (Some(mechanism), Some((username, password))) if SASL_MECHANISMS.contains(&mechanism.as_str()) => {
                Some(Sasl { mechanism, username, password })
            }
            _ => {
                return Err(format!(
                    "SASL needs username, password, and sasl_mechanism with one of {}",
                    SASL_MECHANISMS.join(", ")
                ));
            }
        };
        let login =
            login(("registry_username", self.registry_username), ("registry_password", self.registry_password))?;
        Ok(Connection {
            brokers: self.brokers,
            group_prefix: self.group_prefix.unwrap_or_else(|| "granary-".to_owned()),
            tls: self.tls.unwrap_or(has_files).then_some(Tls { ca_file: self.ca_file, identity_files }),
            sasl,
            registry: self.registry_url.map(|url| Registry { url, login, ca_file: self.registry_ca_file }),
            options: self.librdkafka,
            files_hash: hasher.finish(),
        })
    }
}

/// The name and the value of a key.
type Entry = (&'static str, Option<String>);

fn both(first: Entry, second: Entry) -> Result<Option<(String, String)>, String> {
    if first.1.is_some() != second.1.is_some() {
        return Err(format!("{} and {} need each other", first.0, second.0));
    }
    Ok(first.1.zip(second.1))
}

fn login(username: Entry, password: Entry) -> Result<Option<(String, Secret)>, String> {
    let key = password.0;
    let resolve =
        |(username, reference): (String, String)| Ok((username, Secret(reference.parse::<SecretRef>()?.resolve()?)));
    both(username, password)?.map(resolve).transpose().map_err(|mistake: String| format!("{key}: {mistake}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_without_the_secrets() {
        for (lines, expected) in [
            (
                "sasl_mechanism = 'PLAIN'\nusername = 'u'\npassword = 'hunter2'",
                "password: expected a reference to a secret",
            ),
            ("username = 'u'\npassword = 'env:PATH'", "SASL needs username, password, and sasl_mechanism"),
            ("pasword = 'hunter2'", "line 3: unknown field `pasword`"),
            ("librdkafka = 'sasl.password=hunter2'", "line 3: expected a map"),
            ("key_file = 'key.pem'", "certificate_file and key_file need each other"),
            ("librdkafka = { 'isolation.level' = 'read_uncommitted' }", "the option isolation.level cannot be changed"),
            ("librdkafka = { 'sasl.pasword' = 'hunter2' }", "No such configuration property"),
        ] {
            let mistake = parse(&format!("[prod]\nbrokers = ['kafka:9092']\n{lines}")).expect_err(lines);
            assert!(mistake.contains(expected) && !mistake.contains("hunter2"), "{mistake}");
        }
    }
}
