//! `GetFeatures`: converts the request to a command of the router, and the result to columns, Arrow or a tensor.

use std::time::Duration;

use granary_proto::v1;
use granary_router::{
    Column, EntityStatus, FeatureColumns, Features, FeaturesCommand, Router, ServedVersion, ServiceRead, Tensor,
    TensorType, column_from_wire, column_to_wire,
};
use granary_types::{Error, EventTime};

use super::messages::entity_failure;
use super::{arrow, messages};

/// Reads the request's selections, or those of its feature service.
pub(super) async fn read(
    router: &Router,
    mut request: v1::GetFeaturesRequest,
    timeout: Option<Duration>,
) -> Result<v1::GetFeaturesResponse, Error> {
    let (as_arrow, tensor) = match v1::FeaturesFormat::try_from(request.format) {
        Ok(v1::FeaturesFormat::Unspecified | v1::FeaturesFormat::Columns) => (false, None),
        Ok(v1::FeaturesFormat::Arrow) => (true, None),
        Ok(v1::FeaturesFormat::TensorF32) => (false, Some(TensorType::F32)),
        Ok(v1::FeaturesFormat::TensorF64) => (false, Some(TensorType::F64)),
        Err(_) => return Err(Error::invalid(format!("unknown format {} of features", request.format))),
    };
    let at = request.at_us.map(EventTime::from_micros).transpose()?;
    let (service, computed) = select_by_service(router, &mut request).await?;
    let feature_service_version = service.as_ref().map_or(0, |service| service.version().version);
    let consistency = messages::parse_consistency(request.consistency.as_ref())?;
    let (command, names) = router.match_keys(request.keys, request.selections).await?;
    let command = FeaturesCommand { consistency, timeout, tensor, service, computed, at, ..command };
    let Features { selections: read, session, tensor } = router.get_features(command).await?;
    check_some_read(&read)?;
    let to_message = |(read, keys): (FeatureColumns, String)| {
        let column_indexes = read.outputs.iter().map(|output| output.index as u32).collect();
        let columns = if as_arrow { arrow::feature_columns(read)? } else { feature_columns(read) };
        Ok(v1::FeatureColumns { keys, column_indexes, ..columns })
    };
    // The computed features have no keys of their own.
    let selections =
        read.into_iter().zip(names.into_iter().chain([String::new()])).map(to_message).collect::<Result<_, Error>>()?;
    let tensor = tensor.map(wire_tensor);
    Ok(v1::GetFeaturesResponse { selections, feature_service_version, session: session.to_token(), tensor })
}

/// Replaces the request's feature service by the service's selections, and returns the service's version and its
/// expressions.
async fn select_by_service(
    router: &Router,
    request: &mut v1::GetFeaturesRequest,
) -> Result<(Option<ServedVersion>, Option<ServiceRead>), Error> {
    if request.feature_service.is_empty() {
        return match request.feature_service_version {
            0 if request.request_inputs.is_empty() => Ok((None, None)),
            0 => Err(Error::invalid("only a feature service takes request inputs")),
            version => Err(Error::invalid(format!("version {version} of which feature service?"))),
        };
    }
    if !request.selections.is_empty() {
        return Err(Error::invalid("a read of features names a feature service or selections, not both"));
    }
    let (service, version) = (&request.feature_service, request.feature_service_version);
    let inputs = request.request_inputs.drain(..).map(column_from_wire).collect::<Result<_, _>>()?;
    let (version, selections, computed) = router.prepare_service(service, version, inputs).await?;
    request.selections = selections;
    Ok((Some(version), computed))
}

/// Fails the whole call if nothing at all could be read because of temporary errors.
fn check_some_read(selections: &[FeatureColumns]) -> Result<(), Error> {
    let mut failures = selections.iter().flat_map(|read| read.failures.iter().map(|(_, error)| error));
    let requested: usize = selections.iter().map(|read| read.statuses.len()).sum();
    let failed = selections.iter().map(|read| read.failures.len()).sum::<usize>();
    if failed == requested
        && let Some(first) = failures.next()
        && first.kind.is_temporary()
        && failures.all(|error| error.kind.is_temporary())
    {
        return Err(first.clone());
    }
    Ok(())
}

/// Converts the columns of a selection to their message.
pub fn feature_columns(read: FeatureColumns) -> v1::FeatureColumns {
    let names: Vec<String> = (0..read.columns.len()).map(|index| read.column_name(index).to_owned()).collect();
    let FeatureColumns { group, statuses, event_times, columns, failures, .. } = read;
    let seconds = event_times.iter().map(|time| time.map_or(0, |time| time.seconds()));
    let nanos = event_times.iter().map(|time| time.map_or(0, |time| time.subsec_nanos()));
    let all_full_seconds = nanos.clone().all(|nanos| nanos == 0);
    v1::FeatureColumns {
        feature_group: group.name.clone(),
        statuses: statuses.into_iter().map(|status| wire_status(status).into()).collect(),
        event_seconds: seconds.collect(),
        event_nanos: if all_full_seconds { Vec::new() } else { nanos.collect() },
        columns: columns.into_iter().zip(names).map(column).collect(),
        failures: failures.into_iter().map(entity_failure).collect(),
        ..v1::FeatureColumns::default()
    }
}

fn wire_tensor(Tensor { rows, names, values, present }: Tensor) -> v1::Tensor {
    let count = |count: usize| u32::try_from(count).expect("a tensor fits in a message");
    let (rows, columns) = (count(rows), count(names.len()));
    v1::Tensor { rows, columns, values: values.into(), present: present.into(), names }
}

fn wire_status(status: EntityStatus) -> v1::EntityStatus {
    match status {
        EntityStatus::Found => v1::EntityStatus::Found,
        EntityStatus::NotFound => v1::EntityStatus::NotFound,
        EntityStatus::Expired => v1::EntityStatus::Expired,
        EntityStatus::Failed => v1::EntityStatus::Failed,
    }
}

fn column((read, name): (Column, String)) -> v1::FeatureColumn {
    column_to_wire(name, read.present, read.values)
}
