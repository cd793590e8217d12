//! The native gRPC API, `granary.v1.FeatureStore`.
//!
//! The kind of an error determines its status (`granary_proto::convert::status_of`). A deadline sent by the caller
//! (`grpc-timeout`) applies if it is shorter than the router's own.

pub(crate) mod access;
mod arrow;
mod calls;
mod features;
mod ingest;
mod messages;
pub(crate) mod quotas;
mod records;
pub(crate) mod sources;
mod writes;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_proto::convert::{feature_group_to_wire, outcome_code, status_of};
use granary_proto::v1::feature_store_server::FeatureStore;
use granary_proto::{EncodedMessage, RawMessage, v1};
use granary_router::{GuardedRouter, ListCommand, ListResponse, Router};
use granary_runtime::trace::{self, Origin};
use granary_types::{Error, Feature, SchemaVersion};
use tokio::sync::Semaphore;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use crate::metrics::Metrics;

pub(crate) use access::AccessService;
pub use calls::Closing;
pub use features::feature_columns;

const LIST_LIMIT_MAX: usize = 100;
/// A throttled scan asks again after this time at the latest, because its quota may have been raised.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Implements `FeatureStore` with a router.
#[derive(Clone)]
pub struct FeatureStoreService {
    router: GuardedRouter,
    metrics: Arc<Metrics>,
    /// For the running calls of all streams.
    shared_room: Arc<Semaphore>,
}

impl std::fmt::Debug for FeatureStoreService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FeatureStoreService").finish_non_exhaustive()
    }
}

impl FeatureStoreService {
    pub(crate) fn new(router: GuardedRouter, metrics: Arc<Metrics>) -> Self {
        Self { shared_room: calls::shared_room(&router), router, metrics }
    }

    /// Runs an operation, and counts it.
    async fn count<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = self.router.runtime().instant();
        trace::begin_operation("grpc", operation, began);
        let result = work.await;
        let code = result.as_ref().map_or_else(outcome_code, |_| "ok");
        self.metrics.record_request("grpc", operation, code, began.elapsed().as_secs_f64());
        result
    }

    /// The same, with the result as a response or a status.
    fn run<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<Response<T>, Status>> {
        self.count(operation, work).map(|result| result.map(Response::new).map_err(|error| status_of(&error)))
    }

    /// Runs a method that reads or writes records, with the caller's deadline.
    async fn run_timed<Q: Sync, T, F: Future<Output = Result<T, Error>>>(
        &self,
        operation: &'static str,
        request: Request<Q>,
        method: impl FnOnce(Router, Q, Option<Duration>) -> F,
    ) -> Result<Response<T>, Status> {
        let (router, timeout) = (router_for(&self.router, &request).await?, timeout_of(request.metadata()));
        self.run(operation, method(router, request.into_inner(), timeout)).await
    }
}

/// The header with the group and the version of the schema by which a client converts values, such as `users@3`.
const KNOWN_SCHEMA: &str = "granary-schema";

/// The router with the permissions of a request's caller.
pub(crate) async fn router_for<T: Sync>(router: &GuardedRouter, request: &Request<T>) -> Result<Router, Status> {
    let router = router.for_caller(Caller::of(request.extensions()).map_err(|error| status_of(&error))?);
    if let Some(known) = request.metadata().get(KNOWN_SCHEMA) {
        check_known_schema(&router, known.to_str().unwrap_or_default()).await.map_err(|error| status_of(&error))?;
    }
    Ok(router)
}

/// Waits for the client's schema if it is newer than the router's. Refuses a client that converts values by the type of a
/// dropped feature, whose name a feature of another type has now.
async fn check_known_schema(router: &Router, known: &str) -> Result<(), Error> {
    let parsed = known.rsplit_once('@').and_then(|(name, version)| Some((name, version.parse::<u32>().ok()?)));
    let (name, version) = parsed.ok_or_else(|| Error::invalid(format!("{KNOWN_SCHEMA} must be GROUP@VERSION")))?;
    router.learn_schema(name, SchemaVersion(version)).await?;
    let catalog = router.catalog();
    let Some(group) = catalog.group(name) else { return Ok(()) };
    let dropped_later = group.schema.dropped().iter().filter(|dropped| dropped.version.0 > version);
    let has_other_type = |old: &&Feature| {
        group.schema.by_name(&old.name).is_some_and(|new| (new.kind, new.collection) != (old.kind, old.collection))
    };
    match dropped_later.map(|dropped| &dropped.feature).find(has_other_type) {
        Some(old) if router.caller().may(Action::DescribeFeatureGroup, Resource::Group(group))? => {
            Err(Error::invalid(format!(
                "feature {:?} of {name:?} has another type than this client knows: open the feature group again",
                old.name
            )))
        }
        _ => Ok(()),
    }
}

