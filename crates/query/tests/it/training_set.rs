//! Point-in-time joins with a spine that the client sends.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{
    Array, ArrayRef, BooleanArray, Date32Array, Decimal128Array, DictionaryArray, Float64Array, Int64Array,
    LargeStringArray, NullArray, RecordBatch, StringArray, StringViewArray, TimestampMicrosecondArray,
    TimestampMillisecondArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int32Type, Schema};
use arrow::ipc::writer::StreamWriter;
use granary_proto::internal::{Catalog, ServiceInfo, ServiceSelection, ServiceVersion};
use granary_proto::v1::training_set_request::Part;
use granary_proto::v1::{
    ArrowBatch, JoinedFeatureGroup, PointInTimeJoinRequest, TrainingSetOptions, TrainingSetRequest,
};
use granary_query::Settings;
use tokio_stream::StreamExt;
use tonic::{Code, Status, Streaming};

use crate::fixture::{Fixture, batches, joined, put, texts};

fn options(joins: Vec<JoinedFeatureGroup>) -> TrainingSetOptions {
    TrainingSetOptions { cut_off_column: "at".to_owned(), joins, ..TrainingSetOptions::default() }
}

fn ipc(schema: &Schema, batches: &[RecordBatch]) -> TrainingSetRequest {
    let mut writer = StreamWriter::try_new(Vec::new(), schema).expect("a schema");
    batches.iter().for_each(|batch| writer.write(batch).expect("rows"));
    TrainingSetRequest { part: Some(Part::Ipc(writer.into_inner().expect("a stream").into())) }
}

fn rows(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
    let columns = columns.into_iter().map(|(name, column)| (name, column, true));
    RecordBatch::try_from_iter_with_nullable(columns).expect("columns of one length")
}

fn text(values: &[&str]) -> ArrayRef {
    Arc::new(StringArray::from(values.to_vec()))
}

fn seconds(values: &[i64]) -> ArrayRef {
    Arc::new(Int64Array::from(values.to_vec()))
}

async fn send(
    fixture: &mut Fixture,
    options: TrainingSetOptions,
    parts: Vec<TrainingSetRequest>,
) -> Result<Vec<RecordBatch>, Status> {
    let first = TrainingSetRequest { part: Some(Part::Options(options)) };
    let messages = tokio_stream::iter(std::iter::once(first).chain(parts));
    batches(fixture.client.training_set(messages).await?.into_inner()).await
}

/// Sends one batch.
async fn join(
    fixture: &mut Fixture,
    joins: Vec<JoinedFeatureGroup>,
    rows: &RecordBatch,
) -> Result<RecordBatch, Status> {
    let joined = send(fixture, options(joins), vec![ipc(&rows.schema(), std::slice::from_ref(rows))]).await?;
    assert_eq!(joined.len(), 1);
    Ok(joined[0].clone())
}

/// Starts a call whose labels take about `bytes` in a temporary file, until its response is read or dropped.
pub(crate) async fn fill_temporary_files(fixture: &mut Fixture, bytes: usize) -> Streaming<ArrowBatch> {
    // A row has 1 KiB.
    let (count, note) = (100, "x".repeat(1_007));
    let columns = [text(&vec!["a"; count]), seconds(&vec![0; count]), text(&vec![note.as_str(); count])];
    let labels = rows(["id", "at", "note"].into_iter().zip(columns).collect());
    let options = TrainingSetRequest { part: Some(Part::Options(options(vec![joined("readings", "")]))) };
    let messages = tokio_stream::iter([options, ipc(&labels.schema(), &vec![labels.clone(); (bytes >> 10) / count])]);
    let mut response = fixture.client.training_set(messages).await.expect("a call").into_inner();
    response.message().await.expect("the first rows, after all labels were received");
    response
}

async fn fixture_with(settings: Settings, catalog: Catalog) -> Fixture {
    let mut fixture = Fixture::with(settings, catalog).await;
    let customer = |id, age, time| put(&[("id", id), ("age", age), ("event_time", time)]);
    let customers = vec![
        customer("a", "20", "2024-01-01T00:00:00Z"),
        customer("a", "21", "2024-01-01T02:00:00Z"),
        customer("b", "40", "2024-01-01T01:00:00Z"),
        customer("7", "70", "2024-01-01T00:00:00Z"),
    ];
    fixture.append("customers", customers).await;
    fixture
}

