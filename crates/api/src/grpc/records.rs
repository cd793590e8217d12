//! The methods that read and write records, whether they are called alone or [in a stream](super::calls).

use std::time::Duration;

use granary_proto::{EncodedMessage, RawMessage, v1};
use granary_router::{GetCommand, Router};
use granary_types::Error;

use super::{features, messages, writes};

pub(super) async fn get_record(
    router: Router,
    request: v1::GetRecordRequest,
    timeout: Option<Duration>,
) -> Result<EncodedMessage<v1::GetRecordResponse>, Error> {
    let command = GetCommand {
        group: request.feature_group,
        identifier: request.record_identifier,
        features: request.feature_names,
        consistency: messages::parse_consistency(request.consistency.as_ref())?,
        timeout,
    };
    Ok(messages::get_response(router.get(command).await?.as_ref()))
}

pub(super) async fn batch_get_record(
    router: Router,
    request: v1::BatchGetRecordRequest,
    timeout: Option<Duration>,
) -> Result<EncodedMessage<v1::BatchGetRecordResponse>, Error> {
    let command = messages::parse_batch_get(request, timeout)?;
    let page = router.batch_get(command.clone()).await?;
    messages::batch_get_response(&command, page)
}

pub(super) async fn get_features(
    router: Router,
    request: v1::GetFeaturesRequest,
    timeout: Option<Duration>,
) -> Result<v1::GetFeaturesResponse, Error> {
    features::read(&router, request, timeout).await
}

pub(super) async fn put_record(
    router: Router,
    request: RawMessage<v1::PutRecordRequest>,
    timeout: Option<Duration>,
) -> Result<v1::WriteResponse, Error> {
    let command = messages::parse_put(request.read()?, timeout)?;
    let group = command.group.clone();
    Ok(messages::write_response(&router, &group, &router.put(command).await?))
}

pub(super) async fn update_record(
    router: Router,
    request: v1::UpdateRecordRequest,
    timeout: Option<Duration>,
) -> Result<v1::WriteResponse, Error> {
    let command = messages::parse_update(request, timeout)?;
    let group = command.group.clone();
    Ok(messages::write_response(&router, &group, &router.update_record(command).await?))
}

pub(super) async fn delete_record(
    router: Router,
    request: v1::DeleteRecordRequest,
    timeout: Option<Duration>,
) -> Result<v1::WriteResponse, Error> {
    let command = messages::parse_delete(request, timeout)?;
    let group = command.group.clone();
    Ok(messages::write_response(&router, &group, &router.delete_record(command).await?))
}

/// Runs in the background, so that reads do not wait while the batch is parsed and checked.
pub(super) async fn batch_write_record(
    router: Router,
    request: RawMessage<v1::BatchWriteRecordRequest>,
    timeout: Option<Duration>,
) -> Result<v1::BatchWriteRecordResponse, Error> {
    let background = router.runtime().background();
    background.run(writes::write_batch(router, request, timeout)).await
}

/// Runs in the background too.
pub(super) async fn put_records(
    router: Router,
    request: v1::PutRecordsRequest,
    timeout: Option<Duration>,
) -> Result<v1::BatchWriteRecordResponse, Error> {
    let background = router.runtime().background();
    background.run(writes::put_records(router, request, timeout)).await
}
