//! Tests the binary against a stub server: exit codes, standard output and standard error.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};

use futures::TryStreamExt;
use granary_proto::convert::{kind_code, kind_of_code, status_of};
use granary_proto::v1::feature_store_server::{FeatureStore, FeatureStoreServer};
use granary_proto::v1::*;
use granary_proto::{EncodedMessage, RawMessage};
use granary_types::{Error, ErrorKind};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::codegen::BoxStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// If the name of the feature group is an error kind, returns that error. Serves all other groups.
#[derive(Debug)]
struct Stub;

fn respond<T>(group: &str, answer: T) -> Result<Response<T>, Status> {
    match ErrorKind::ALL.into_iter().find(|kind| kind_code(*kind) == group) {
        Some(kind) => Err(status_of(&Error::new(kind, "test error"))),
        None => Ok(Response::new(answer)),
    }
}

#[tonic::async_trait]
impl FeatureStore for Stub {
    async fn create_feature_group(
        &self,
        request: Request<CreateFeatureGroupRequest>,
    ) -> Result<Response<FeatureGroup>, Status> {
        let request = request.into_inner();
        respond(&request.name.clone(), FeatureGroup { name: request.name, ..FeatureGroup::default() })
    }

    async fn describe_feature_group(
        &self,
        request: Request<DescribeFeatureGroupRequest>,
    ) -> Result<Response<FeatureGroup>, Status> {
        let name = request.into_inner().name;
        let feature =
            |name: &str| Feature { name: name.to_owned(), r#type: FeatureType::String.into(), ..Feature::default() };
        let group = FeatureGroup {
            id: 1,
            name: name.clone(),
            features: vec![feature("id"), feature("event_time"), feature("x")],
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "event_time".to_owned(),
            online: Some(OnlineConfig::default()),
            ..FeatureGroup::default()
        };
        respond(&name, group)
    }

    async fn list_feature_groups(
        &self,
        _: Request<ListFeatureGroupsRequest>,
    ) -> Result<Response<ListFeatureGroupsResponse>, Status> {
        Ok(Response::new(ListFeatureGroupsResponse::default()))
    }

    async fn delete_feature_group(
        &self,
        request: Request<DeleteFeatureGroupRequest>,
    ) -> Result<Response<DeleteFeatureGroupResponse>, Status> {
        respond(&request.into_inner().name, DeleteFeatureGroupResponse {})
    }

    async fn create_feature_service(
        &self,
        request: Request<CreateFeatureServiceRequest>,
    ) -> Result<Response<FeatureService>, Status> {
        respond(&request.into_inner().name, FeatureService::default())
    }

    async fn update_feature_service(
        &self,
        request: Request<UpdateFeatureServiceRequest>,
    ) -> Result<Response<FeatureService>, Status> {
        respond(&request.into_inner().name, FeatureService::default())
    }

    async fn describe_feature_service(
        &self,
        request: Request<DescribeFeatureServiceRequest>,
    ) -> Result<Response<FeatureService>, Status> {
        respond(&request.into_inner().name, FeatureService::default())
    }

    async fn list_feature_services(
        &self,
        _: Request<ListFeatureServicesRequest>,
    ) -> Result<Response<ListFeatureServicesResponse>, Status> {
        Ok(Response::new(ListFeatureServicesResponse::default()))
    }

    async fn delete_feature_service(
        &self,
        request: Request<DeleteFeatureServiceRequest>,
    ) -> Result<Response<DeleteFeatureServiceResponse>, Status> {
        respond(&request.into_inner().name, DeleteFeatureServiceResponse {})
    }

    async fn put_record(
        &self,
        request: Request<RawMessage<PutRecordRequest>>,
    ) -> Result<Response<WriteResponse>, Status> {
        let request = request.into_inner().decode().expect("a message");
        // The session is the number of values, so that the test can check it.
        let session = vec![u8::try_from(request.record.len()).expect("few")].into();
        respond(&request.feature_group, WriteResponse { session, became_online: true, ..WriteResponse::default() })
    }

    async fn delete_record(&self, request: Request<DeleteRecordRequest>) -> Result<Response<WriteResponse>, Status> {
        respond(&request.into_inner().feature_group, WriteResponse::default())
    }

    async fn get_record(
        &self,
        request: Request<GetRecordRequest>,
    ) -> Result<Response<EncodedMessage<GetRecordResponse>>, Status> {
        let request = request.into_inner();
        let value = Value { kind: Some(value::Kind::Text("007".to_owned())) };
        let record = vec![FeatureValue { name: "id".to_owned(), value: Some(value) }];
        let found = request.record_identifier == "there";
        respond(&request.feature_group, GetRecordResponse { found, record, ..GetRecordResponse::default() }.into())
    }

    async fn batch_get_record(
        &self,
        request: Request<BatchGetRecordRequest>,
    ) -> Result<Response<EncodedMessage<BatchGetRecordResponse>>, Status> {
        let key = request.into_inner().keys.remove(0);
        let record_identifier = key.record_identifiers[0].clone();
        // If the identifier is the name of an error kind, the response has that error for the record.
        let errors = (kind_of_code(&record_identifier) != ErrorKind::Internal).then(|| BatchError {
            feature_group: key.feature_group.clone(),
            code: record_identifier.clone(),
            record_identifier,
            message: "test error".to_owned(),
        });
        let errors = errors.into_iter().collect();
        respond(&key.feature_group, BatchGetRecordResponse { errors, ..BatchGetRecordResponse::default() }.into())
    }

    async fn batch_write_record(
        &self,
        _: Request<RawMessage<BatchWriteRecordRequest>>,
    ) -> Result<Response<BatchWriteRecordResponse>, Status> {
        Ok(Response::new(BatchWriteRecordResponse::default()))
    }

    async fn put_records(&self, _: Request<PutRecordsRequest>) -> Result<Response<BatchWriteRecordResponse>, Status> {
        Ok(Response::new(BatchWriteRecordResponse::default()))
    }

    /// Accepts all items, except for feature groups with the name of an error kind.
    async fn ingest(
        &self,
        request: Request<Streaming<IngestRequest>>,
    ) -> Result<Response<BoxStream<IngestResponse>>, Status> {
        let answers = request.into_inner().map_ok(|request| {
            let mut response = IngestResponse::default();
            for IngestItem { number, write, .. } in request.items {
                if let Some(ingest_item::Write::Records(records)) = &write
                    && let Some(feature_column::Values::Texts(texts)) = &records.columns[0].values
                {
                    response.written.push(NumberRange { first: number, last: number + texts.lengths.len() as u64 - 1 });
                }
                let Some(ingest_item::Write::Put(put)) = write else { continue };
                match ErrorKind::ALL.into_iter().map(kind_code).find(|code| *code == put.feature_group) {
                    Some(code) => {
                        let message = "test error".to_owned();
                        response.refused.push(IngestError { number, code: code.to_owned(), message });
                    }
                    None => response.written.push(NumberRange { first: number, last: number }),
                }
            }
            response
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Serves the stub until the runtime is dropped.
fn serve(runtime: &tokio::runtime::Runtime) -> SocketAddr {
    let (ready, address) = oneshot::channel();
    runtime.spawn(async move {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        ready.send(listener.local_addr().expect("bound")).expect("somebody waits");
        let server = tonic::transport::Server::builder().add_service(FeatureStoreServer::new(Stub));
        server.serve_with_incoming(TcpIncoming::from(listener)).await.expect("served");
    });
    address.blocking_recv().expect("the stub started")
}

fn granary(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_granary"));
    // The result must not depend on the environment of the test.
    command.env_clear().args(arguments);
    command
}

fn run(arguments: &[&str]) -> Output {
    granary(arguments).output().expect("the binary runs")
}

fn code(output: &Output) -> i32 {
    output.status.code().expect("not killed")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("UTF-8")
}

#[test]
fn every_kind_of_error_has_the_same_exit_code_for_all_commands() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint = format!("http://{}", serve(&runtime));
    for kind in ErrorKind::ALL {
        let expected = match kind {
            ErrorKind::Internal | ErrorKind::Corrupt => 1,
            ErrorKind::Invalid => 2,
            ErrorKind::NotFound => 3,
            ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown => 4,
            ErrorKind::InUse => 5,
            ErrorKind::Forbidden => 6,
            ErrorKind::LimitExceeded => 7,
            ErrorKind::Conflict => 8,
        };
        let group = kind_code(kind);
        for arguments in [
            vec!["put", group, "id=1"],
            vec!["get", group, "1"],
            vec!["delete", group, "1", "--event-time", "2026-01-01T00:00:00Z"],
            vec!["feature-group", "create", group, "--record-identifier", "id", "--event-time", "at"],
            vec!["feature-group", "describe", group],
        ] {
            let output = run(&[&["--endpoint", &endpoint, "--output", "json"], arguments.as_slice()].concat());
            assert_eq!(code(&output), expected, "{arguments:?}: {output:?}");
            assert!(output.stdout.is_empty(), "errors go to standard error: {output:?}");
            let error: serde_json::Value = serde_json::from_slice(&output.stderr).expect("one JSON object");
            assert_eq!(error["error"]["kind"], group);
            assert_eq!(error["error"]["message"], "test error");
        }
    }
}

#[test]
fn results_go_to_standard_output() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint = format!("http://{}", serve(&runtime));
    let on_stub = |arguments: &[&str]| {
        let mut command = granary(arguments);
        command.env("GRANARY_ENDPOINT", &endpoint).output().expect("the binary runs")
    };
    let got = on_stub(&["get", "users", "there"]);
    assert_eq!((code(&got), text(&got.stdout)), (0, "id  007\n"));
    let got = on_stub(&["get", "users", "there", "--output", "json"]);
    assert_eq!(text(&got.stdout), "{\"record\":{\"id\":\"007\"}}\n");
    let missing = on_stub(&["get", "users", "nobody"]);
    assert_eq!((code(&missing), text(&missing.stdout)), (3, ""));
    assert!(text(&missing.stderr).contains("no record \"nobody\" in feature group \"users\""));

    let put = on_stub(&["put", "users", "id=1", "x=2", "event_time=2026-01-01T00:00:00Z", "--output", "json"]);
    let written: serde_json::Value = serde_json::from_slice(&put.stdout).expect("one JSON object");
    assert_eq!((code(&put), &written["session"]), (0, &serde_json::json!("03")));

    let partial = on_stub(&["batch-get", "users", "overloaded"]);
    assert_eq!(code(&partial), 4, "the exit code is that of the error in the response: {partial:?}");
    let none = on_stub(&["batch-get", "users", "1"]);
    assert_eq!((code(&none), text(&none.stdout)), (0, "0 found\n"));
}

#[test]
fn ingest_reports_refusals_with_their_lines() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint = format!("http://{}", serve(&runtime));
    let ingest = |arguments: &[&str], lines: &str| {
        let mut command = granary(&[&["ingest", "-", "--endpoint", &endpoint, "--output", "json"], arguments].concat());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.as_mut().expect("the binary runs");
        child.stdin.take().expect("piped").write_all(lines.as_bytes()).expect("read");
        let (mut stdout, mut stderr) = (String::new(), String::new());
        child.stdout.take().expect("piped").read_to_string(&mut stdout).expect("UTF-8");
        child.stderr.take().expect("piped").read_to_string(&mut stderr).expect("UTF-8");
        let answer: serde_json::Value = serde_json::from_str(&stdout).unwrap_or_else(|_| panic!("{stdout}{stderr}"));
        (child.wait().expect("ended").code(), answer, stderr)
    };
    let records: String = (0..3_000).map(|id| format!("{{\"id\": {id}}}\n")).collect();
    let (code, result, _) = ingest(&["--group", "users"], &records);
    assert_eq!((code, &result["written"], &result["refused"]), (Some(0), &3_000.into(), &0.into()));

    let line = |group: &str| format!("{{\"feature_group\": \"{group}\", \"record\": {{\"id\": 1}}}}\n");
    let (code, result, stderr) = ingest(&[], &[line("users"), line("not_found"), line("users")].concat());
    assert_eq!((code, &result["written"], &result["first_refusals"][0]["line"]), (Some(3), &2.into(), &2.into()));
    assert!(stderr.contains("line 2: test error"), "{stderr}");

    let (code, result, stderr) = ingest(&[], &[line("users"), "{]\n".to_owned(), line("users")].concat());
    assert_eq!((code, &result["written"]), (Some(2), &1.into()));
    assert!(stderr.contains("line 2: "), "{stderr}");
}

#[test]
fn ingest_detects_formats_and_explains_refused_files() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint = format!("http://{}", serve(&runtime));
    let directory = tempfile::tempdir().expect("a directory");
    let ingest = |name: &str, content: &[u8], arguments: &[&str]| {
        let path = directory.path().join(name);
        std::fs::write(&path, content).expect("written");
        run(&[&["ingest", path.to_str().expect("UTF-8"), "--endpoint", &endpoint], arguments].concat())
    };
    let gzip = |content: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).expect("packed");
        encoder.finish().expect("packed")
    };
    let csv = b"id,event_time,x\na,2024-01-31 08:30:00Z,\nb,2024-01-31 08:30:00Z,1\n".as_slice();
    let lines = br#"{"id": "a"}"#;
    for (name, content) in
        [("x.csv", csv.to_vec()), ("x.csv.gz", gzip(csv)), ("x.txt", csv.to_vec()), ("x.jsonl.gz", gzip(lines))]
    {
        let output = ingest(name, &content, &["--group", "users"]);
        assert_eq!(code(&output), 0, "{name} {output:?}");
        let written = if name.starts_with("x.jsonl") { "1 written" } else { "2 written" };
        assert!(text(&output.stdout).starts_with(written), "{name} {output:?}");
    }

    let refused = ingest("x.csv", csv, &["--group", "invalid"]);
    assert_eq!(code(&refused), 2, "the feature group is read first: {refused:?}");
    let half = &gzip(&csv.repeat(1_000))[..200];
    for (name, content, arguments, word) in [
        ("x.csv", csv, &[][..], "name it by --group"),
        ("x.csv", b"id,event_time,y\n", &["--group", "users"], "no features for columns \"y\""),
        ("x.csv", b"id,x\n", &["--group", "users"], "no column \"event_time\""),
        ("x.csv", b"id,event_time\na,1\nb\nc,1\n", &["--group", "users"], "line 3: expected 2 fields"),
        ("x.csv.gz", half, &["--group", "users"], "the file cannot be read"),
        ("x.json", b"[{\"id\": 1}]", &["--group", "users"], "one object per line"),
        ("x.jsonl", b"nonsense\n", &["--group", "users"], "line 1: expected one JSON object per line"),
        ("x.jsonl", b"{\"id\": 1}\n\n{\"y\": 1}", &["--group", "users"], "line 3: "),
        ("x.jsonl", lines, &[], "name their feature group by --group"),
        ("x.feather", b"ARROW1\0\0", &["--group", "users"], "the file is damaged"),
        ("x.parquet", b"PAR1 and no more", &["--group", "users"], "not a complete Parquet file"),
        ("x.csv", b"PAR1 and no more", &["--format", "csv", "--group", "users"], "is a Parquet file"),
    ] {
        let output = ingest(name, content, arguments);
        assert_eq!(code(&output), 2, "{word} {output:?}");
        assert!(text(&output.stderr).contains(word), "{word} {output:?}");
    }
}