async fn fixture() -> Fixture {
    fixture_with(Settings::default(), Catalog::default()).await
}

/// 2024-01-01T00:00:00Z.
const START: i64 = 1_704_067_200;

#[tokio::test]
async fn result_must_be_that_of_a_spine_from_sql_in_the_same_order() {
    let mut fixture = fixture().await;
    let count = 20_000_i64;
    // Cut-offs are not sorted, and some are before the first event.
    let spine_sql = format!(
        "SELECT value AS label, CASE value % 3 WHEN 0 THEN 'a' WHEN 1 THEN 'b' ELSE 'c' END AS id, \
         {START} - 1000 + value * 7919 % 10000 AS at FROM generate_series(0, {count} - 1) ORDER BY value"
    );
    let request = PointInTimeJoinRequest {
        spine_sql,
        cut_off_column: "at".to_owned(),
        joins: vec![joined("customers", "")],
        only_written_by_cut_off: true,
        ..Default::default()
    };
    let expected = fixture.join(request).await.expect("a join");

    let ids: Vec<_> = (0..count).map(|label| ["a", "b", "c"][(label % 3) as usize]).collect();
    let at: Vec<_> = (0..count).map(|label| START - 1_000 + label * 7_919 % 10_000).collect();
    let labels: Vec<_> = (0..count).collect();
    let all = rows(vec![("label", seconds(&labels)), ("id", text(&ids)), ("at", seconds(&at))]);
    let schema = all.schema();
    let parts = vec![
        ipc(&schema, &[all.slice(0, 1)]),
        ipc(&schema, &[]),
        ipc(&schema, &[all.slice(1, 9_999), all.slice(10_000, 5_000)]),
        ipc(&schema, &[all.slice(15_000, 5_000)]),
    ];
    let options = TrainingSetOptions { only_written_by_cut_off: true, ..options(vec![joined("customers", "")]) };
    let received = send(&mut fixture, options, parts).await.expect("a join");
    let names = |batches: &[RecordBatch]| -> Vec<_> {
        batches[0].schema().fields().iter().map(|field| field.name().clone()).collect()
    };
    assert_eq!(names(&received), names(&expected));
    assert!(texts(&received) == texts(&expected), "the rows differ");
}

#[tokio::test]
async fn columns_of_data_frames_must_come_back_unchanged() {
    let mut fixture = fixture().await;
    let micros = || TimestampMicrosecondArray::from(vec![Some(START * 1_000_000), None]);
    let words = DictionaryArray::<Int32Type>::from_iter([Some("x"), None]);
    let decimals = Decimal128Array::from(vec![Some(150), None]).with_precision_and_scale(9, 2).expect("they fit");
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("at", Arc::new(TimestampMillisecondArray::from(vec![START * 1_000; 2]).with_timezone("Europe/Berlin"))),
        ("id", Arc::new(StringViewArray::from(vec!["a", "a text that is too long for a view"]))),
        ("Größe \"in\" cm", Arc::new(Float64Array::from(vec![Some(1.5), None]))),
        ("select", Arc::new(LargeStringArray::from(vec![Some("x"), None]))),
        ("Select", Arc::new(words)),
        ("a.b", Arc::new(micros())),
        ("zoned", Arc::new(micros().with_timezone("UTC"))),
        ("day", Arc::new(Date32Array::from(vec![Some(19_723), None]))),
        ("price", Arc::new(decimals)),
        ("", Arc::new(NullArray::new(2))),
    ];
    let sent = rows(columns);
    let received = join(&mut fixture, vec![joined("customers", "")], &sent).await.expect("a join");
    let expected = texts(std::slice::from_ref(&sent));
    for (row, expected) in texts(std::slice::from_ref(&received)).iter().zip(&expected) {
        assert_eq!(&row[..expected.len()], expected);
    }
    for (field, sent) in received.schema().fields().iter().zip(sent.schema().fields()) {
        assert_eq!(field.name(), sent.name());
        let is_plain = !matches!(sent.data_type(), DataType::Utf8View | DataType::Dictionary(..));
        assert_eq!(field.data_type(), if is_plain { sent.data_type() } else { &DataType::Utf8 });
    }
    let ages = received.column_by_name("age").expect("a feature");
    assert_eq!((ages.is_null(0), ages.is_null(1)), (false, true));
}

