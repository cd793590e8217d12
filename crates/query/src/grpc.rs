//! The gRPC service `granary.v1.Query`: hands each call, with its caller, to the module that answers it.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::v1::query_server::{Query, QueryServer};
use granary_proto::v1::{
    Changes, FeatureGroupProfile, FeatureService, GetGroupUsageRequest, GetGroupUsageResponse, GetLineageRequest,
    Lineage, ListTrainingSetsRequest, ListTrainingSetsResponse, MeasureSkewRequest, OfflineStatusRequest,
    OfflineStatusResponse, PinTrainingSetRequest, PointInTimeJoinRequest, ProfileRequest, SavedTrainingSet,
    SetBaselineRequest, SkewReport, SqlRequest, SubscribeRequest, TrainingSetName, TrainingSetRequest,
    WaitForOfflineRequest, WaitForOfflineResponse,
};
use tonic::{Request, Response, Status, Streaming};

use crate::service::offline_status::offline_status;
use crate::service::{ActiveCall, GuardedQueryService, Inner, Method, QueryService, ResponseStream, call_timeout};
use crate::{Error, skew};

impl GuardedQueryService {
    /// The gRPC server. It accepts requests of up to [`MESSAGE_LEN_MAX`] bytes.
    pub fn server(service: Arc<Self>) -> QueryServer<Self> {
        QueryServer::from_arc(service).max_decoding_message_size(MESSAGE_LEN_MAX)
    }
}

#[tonic::async_trait]
impl Query for GuardedQueryService {
    type SqlStream = ResponseStream;
    type PointInTimeJoinStream = ResponseStream;
    type TrainingSetStream = ResponseStream;
    type RebuildTrainingSetStream = ResponseStream;
    type SubscribeStream = ResponseStream<Changes>;