#[test]
fn invalid_usage_exits_with_2_and_no_connection_with_4() {
    for arguments in [
        &["no-such-command"][..],
        &["put", "users"],
        &["put", "users", "novalue"],
        &["get", "users", "1", "--consistency", "strong"],
        &["config", "--set", "log.format=abacus"],
        &["config", "--config", "/no/such/file.toml"],
        &["get", "users", "1", "--endpoint", "not a url"],
        &["get", "users", "1", "--endpoint", "ftp://127.0.0.1:1"],
        &["ingest", "/dev/null", "--endpoint", "ftp://127.0.0.1:1"],
    ] {
        let output = run(arguments);
        assert_eq!(code(&output), 2, "{arguments:?}: {output:?}");
        assert!(output.stdout.is_empty() && !output.stderr.is_empty(), "{output:?}");
    }
    // The port is bound but does not listen, so that no other process can use it.
    let dead = tokio::net::TcpSocket::new_v4().expect("a socket");
    dead.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let endpoint = format!("http://{}", dead.local_addr().expect("it is bound"));
    let output = run(&["get", "users", "1", "--endpoint", &endpoint]);
    assert_eq!(code(&output), 4, "{output:?}");
    assert!(text(&output.stderr).contains("no connection to"), "{output:?}");
    // A configuration without seeds does not send the command to the default ones.
    let config = tempfile::NamedTempFile::new().expect("a temporary file");
    let output =
        run(&["cluster", "pause", "--endpoint", &endpoint, "--config", config.path().to_str().expect("UTF-8")]);
    let expected = format!("no connection to {endpoint}: start the node, or set --seeds");
    assert!(text(&output.stderr).contains(&expected), "{output:?}");
}