fn feature_groups_page(
    router: &Router,
    request: &v1::ListFeatureGroupsRequest,
) -> Result<v1::ListFeatureGroupsResponse, Error> {
    let request_page =
        PageRequest { limit: request.limit, after: &request.page_token, contains: &request.name_contains };
    let (groups, next_page_token) = request_page.of(router.list_feature_groups()?, |group| &group.name)?;
    let feature_groups = groups.iter().map(|group| feature_group_to_wire(group)).collect();
    Ok(v1::ListFeatureGroupsResponse { feature_groups, next_page_token })
}

fn feature_services_page(
    router: &Router,
    request: &v1::ListFeatureServicesRequest,
) -> Result<v1::ListFeatureServicesResponse, Error> {
    let request_page =
        PageRequest { limit: request.limit, after: &request.page_token, contains: &request.name_contains };
    let (services, next_page_token) = request_page.of(router.list_feature_services()?, |service| &service.name)?;
    let catalog = router.catalog();
    // A service that was deleted in the meantime is not listed.
    let feature_services = services.iter().filter_map(|service| catalog.describe_service(service, 0).ok()).collect();
    Ok(v1::ListFeatureServicesResponse { feature_services, next_page_token })
}

/// The requested page of a listing. Its token is the last name of the previous page.
struct PageRequest<'a> {
    limit: u32,
    after: &'a str,
    contains: &'a str,
}