#[tokio::test]
async fn keys_and_cut_offs_may_have_any_type_that_data_frames_use() {
    let mut fixture = fixture().await;
    let of = |array: ArrayRef, kind: &DataType| cast(&array, kind).expect("a conversion");
    let words = DataType::Dictionary(Box::new(DataType::UInt32), Box::new(DataType::LargeUtf8));
    for kind in [DataType::LargeUtf8, DataType::Utf8View, words.clone(), DataType::Int16, DataType::UInt64] {
        let sent = rows(vec![("id", of(text(&["7"]), &kind)), ("at", seconds(&[START]))]);
        let received = join(&mut fixture, vec![joined("customers", "")], &sent).await.expect("a join");
        assert_eq!(texts(&[received])[0][2], "70", "{kind}");
    }
    for kind in [DataType::LargeUtf8, DataType::Utf8View, words] {
        let sent = rows(vec![("id", text(&["7"])), ("at", of(text(&["2024-01-01T00:00:00Z"]), &kind))]);
        let received = join(&mut fixture, vec![joined("customers", "")], &sent).await.expect("a join");
        assert_eq!(texts(&[received])[0][2], "70", "{kind}");
    }
}

#[tokio::test]
async fn empty_spine_must_return_a_schema() {
    let mut fixture = fixture().await;
    let schema = rows(vec![("label", seconds(&[])), ("id", text(&[])), ("at", seconds(&[]))]).schema();
    let received = send(&mut fixture, options(vec![joined("customers", "")]), vec![ipc(&schema, &[])]).await;
    let received = received.expect("a join");
    let names: Vec<_> = received[0].schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!((received.len(), received[0].num_rows()), (1, 0));
    assert_eq!(names, ["label", "id", "at", "age", "event_time"]);
}

