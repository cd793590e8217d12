//! Feast's gRPC service, `feast.serving.ServingService`: reads features as over HTTP, and returns them in Feast's typed
//! values.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use granary_proto::convert::status_of;
use granary_proto::feast::Timestamp;
use granary_proto::feast::serving::get_online_features_request::Kind as RequestedFeatures;
use granary_proto::feast::serving::get_online_features_response::FeatureVector;
use granary_proto::feast::serving::{
    FeatureList, FeatureViewMetadata, FieldStatus, GetFeastServingInfoRequest, GetFeastServingInfoResponse,
    GetOnlineFeaturesRequest, GetOnlineFeaturesResponse, GetOnlineFeaturesResponseMetadata, serving_service_server,
};
use granary_proto::feast::types::value::Val;
use granary_proto::feast::types::{
    BoolList, BytesList, DoubleList, FloatList, Int32List, Int64List, RepeatedValue, StringList, Value as WireValue,
};
use granary_router::{Column, FeatureColumns, Router, Values};
use granary_runtime::trace;
use granary_types::{Error, EventTime};
use tonic::{Request, Response, Status};

use super::FeatureReader;
use super::error::FeastError;
use super::plan::Plan;
use super::request::{Columns, GetOnlineFeatures, Text, Value};
use super::values::{FeastType, Scalar, scalars, statuses_and_times, to_f32, to_seconds};
use crate::grpc::router_for;
use crate::metrics::Metrics;

/// Feast's gRPC service.
#[derive(Debug)]
pub(crate) struct ServingService {
    reader: FeatureReader,
    metrics: Arc<Metrics>,
}

impl ServingService {
    pub(crate) fn new(reader: FeatureReader, metrics: Arc<Metrics>) -> Self {
        Self { reader, metrics }
    }

    async fn read(
        &self,
        router: &Router,
        request: &GetOnlineFeaturesRequest,
    ) -> Result<GetOnlineFeaturesResponse, FeastError> {
        let parsed = parse_request(request)?;
        let (plan, read) = self.reader.read(router, &parsed).await?;
        Ok(response(&parsed, &plan, &read, request))
    }
}

#[tonic::async_trait]
impl serving_service_server::ServingService for ServingService {
    async fn get_feast_serving_info(
        &self,
        _: Request<GetFeastServingInfoRequest>,
    ) -> Result<Response<GetFeastServingInfoResponse>, Status> {
        Ok(Response::new(GetFeastServingInfoResponse { version: format!("granary {}", env!("CARGO_PKG_VERSION")) }))
    }

    async fn get_online_features(
        &self,
        request: Request<GetOnlineFeaturesRequest>,
    ) -> Result<Response<GetOnlineFeaturesResponse>, Status> {
        let router = router_for(&self.reader.router, &request).await?;
        let began = router.runtime().instant();
        trace::begin_operation("feast-grpc", "GetOnlineFeatures", began);
        let result = self.read(&router, request.get_ref()).await;
        let code = result.as_ref().map_or_else(FeastError::code, |_| "ok");
        self.metrics.record_request("feast-grpc", "GetOnlineFeatures", code, began.elapsed().as_secs_f64());
        result.map(Response::new).map_err(|error| status_of(&error.error))
    }
}

/// Converts the request to the HTTP form, which borrows from it.
fn parse_request(request: &GetOnlineFeaturesRequest) -> Result<GetOnlineFeatures<'_>, Error> {
    let (features, feature_service) = match &request.kind {
        Some(RequestedFeatures::Features(list)) => (list.val.iter().map(|text| Text(text.into())).collect(), None),
        Some(RequestedFeatures::FeatureService(name)) => (Vec::new(), Some(Text(name.into()))),
        None => (Vec::new(), None),
    };
    Ok(GetOnlineFeatures {
        entities: Columns([entities(&request.entities)?.0, entities(&request.request_context)?.0].concat()),
        features,
        feature_service,
        full_feature_names: request.full_feature_names,
        include_feature_view_version_metadata: request.include_feature_view_version_metadata,
    })
}

fn entities(lists: &BTreeMap<String, RepeatedValue>) -> Result<Columns<'_>, Error> {
    let columns = lists.iter().map(|(name, list)| {
        let values = list.val.iter().map(|value| {
            let read = match &value.val {
                Some(Val::StringVal(text)) => Value::Text(Cow::Borrowed(text)),
                Some(Val::Int32Val(number)) => Value::Integer((*number).into()),
                Some(Val::Int64Val(number) | Val::UnixTimestampVal(number)) => Value::Integer(*number),
                Some(Val::DoubleVal(number)) => Value::Number(*number, None),
                Some(Val::FloatVal(number)) => Value::Number((*number).into(), None),
                Some(Val::BoolVal(value)) => Value::Bool(*value),
                Some(Val::DoubleListVal(list)) => {
                    Value::List(list.val.iter().map(|number| Value::Number(*number, None)).collect())
                }
                Some(Val::FloatListVal(list)) => {
                    Value::List(list.val.iter().map(|number| Value::Number((*number).into(), None)).collect())
                }
                _ => return Err(Error::invalid(format!("a value of {name:?} is neither a text nor a number"))),
            };
            Ok(read)
        });
        Ok((Cow::Borrowed(name.as_str()), values.collect::<Result<_, Error>>()?))
    });
    columns.collect::<Result<_, Error>>().map(Columns)
}