impl PageRequest<'_> {
    /// The page in a list that is sorted by name, and the token of the next page.
    fn of<T>(&self, mut listed: Vec<Arc<T>>, name_of: fn(&T) -> &String) -> Result<(Vec<Arc<T>>, String), Error> {
        let limit = match self.limit as usize {
            0 => LIST_LIMIT_MAX,
            limit @ 1..=LIST_LIMIT_MAX => limit,
            limit => return Err(Error::invalid(format!("limit is 0 to {LIST_LIMIT_MAX}, got {limit}"))),
        };
        listed.retain(|one| name_of(one).as_str() > self.after && name_of(one).contains(self.contains));
        let more = listed.len() > limit;
        listed.truncate(limit);
        let next = listed.last().filter(|_| more).map(|last| name_of(last).clone()).unwrap_or_default();
        Ok((listed, next))
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl FeatureStore for FeatureStoreService {
    async fn create_feature_group(
        &self,
        request: Request<v1::CreateFeatureGroupRequest>,
    ) -> Result<Response<v1::FeatureGroup>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            let group = router.create_feature_group(request.into_inner()).await?;
            Ok(feature_group_to_wire(&group))
        };
        self.run("CreateFeatureGroup", work).await
    }

    async fn describe_feature_group(
        &self,
        request: Request<v1::DescribeFeatureGroupRequest>,
    ) -> Result<Response<v1::FeatureGroup>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            let group = router.describe_feature_group(&request.get_ref().name).await?;
            Ok(feature_group_to_wire(&group))
        };
        self.run("DescribeFeatureGroup", work).await
    }

    async fn list_feature_groups(
        &self,
        request: Request<v1::ListFeatureGroupsRequest>,
    ) -> Result<Response<v1::ListFeatureGroupsResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("ListFeatureGroups", async { feature_groups_page(&router, request.get_ref()) }).await
    }

    async fn delete_feature_group(
        &self,
        request: Request<v1::DeleteFeatureGroupRequest>,
    ) -> Result<Response<v1::DeleteFeatureGroupResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            router.delete_feature_group(&request.get_ref().name).await?;
            Ok(v1::DeleteFeatureGroupResponse {})
        };
        self.run("DeleteFeatureGroup", work).await
    }

    async fn update_feature_group(
        &self,
        request: Request<v1::UpdateFeatureGroupRequest>,
    ) -> Result<Response<v1::FeatureGroup>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            let group = router.update_feature_group(request.into_inner()).await?;
            Ok(feature_group_to_wire(&group))
        };
        self.run("UpdateFeatureGroup", work).await
    }

    async fn update_feature_metadata(
        &self,
        request: Request<v1::UpdateFeatureMetadataRequest>,
    ) -> Result<Response<v1::FeatureGroup>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            let group = router.update_feature_metadata(request.into_inner()).await?;
            Ok(feature_group_to_wire(&group))
        };
        self.run("UpdateFeatureMetadata", work).await
    }

    async fn update_tags(&self, request: Request<v1::UpdateTagsRequest>) -> Result<Response<v1::FeatureGroup>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            let group = router.update_tags(request.into_inner()).await?;
            Ok(feature_group_to_wire(&group))
        };
        self.run("UpdateTags", work).await
    }

    async fn search(&self, request: Request<v1::SearchRequest>) -> Result<Response<v1::SearchResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async { Ok(messages::search_response(router.search(request.into_inner()).await?)) };
        self.run("Search", work).await
    }

    async fn create_feature_service(
        &self,
        request: Request<v1::CreateFeatureServiceRequest>,
    ) -> Result<Response<v1::FeatureService>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("CreateFeatureService", router.create_feature_service(request.into_inner())).await
    }

    async fn update_feature_service(
        &self,
        request: Request<v1::UpdateFeatureServiceRequest>,
    ) -> Result<Response<v1::FeatureService>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("UpdateFeatureService", router.update_feature_service(request.into_inner())).await
    }

    async fn describe_feature_service(
        &self,
        request: Request<v1::DescribeFeatureServiceRequest>,
    ) -> Result<Response<v1::FeatureService>, Status> {
        let router = router_for(&self.router, &request).await?;
        let v1::DescribeFeatureServiceRequest { name, version } = request.get_ref();
        self.run("DescribeFeatureService", router.describe_feature_service(name, *version)).await
    }

    async fn define(&self, request: Request<v1::DefineRequest>) -> Result<Response<v1::DefineResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("Define", router.define(request.into_inner().sql)).await
    }

    async fn plan_definitions(
        &self,
        request: Request<v1::DefinitionsRequest>,
    ) -> Result<Response<v1::DefinitionPlan>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("PlanDefinitions", router.plan_definitions(request.into_inner())).await
    }

    async fn apply_definitions(
        &self,
        request: Request<v1::DefinitionsRequest>,
    ) -> Result<Response<v1::DefinitionPlan>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("ApplyDefinitions", router.apply_definitions(request.into_inner())).await
    }

    async fn export_definitions(
        &self,
        request: Request<v1::ExportDefinitionsRequest>,
    ) -> Result<Response<v1::ExportDefinitionsResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("ExportDefinitions", router.export_definitions()).await
    }

    async fn get_feature_view_status(
        &self,
        request: Request<v1::GetFeatureViewStatusRequest>,
    ) -> Result<Response<v1::FeatureViewStatus>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("GetFeatureViewStatus", router.feature_view_status(&request.get_ref().name)).await
    }

    async fn wait_for_views(
        &self,
        request: Request<v1::WaitForViewsRequest>,
    ) -> Result<Response<v1::WaitForViewsResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("WaitForViews", writes::wait_for_views(&router, request.into_inner())).await
    }

    async fn list_feature_services(
        &self,
        request: Request<v1::ListFeatureServicesRequest>,
    ) -> Result<Response<v1::ListFeatureServicesResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("ListFeatureServices", async { feature_services_page(&router, request.get_ref()) }).await
    }

    async fn delete_feature_service(
        &self,
        request: Request<v1::DeleteFeatureServiceRequest>,
    ) -> Result<Response<v1::DeleteFeatureServiceResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        let work = async {
            router.delete_feature_service(request.into_inner()).await?;
            Ok(v1::DeleteFeatureServiceResponse {})
        };
        self.run("DeleteFeatureService", work).await
    }

    async fn set_serving_log(
        &self,
        request: Request<v1::SetServingLogRequest>,
    ) -> Result<Response<v1::FeatureService>, Status> {
        let router = router_for(&self.router, &request).await?;
        self.run("SetServingLog", Box::pin(router.set_serving_log(request.into_inner()))).await
    }

    async fn put_record(
        &self,
        request: Request<RawMessage<v1::PutRecordRequest>>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        self.run_timed("PutRecord", request, records::put_record).await
    }

    async fn delete_record(
        &self,
        request: Request<v1::DeleteRecordRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        self.run_timed("DeleteRecord", request, records::delete_record).await
    }

    async fn get_record(
        &self,
        request: Request<v1::GetRecordRequest>,
    ) -> Result<Response<EncodedMessage<v1::GetRecordResponse>>, Status> {
        self.run_timed("GetRecord", request, records::get_record).await
    }

    async fn batch_get_record(
        &self,
        request: Request<v1::BatchGetRecordRequest>,
    ) -> Result<Response<EncodedMessage<v1::BatchGetRecordResponse>>, Status> {
        self.run_timed("BatchGetRecord", request, records::batch_get_record).await
    }

    async fn get_features(
        &self,
        request: Request<v1::GetFeaturesRequest>,
    ) -> Result<Response<v1::GetFeaturesResponse>, Status> {
        self.run_timed("GetFeatures", request, records::get_features).await
    }

    async fn batch_write_record(
        &self,
        request: Request<RawMessage<v1::BatchWriteRecordRequest>>,
    ) -> Result<Response<v1::BatchWriteRecordResponse>, Status> {
        self.run_timed("BatchWriteRecord", request, records::batch_write_record).await
    }

    async fn put_records(
        &self,
        request: Request<v1::PutRecordsRequest>,
    ) -> Result<Response<v1::BatchWriteRecordResponse>, Status> {
        self.run_timed("PutRecords", request, records::put_records).await
    }

    async fn ingest(
        &self,
        request: Request<Streaming<v1::IngestRequest>>,
    ) -> Result<Response<BoxStream<v1::IngestResponse>>, Status> {
        let router = router_for(&self.router, &request).await?;
        Ok(Response::new(Box::pin(ingest::run(&router, request.into_inner()))))
    }

    async fn update_record(
        &self,
        request: Request<v1::UpdateRecordRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        self.run_timed("UpdateRecord", request, records::update_record).await
    }

    async fn list_records(
        &self,
        request: Request<v1::ListRecordsRequest>,
    ) -> Result<Response<v1::ListRecordsResponse>, Status> {
        let router = router_for(&self.router, &request).await?;
        let timeout = timeout_of(request.metadata());
        let work = async {
            let command = messages::parse_list(request.into_inner(), timeout)?;
            Ok(messages::list_response(router.list_records(command).await?))
        };
        self.run("ListRecords", work).await
    }

    async fn scan_records(
        &self,
        request: Request<v1::ScanRecordsRequest>,
    ) -> Result<Response<BoxStream<EncodedMessage<v1::ScanRecordsResponse>>>, Status> {
        let router = router_for(&self.router, &request).await?;
        let first = messages::parse_scan(request.into_inner()).map_err(|error| status_of(&error))?;
        let scan = Scan { router, metrics: Arc::clone(&self.metrics), next: Some(first), origin: Origin::current() };
        Ok(Response::new(Box::pin(stream::try_unfold(scan, Scan::page))))
    }

    async fn calls(
        &self,
        request: Request<Streaming<v1::CallsRequest>>,
    ) -> Result<Response<BoxStream<v1::CallsResponse>>, Status> {
        let caller = Caller::of(request.extensions()).map_err(|error| status_of(&error))?;
        let closing = request.extensions().get::<Closing>().cloned().unwrap_or_default();
        Ok(Response::new(Box::pin(calls::serve(self.clone(), caller, closing, request.into_inner()))))
    }
}