#[tokio::test]
async fn feature_service_must_select_features_and_key_columns() {
    let selection = |keys: &str| ServiceSelection {
        feature_group: 1,
        features: vec![1],
        keys: keys.to_owned(),
        ..ServiceSelection::default()
    };
    let version = |version, selections| ServiceVersion { version, selections, ..Default::default() };
    let versions = vec![version(1, vec![selection("id")]), version(2, vec![selection("buyer"), selection("seller")])];
    let rank = ServiceInfo { name: "rank".to_owned(), versions, ..ServiceInfo::default() };
    let catalog = Catalog { feature_services: vec![rank], ..Catalog::default() };
    let mut fixture = fixture_with(Settings::default(), catalog).await;
    let by_service = |service: &str, version| TrainingSetOptions {
        feature_service: service.to_owned(),
        feature_service_version: version,
        ..options(vec![])
    };
    let sent = rows(vec![
        ("id", text(&["7"])),
        ("buyer", text(&["a"])),
        ("seller", text(&["b"])),
        ("at", seconds(&[START + 5_000])),
    ]);
    let part = || vec![ipc(&sent.schema(), std::slice::from_ref(&sent))];
    let newest = send(&mut fixture, by_service("rank", 0), part()).await.expect("a join");
    let names: Vec<_> = newest[0].schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!(names[4..], ["customers__buyer__age", "customers__seller__age"]);
    assert_eq!(texts(&newest)[0][4..], ["20", "40"]);
    let first = send(&mut fixture, by_service("rank", 1), part()).await.expect("a join");
    assert_eq!(texts(&first)[0][4..], ["70"]);

    let both = TrainingSetOptions { joins: vec![joined("customers", "")], ..by_service("rank", 0) };
    for (options, code, word) in [
        (by_service("no", 0), Code::NotFound, "\"no\""),
        (by_service("rank", 3), Code::NotFound, "version 3"),
        (by_service("", 3), Code::InvalidArgument, "version 3"),
        (both, Code::InvalidArgument, "not both"),
    ] {
        let refused = send(&mut fixture, options, part()).await.expect_err(word);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
}

#[tokio::test]
async fn invalid_rows_must_be_refused_with_the_column() {
    let mut fixture = fixture().await;
    let good = rows(vec![("id", text(&["a"])), ("at", seconds(&[START]))]);
    let with = |name, column| rows(vec![("id", text(&["a"])), ("at", seconds(&[START])), (name, column)]);
    let nested = DataType::new_list(DataType::Utf8View, true);
    let flag: ArrayRef = Arc::new(BooleanArray::from(vec![true]));
    for (sent, word) in [
        (with("tags", arrow::array::new_null_array(&nested, 1)), "\"tags\""),
        (with("id", text(&["b"])), "\"id\""),
        (rows(vec![("id", text(&["a"])), ("at", flag)]), "\"at\""),
        (rows(vec![("id", text(&["a"])), ("at", seconds(&[START * 1_000]))]), "milliseconds"),
        (rows(vec![("id", Arc::new(Float64Array::from(vec![7.5]))), ("at", seconds(&[START]))]), "\"id\""),
        (rows(vec![("id", text(&["a"]))]), "\"at\""),
        (rows(vec![("at", seconds(&[START]))]), "\"id\""),
    ] {
        let refused = join(&mut fixture, vec![joined("customers", "")], &sent).await.expect_err(word);
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
    let whole = ipc(&good.schema(), std::slice::from_ref(&good));
    let Some(Part::Ipc(bytes)) = whole.part.clone() else { panic!("rows") };
    let other = rows(vec![("id", text(&["a"])), ("at", text(&["2024-01-01"]))]);
    let again = TrainingSetRequest { part: Some(Part::Options(options(vec![]))) };
    for (parts, word) in [
        (vec![], "may have no rows"),
        (vec![TrainingSetRequest { part: None }], "either"),
        (vec![again], "only the first"),
        (vec![TrainingSetRequest { part: Some(Part::Ipc(bytes.slice(..bytes.len() - 60))) }], "cannot be read"),
        (vec![whole, ipc(&other.schema(), &[other])], "column \"at\""),
    ] {
        let refused = send(&mut fixture, options(vec![joined("customers", "")]), parts).await.expect_err(word);
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
    let first = tokio_stream::iter([ipc(&good.schema(), &[])]);
    let answer = fixture.client.training_set(first).await.expect("begun").into_inner();
    assert!(batches(answer).await.expect_err("no options").message().contains("first message"));
}

#[tokio::test]
async fn wide_rows_that_are_larger_than_the_memory_must_be_joined() {
    let settings = Settings { memory_bytes_max: 16 << 20, ..Settings::default() };
    let mut fixture = fixture_with(settings, Catalog::default()).await;
    let (count, note) = (6_000, "x".repeat(3_000));
    let columns = [text(&vec!["a"; count]), seconds(&vec![START; count]), text(&vec![note.as_str(); count])];
    let sent = rows(["id", "at", "note"].into_iter().zip(columns).collect());
    let parts = vec![ipc(&sent.schema(), &[sent])];
    let received = send(&mut fixture, options(vec![joined("customers", "")]), parts).await.expect("a join");
    assert_eq!(texts(&received).iter().filter(|row| row[3] == "20").count(), count);
}

/// The number of files in a directory and the directories below it.
fn count_files(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    entries.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
}

#[tokio::test]
async fn temporary_files_must_be_limited_and_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let spill_dir = Some(directory.path().to_owned());
    let settings = Settings { spill_bytes_max: 1 << 20, spill_dir, ..Settings::default() };
    let mut fixture = fixture_with(settings, Catalog::default()).await;
    let of = |count| {
        let note = "x".repeat(100);
        let columns = [text(&vec!["a"; count]), seconds(&vec![START; count]), text(&vec![note.as_str(); count])];
        rows(["id", "at", "note"].into_iter().zip(columns).collect())
    };
    join(&mut fixture, vec![joined("customers", "")], &of(5_000)).await.expect("it fits");
    let refused = join(&mut fixture, vec![joined("customers", "")], &of(20_000)).await.expect_err("2 MB");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("query.spill_limit"), "{refused}");

    // This client sends only a part of its rows.
    let small = of(100);
    let options = TrainingSetRequest { part: Some(Part::Options(options(vec![joined("customers", "")]))) };
    let messages = tokio_stream::iter([options, ipc(&small.schema(), &[small])]).chain(tokio_stream::pending());
    let mut request = tonic::Request::new(messages);
    request.set_timeout(Duration::from_secs(1));
    let call = fixture.client.training_set(request).await.expect("begun").into_inner();
    let late = batches(call).await.expect_err("the deadline passes");
    assert_eq!(late.code(), Code::DeadlineExceeded, "{late}");
    let removed = async {
        while fixture.running() > 0.0 || count_files(directory.path()) > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), removed).await.expect("the call ends and removes its file");
}