    async fn sql(&self, request: Request<SqlRequest>) -> Result<Response<ResponseStream>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let query =
            move |inner: Arc<Inner>, caller, cancellation, response| inner.sql(caller, request, cancellation, response);
        inner.start(Method::Query("sql"), &metadata, caller, query).map(Response::new)
    }

    async fn point_in_time_join(
        &self,
        request: Request<PointInTimeJoinRequest>,
    ) -> Result<Response<ResponseStream>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let query = move |inner: Arc<Inner>, caller, cancellation, response| {
            inner.point_in_time_join(caller, request, cancellation, response)
        };
        inner.start(Method::Query("point_in_time_join"), &metadata, caller, query).map(Response::new)
    }

    async fn training_set(
        &self,
        request: Request<Streaming<TrainingSetRequest>>,
    ) -> Result<Response<ResponseStream>, Status> {
        let (metadata, QueryService { inner, caller }, messages) = self.open(request)?;
        let query = move |inner: Arc<Inner>, caller, cancellation, response| {
            inner.training_set(caller, messages, cancellation, response)
        };
        inner.start(Method::Query("training_set"), &metadata, caller, query).map(Response::new)
    }

    async fn list_training_sets(
        &self,
        request: Request<ListTrainingSetsRequest>,
    ) -> Result<Response<ListTrainingSetsResponse>, Status> {
        let (metadata, QueryService { inner, caller }, _) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.list_training_sets(caller);
        inner.call(Method::Metadata("list_training_sets"), &metadata, caller, call).await
    }

    async fn rebuild_training_set(
        &self,
        request: Request<TrainingSetName>,
    ) -> Result<Response<ResponseStream>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let query = move |inner: Arc<Inner>, caller, _, response| inner.rebuild(caller, request.name, response);
        inner.start(Method::Query("rebuild_training_set"), &metadata, caller, query).map(Response::new)
    }

    async fn pin_training_set(
        &self,
        request: Request<PinTrainingSetRequest>,
    ) -> Result<Response<SavedTrainingSet>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.pin_training_set(caller, request);
        inner.call(Method::Metadata("pin_training_set"), &metadata, caller, call).await
    }

    async fn set_baseline(&self, request: Request<SetBaselineRequest>) -> Result<Response<FeatureService>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.set_baseline(caller, request);
        inner.call(Method::Metadata("set_baseline"), &metadata, caller, call).await
    }

    async fn delete_training_set(
        &self,
        request: Request<TrainingSetName>,
    ) -> Result<Response<SavedTrainingSet>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.delete_training_set(caller, request.name);
        inner.call(Method::Metadata("delete_training_set"), &metadata, caller, call).await
    }

    async fn profile(&self, request: Request<ProfileRequest>) -> Result<Response<FeatureGroupProfile>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.profile(caller, request);
        inner.call(Method::Query("profile"), &metadata, caller, call).await
    }

    async fn measure_skew(&self, request: Request<MeasureSkewRequest>) -> Result<Response<SkewReport>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.measure_skew(caller, request);
        inner.call(Method::Query(skew::METHOD), &metadata, caller, call).await
    }

    async fn get_lineage(&self, request: Request<GetLineageRequest>) -> Result<Response<Lineage>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.lineage(caller, request);
        inner.call(Method::Metadata("get_lineage"), &metadata, caller, call).await
    }

    async fn get_group_usage(
        &self,
        request: Request<GetGroupUsageRequest>,
    ) -> Result<Response<GetGroupUsageResponse>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let call = move |inner: Arc<Inner>, caller| inner.group_usage(caller, request);
        inner.call(Method::Metadata("get_group_usage"), &metadata, caller, call).await
    }

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> Result<Response<ResponseStream<Changes>>, Status> {
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        inner.subscribe(caller, request, call_timeout(&metadata)).map(Response::new).map_err(|error| status_of(&error))
    }

    async fn wait_for_offline(
        &self,
        request: Request<WaitForOfflineRequest>,
    ) -> Result<Response<WaitForOfflineResponse>, Status> {
        const METHOD: &str = "wait_for_offline";
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let permit = inner.admit(Method::Metadata(METHOD), &caller)?;
        let _call = ActiveCall::new(&inner.metrics.running, permit);
        let began = inner.runtime.instant();
        let response = inner.offline_waiter.wait(&caller, &request, call_timeout(&metadata)).await;
        let outcome = match &response {
            Ok(response) if response.caught_up => "ok",
            Ok(_) => "timed_out",
            Err(_) => "error",
        };
        inner.metrics.seconds.with_label_values(&[METHOD]).observe(began.elapsed().as_secs_f64());
        inner.metrics.calls.with_label_values(&[METHOD, outcome]).inc();
        response.map(Response::new).map_err(|error| status_of(&error))
    }

    async fn offline_status(
        &self,
        request: Request<OfflineStatusRequest>,
    ) -> Result<Response<OfflineStatusResponse>, Status> {
        const METHOD: &str = "offline_status";
        let (metadata, QueryService { inner, caller }, request) = self.open(request)?;
        let permit = inner.admit(Method::Metadata(METHOD), &caller)?;
        let _call = ActiveCall::new(&inner.metrics.running, permit);
        let began = inner.runtime.instant();
        // A group may have been deleted a moment ago. Without the meta group, the status is that of the last catalog.
        inner.update_catalog(0).await;
        let catalog = Arc::clone(&inner.catalog.borrow());
        let timeout = inner.settings.query_time_max.min(call_timeout(&metadata).unwrap_or(Duration::MAX));
        let response = tokio::select! {
            response = offline_status(&inner.warehouse, &inner.trim_points, &caller, catalog, &request) => response,
            () = inner.runtime.sleep(timeout) => Err(Error::DeadlinePassed.into()),
        };
        let outcome = if response.is_ok() { "ok" } else { "error" };
        inner.metrics.seconds.with_label_values(&[METHOD]).observe(began.elapsed().as_secs_f64());
        inner.metrics.calls.with_label_values(&[METHOD, outcome]).inc();
        response.map(Response::new).map_err(|error| status_of(&error))
    }
}