/// Reads the pages of a scan. Each page is read after the previous one was taken.
struct Scan {
    router: Router,
    metrics: Arc<Metrics>,
    /// The next page; `None` after the last one.
    next: Option<ListCommand>,
    /// Each page has a trace of its own.
    origin: Origin,
}

impl Scan {
    async fn page(mut self) -> Result<Option<(EncodedMessage<v1::ScanRecordsResponse>, Self)>, Status> {
        let Some(mut command) = self.next.take() else { return Ok(None) };
        let mut result = self.read(&command).await;
        // A scan that has begun waits for its quota, because its client would start again from the first page.
        while command.after.is_some()
            && let Some(wait) = result.as_ref().err().and_then(Error::retry_after)
        {
            self.router.runtime().sleep(wait.min(SCAN_PAUSE_MAX)).await;
            result = self.read(&command).await;
        }
        let page = result.map_err(|error| status_of(&error))?;
        if page.next.is_some() {
            command.after.clone_from(&page.next);
            self.next = Some(command);
        }
        Ok(Some((messages::scan_response(&page), self)))
    }

    async fn read(&self, command: &ListCommand) -> Result<ListResponse, Error> {
        let began = self.router.runtime().instant();
        let trace = self.router.runtime().trace(self.origin.clone()).named("grpc", "ScanRecords");
        let result = trace.context().scope(self.router.list_records(command.clone())).await;
        let code = result.as_ref().map_or_else(outcome_code, |_| "ok");
        self.metrics.record_request("grpc", "ScanRecords", code, began.elapsed().as_secs_f64());
        trace.end(code);
        result
    }
}

fn timeout_of(metadata: &MetadataMap) -> Option<Duration> {
    parse_timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses `grpc-timeout`: up to eight digits and a unit, H M S m u n. An invalid value is ignored.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let amount = digits.parse::<u64>().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(amount * 3_600)),
        "M" => Some(Duration::from_secs(amount * 60)),
        "S" => Some(Duration::from_secs(amount)),
        "m" => Some(Duration::from_millis(amount)),
        "u" => Some(Duration::from_micros(amount)),
        "n" => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_of_the_caller_is_parsed() {
        let cases = [
            ("1S", Some(Duration::from_secs(1))),
            ("250m", Some(Duration::from_millis(250))),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3_600))),
            ("5u", Some(Duration::from_micros(5))),
            ("", None),
            ("S", None),
            ("1x", None),
            ("123456789S", None),
            ("-1S", None),
        ];
        for (text, expected) in cases {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().expect("ASCII"));
            assert_eq!(timeout_of(&metadata), expected, "{text:?}");
        }
        assert_eq!(timeout_of(&MetadataMap::new()), None);
    }
}