#[test]
fn settings_count_before_and_after_the_subcommand() {
    let output = run(&["--set", "first.unknown=1", "router", "--set=second.unknown=1"]);
    assert!(["first", "second"].iter().all(|key| text(&output.stderr).contains(key)), "{output:?}");
}

#[test]
fn servers_without_the_service_are_reported() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
    let web_server = std::thread::spawn(move || {
        let (mut connection, _) = listener.accept().expect("a client");
        let _ = connection.read(&mut [0; 1_024]);
        connection.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").expect("answered");
    });
    let output = run(&["get", "users", "1", "--endpoint", &endpoint]);
    assert!(text(&output.stderr).contains("is not a gRPC server"), "{output:?}");
    web_server.join().expect("it answered");

    // A router without a query service.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let output = run(&["sql", "SELECT 1", "--endpoint", &format!("http://{}", serve(&runtime))]);
    assert!(text(&output.stderr).contains("a query service as --query-endpoint"), "{output:?}");
}

#[test]
fn all_mistakes_in_the_configuration_are_reported_at_once() {
    let mut command = granary(&["config", "--set", "router.request_timeout=soon", "--set", "nonsense"]);
    let output = command.env("GRANARY__NODE__COLOUR", "blue").output().expect("the binary runs");
    assert_eq!(code(&output), 2);
    let errors = text(&output.stderr);
    for part in ["3 mistakes", "router.request_timeout", "GRANARY__NODE__COLOUR", "nonsense"] {
        assert!(errors.contains(part), "{part:?} is missing in {errors}");
    }
}

#[test]
fn config_prints_the_configuration_in_effect() {
    let mut command = granary(&["config", "--output", "json", "--set", "log.format=json"]);
    let output = command.env("GRANARY__NODE__ZONE", "north").output().expect("the binary runs");
    let config: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    assert_eq!((&config["node"]["zone"], &config["log"]["format"]), (&"north".into(), &"json".into()));
    assert_eq!(text(&output.stderr), "");
    assert_eq!(code(&run(&["--help"])), 0);
    assert_eq!(code(&run(&["--version"])), 0);
}