fn response(
    parsed: &GetOnlineFeatures<'_>,
    plan: &Plan,
    read: &[FeatureColumns],
    request: &GetOnlineFeaturesRequest,
) -> GetOnlineFeaturesResponse {
    let versions = plan.groups.iter().filter(|_| request.include_feature_view_version_metadata);
    let metadata = GetOnlineFeaturesResponseMetadata {
        feature_names: Some(FeatureList { val: plan.names.clone() }),
        feature_view_metadata: versions
            .map(|selected| FeatureViewMetadata {
                name: selected.group.name.clone(),
                version: i32::try_from(selected.group.schema.version.0).unwrap_or(i32::MAX),
            })
            .collect(),
    };
    let echo = |(name, values): &(Cow<'_, str>, Vec<Value<'_>>)| FeatureVector {
        values: request.entities.get(&**name).map(|list| list.val.clone()).unwrap_or_default(),
        statuses: vec![FieldStatus::Present.into(); values.len()],
        event_timestamps: vec![Timestamp::default(); values.len()],
    };
    let keys = plan.keys.iter().map(|key| echo(&parsed.entities.0[key.list]));
    let features = plan.features.iter().map(|feature| {
        let read = &read[feature.group];
        vector(&read.columns[feature.column], feature.kind, read)
    });
    GetOnlineFeaturesResponse { metadata: Some(metadata), results: keys.chain(features).collect(), status: false }
}

fn vector(column: &Column, kind: FeastType, read: &FeatureColumns) -> FeatureVector {
    let values: Vec<Val> = match &column.values {
        Values::Lists(counts, elements) => lists(counts, elements, kind),
        values => scalars(values, kind).map(scalar).collect(),
    };
    let (values, (statuses, times)) = (values.into_iter().enumerate(), statuses_and_times(read, column));
    FeatureVector {
        values: values.map(|(entity, val)| WireValue { val: column.present.get(entity).then_some(val) }).collect(),
        statuses: statuses.into_iter().map(Into::into).collect(),
        event_timestamps: times.into_iter().map(|time| time.map_or_else(Timestamp::default, timestamp)).collect(),
    }
}

fn scalar(value: Scalar<'_>) -> Val {
    match value {
        Scalar::Text(text) => Val::StringVal(text.to_owned()),
        Scalar::Int64(number) => Val::Int64Val(number),
        Scalar::Int32(number) => Val::Int32Val(number),
        Scalar::UnixTimestamp(number) => Val::UnixTimestampVal(number),
        Scalar::Bool(value) => Val::BoolVal(value),
        Scalar::Double(number) => Val::DoubleVal(number),
        Scalar::Float(number) => Val::FloatVal(number),
        Scalar::Bytes(bytes) => Val::BytesVal(bytes.to_vec().into()),
    }
}

/// Splits the elements of a column into collections, each with `counts` elements.
fn lists(counts: &[u32], elements: &Values, kind: FeastType) -> Vec<Val> {
    match elements {
        Values::Doubles(all) => split(counts, all, |elements| match kind {
            FeastType::Float32 => Val::FloatListVal(FloatList { val: elements.iter().copied().map(to_f32).collect() }),
            _ => Val::DoubleListVal(DoubleList { val: elements.to_vec() }),
        }),
        Values::Integers(all) => split(counts, all, |elements| integers(elements, kind)),
        Values::Floats(all) => split(counts, all, |val| Val::FloatListVal(FloatList { val: val.to_vec() })),
        Values::Booleans(all) => split(counts, all, |val| Val::BoolListVal(BoolList { val: val.to_vec() })),
        Values::Timestamps(all) => split(counts, all, |micros| {
            Val::UnixTimestampListVal(Int64List { val: micros.iter().copied().map(to_seconds).collect() })
        }),
        Values::Texts(_) => {
            let texts: Vec<_> = elements.scalars().map(granary_types::Scalar::text).collect();
            split(counts, &texts, |val| Val::StringListVal(StringList { val: val.to_vec() }))
        }
        Values::Blobs(_) => {
            let bytes = |element| if let Scalar::Bytes(bytes) = element { Some(bytes.to_vec().into()) } else { None };
            let blobs: Vec<_> = scalars(elements, kind).filter_map(bytes).collect();
            split(counts, &blobs, |val| Val::BytesListVal(BytesList { val: val.to_vec() }))
        }
        // Collections hold scalars.
        Values::Lists(..) => Vec::new(),
    }
}

fn split<T>(counts: &[u32], mut all: &[T], list: impl Fn(&[T]) -> Val) -> Vec<Val> {
    let next = |count: &u32| {
        let (elements, rest) = all.split_at(*count as usize);
        all = rest;
        list(elements)
    };
    counts.iter().map(next).collect()
}

fn integers(elements: &[i64], kind: FeastType) -> Val {
    let all = || Int64List { val: elements.to_vec() };
    match kind {
        FeastType::Bool => Val::BoolListVal(BoolList { val: elements.iter().map(|number| *number != 0).collect() }),
        FeastType::UnixTimestamp => Val::UnixTimestampListVal(all()),
        FeastType::Int32 => {
            let small: Result<_, _> = elements.iter().map(|number| i32::try_from(*number)).collect();
            small.map_or_else(|_| Val::Int64ListVal(all()), |val| Val::Int32ListVal(Int32List { val }))
        }
        FeastType::Same | FeastType::Float32 => Val::Int64ListVal(all()),
    }
}

fn timestamp(time: EventTime) -> Timestamp {
    Timestamp { seconds: time.seconds(), nanos: time.subsec_nanos().cast_signed() }
}
