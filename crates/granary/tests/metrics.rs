//! Checks the names of metrics: those of a running cluster follow the rules of `promtool check metrics`, and documents,
//! dashboards, alerts and tests use only metrics that exist.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// Some gauges exist only after the first check of the replicas' consistency, which takes ten seconds.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Parts of names that are not base units, and abbreviations of units.
const FORBIDDEN_UNITS: [&str; 24] = [
    "minutes",
    "hours",
    "days",
    "weeks",
    "milliseconds",
    "microseconds",
    "nanoseconds",
    "kilobytes",
    "megabytes",
    "gigabytes",
    "kibibytes",
    "mebibytes",
    "gibibytes",
    "bits",
    "s",
    "ms",
    "us",
    "ns",
    "sec",
    "b",
    "kb",
    "mb",
    "gb",
    "tb",
];

/// A metric as `/metrics` describes it.
#[derive(Debug, Default)]
struct Family {
    help: String,
    kind: String,
}

/// A `granary dev` process, which is killed at the end of the test.
struct Cluster {
    process: Child,
    /// Stays open, because the process would exit on a broken pipe.
    _stdout: BufReader<ChildStdout>,
    endpoint: String,
}

impl Cluster {
    fn start(data_dir: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_granary"));
        command.args(["dev", "--shards", "1", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
        command.args(["--set=compactor.statistics_interval=200ms", "--set=node.machine=here"]);
        // Nothing listens on this port.
        let connections = data_dir.join("connections.toml");
        fs::write(&connections, "prod.brokers = ['127.0.0.1:1']").expect("written");
        command.arg(format!("--set=kafka.connections={}", connections.display()));
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let mut stdout = BufReader::new(process.stdout.take().expect("piped"));
        // The process prints its endpoint when every shard has a leader.
        let mut line = String::new();
        while !line.contains("http://") {
            line.clear();
            assert!(stdout.read_line(&mut line).expect("UTF-8") > 0, "granary dev ended");
        }
        let endpoint =
            line.split_whitespace().find(|word| word.starts_with("http://")).expect("an endpoint").to_owned();
        Self { process, _stdout: stdout, endpoint }
    }

    fn run(&self, arguments: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_granary"));
        let status = command.args(arguments).args(["--endpoint", &self.endpoint]).status().expect("the binary runs");
        assert!(status.success(), "{arguments:?}");
    }

    /// Creates a group with an expectation, a service with a baseline and a measured skew, and later rows.
    fn compare_with_a_training_set(&self) {
        let directory = tempfile::tempdir().expect("a directory");
        let [rows, set] = ["rows.csv", "set.csv"].map(|name| directory.path().join(name).display().to_string());
        let lines: Vec<_> = (0..400).map(|id| format!("{id},2026-01-0{}T00:00:00Z,{}", id % 2 + 1, id % 5)).collect();
        fs::write(&rows, format!("id,time,items\n{}", lines.join("\n"))).expect("written");
        let create = "feature-group create orders --record-identifier=id --event-time=time --feature=items:Integral";
        self.run(&create.split(' ').collect::<Vec<_>>());
        self.run(&["feature-group", "expect", "orders", "items >= 0"]);
        self.run(&["load", "orders", &rows]);
        let spine = "--spine=SELECT id, \"time\" AS cut FROM orders WHERE \"time\" < '2026-01-02'";
        self.run(&["feature-service", "create", "model", "--with=orders:items"]);
        self.run(&["training-set", spine, "--cut-off=cut", "--service=model", "--name=first", "--to", &set]);
        self.run(&["feature-service", "set-baseline", "model", "first"]);
        self.run(&["ingest", "--group=orders", &rows]);
        self.run(&["feature-service", "log", "model", "100%"]);
        self.run(&["get-features", "--service=model", &format!("id:={:?}", Vec::from_iter(0..400))]);
        self.run(&["feature-service", "skew", "model"]);
    }

    fn get(&self, path: &str) -> String {
        let address = self.endpoint.trim_start_matches("http://");
        let mut connection = TcpStream::connect(address).expect("the API is served");
        write!(connection, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").expect("sent");
        let mut response = String::new();
        connection.read_to_string(&mut response).expect("UTF-8");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        assert!(head.starts_with("HTTP/1.1 200"), "{response}");
        body.to_owned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn exposed_metrics_follow_the_rules_of_promtool() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(directory.path());
    // Metrics with labels appear with their first value.
    cluster.run(&["feature-group", "create", "users", "--record-identifier", "id", "--event-time", "time"]);
    cluster.run(&["put", "users", "id=1", "time=2026-01-01T00:00:00Z"]);
    cluster.run(&["get", "users", "1"]);
    cluster.get("/-/offline/wait");
    cluster.compare_with_a_training_set();
    cluster
        .run(&["define", "CREATE FEATURE VIEW v AS SELECT id, count(*) OVER last ('1h') AS n FROM users GROUP BY id"]);
    cluster.run(&["define", "CREATE SOURCE k INTO users FROM KAFKA (connection 'prod', topic 't', format 'json')"]);
    cluster.run(&["define", "CREATE FEATURE VIEW s EVERY '1d' AS SELECT id, count(*) AS n FROM users GROUP BY id"]);

    let defined = defined_names();
    let deadline = Instant::now() + TIMEOUT;
    let families = loop {
        let families = parse(&cluster.get("/metrics"));
        // Only counters may be missing until something happens, such as a failure.
        let missing: Vec<_> =
            defined.iter().filter(|name| !families.contains_key(*name) && !name.ends_with("_total")).collect();
        if missing.is_empty() {
            break families;
        }
        assert!(Instant::now() < deadline, "not exposed, or counters without _total: {missing:?}");
        std::thread::sleep(Duration::from_millis(200));
    };
    let unknown: Vec<_> = families.keys().filter(|name| !defined.contains(*name)).collect();
    assert!(unknown.is_empty(), "not defined in a metrics.rs: {unknown:?}");
    let problems: Vec<_> = families.iter().flat_map(|(name, family)| broken_rules(name, family)).collect();
    assert!(problems.is_empty(), "{problems:#?}");
    // The names of counters that are not exposed yet.
    let counter = Family { help: "help".to_owned(), kind: "counter".to_owned() };
    let missing = defined.iter().filter(|name| !families.contains_key(*name));
    let problems: Vec<_> = missing.flat_map(|name| broken_rules(name, &counter)).collect();
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn documents_and_dashboards_use_metrics_that_exist() {
    let defined = defined_names();
    // The first two words of each name, such as `granary_node_`. Columns and crates have other ones.
    let prefix = |name: &str| name.match_indices('_').nth(1).map(|(end, _)| name[..=end].to_owned());
    let prefixes: BTreeSet<String> = defined.iter().filter_map(|name| prefix(name)).collect();
    let is_known = |name: &str| {
        let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        defined.contains(name) || base.is_some_and(|base| defined.contains(base))
    };
    let mut unknown = Vec::new();
    for file in ["deploy", "docs", "README.md", "tests"].into_iter().flat_map(|path| files(&root().join(path))) {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let metrics = words.filter(|word| prefix(word).is_some_and(|prefix| prefixes.contains(&prefix)));
        unknown.extend(
            metrics.filter(|word| !word.ends_with('_') && !is_known(word)).map(|word| (word.to_owned(), file.clone())),
        );
    }
    assert!(unknown.is_empty(), "no such metrics: {unknown:#?}");
}

#[test]
fn bad_names_are_reported() {
    let family = |kind: &str| Family { help: "help".to_owned(), kind: kind.to_owned() };
    for (name, kind) in [
        ("granary_node_cells_count", "gauge"),
        ("granary_node_writes_count", "histogram"),
        ("granary_node_reads", "counter"),
        ("granary_node_cells_total", "gauge"),
        ("granary_node_wait_ms", "gauge"),
        ("granary_node_wait_milliseconds", "histogram"),
        ("granary_node_gauge_of_cells", "gauge"),
        ("granary_node_Cells", "gauge"),
    ] {
        assert_eq!(broken_rules(name, &family(kind)).len(), 1, "{name}");
    }
    assert_eq!(broken_rules("granary_node_cells", &Family { help: String::new(), kind: "gauge".to_owned() }).len(), 1);
    assert!(broken_rules("granary_node_wait_seconds", &family("histogram")).is_empty());
}

/// The rules of `promtool check metrics` that a name breaks.
fn broken_rules(name: &str, family: &Family) -> Vec<String> {
    let kind = family.kind.as_str();
    let has_reserved_suffix = ["_count", "_sum", "_bucket"].iter().any(|suffix| name.ends_with(suffix));
    let has_valid_letters =
        name.bytes().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == b'_');
    let rules = [
        (!family.help.is_empty(), "has no help text"),
        ((kind == "counter") == name.ends_with("_total"), "only counters end in _total, and all of them do"),
        (!has_reserved_suffix, "_count, _sum and _bucket belong to the series of histograms"),
        (!name.split('_').any(|part| FORBIDDEN_UNITS.contains(&part)), "units are seconds and bytes, not abbreviated"),
        (!name.split('_').any(|part| part == kind), "contains the type of the metric"),
        (has_valid_letters, "is not in snake case"),
    ];
    rules.iter().filter(|(holds, _)| !holds).map(|(_, rule)| format!("{name}: {rule}")).collect()
}

/// The metrics of Prometheus's text format.
fn parse(text: &str) -> BTreeMap<String, Family> {
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    for line in text.lines() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words.as_slice() {
            ["#", "HELP", name, help] => families.entry((*name).to_owned()).or_default().help = (*help).to_owned(),
            ["#", "TYPE", name, kind] => families.entry((*name).to_owned()).or_default().kind = (*kind).to_owned(),
            _ => {}
        }
    }
    families
}

/// The names of the metrics of `granary dev`: string literals in modules called `metrics`, and in a few others.
fn defined_names() -> BTreeSet<String> {
    let sources = files(&root().join("crates")).into_iter();
    let is_metrics =
        |file: &Path| file.ends_with("src/metrics.rs") || file.parent().is_some_and(|it| it.ends_with("src/metrics"));
    let others = [
        "src/telemetry.rs",
        "auth/src/access_control.rs",
        "auth/src/refusals.rs",
        "offline/store_health.rs",
        "traces/exporter.rs",
        "traces/slow_log.rs",
    ];
    let sources = sources.filter(|file| is_metrics(file) || others.iter().any(|other| file.ends_with(other)));
    let mut names = BTreeSet::new();
    for source in sources {
        let text = fs::read_to_string(&source).expect("a source file");
        let literals = text.split('"').filter(|literal| literal.starts_with("granary_"));
        names.extend(literals.filter(|literal| !literal.contains([' ', '{', '\n'])).map(str::to_owned));
    }
    assert!(names.len() > 50, "{names:?}");
    names
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The file, or all files below the directory.
fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).expect("a directory");
    entries.flat_map(|entry| files(&entry.expect("an entry").path())).collect()
}
