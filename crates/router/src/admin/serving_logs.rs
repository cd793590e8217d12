//! Starts and stops the logging of a feature service, and creates its serving log.

use std::collections::BTreeMap;

use granary_auth::{Action, Resource};
use granary_catalog::{CatalogView, NewServingLog, check_new, resolve_offline};
use granary_proto::convert::serving_log_to_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, SetServingLog};
use granary_proto::v1;
use granary_types::serving_log::LOG_ID;
use granary_types::{Error, FeatureGroup};
use serde_json::json;

use crate::Router;
use crate::admin::feature_services::service_of;

impl Router {
    /// Sets the share of a version's answers that is logged, and describes the version. Creates the log if there is none.
    ///
    /// # Errors
    /// `Invalid` for a share outside of 0 to 1, and for another name or identifier than the existing log has; `NotFound`
    /// for the service or the version; those of [`Router::create_feature_group`].
    pub async fn set_serving_log(&self, request: v1::SetServingLogRequest) -> Result<v1::FeatureService, Error> {
        let service = Resource::Service(&request.feature_service);
        let details =
            json!({ "version": request.version, "logged_share": request.share, "log": request.feature_group });
        let audit = self.caller.authorize_change(Action::UpdateFeatureService, service, details)?;
        let synced = async {
            self.sync_catalog(None).await?;
            self.wait_until_formed("serving logs").await
        };
        let command = match synced.await.and_then(|()| self.logging_command(&self.context.view(), &request)) {
            Ok(command) => Command::SetServingLog(Box::new(command)),
            Err(refused) => return audit.finish(Err(refused)),
        };
        self.execute_change("set_serving_log", audit, command, service_of, |_| None).await
    }

    fn logging_command(
        &self,
        catalog: &CatalogView,
        request: &v1::SetServingLogRequest,
    ) -> Result<SetServingLog, Error> {
        let (name, share) = (&request.feature_service, request.share);
        if !(0.0..=1.0).contains(&share) {
            return Err(Error::invalid(format!("the share of the logged reads is from 0 to 1: share={share}")));
        }
        let service = catalog.service_without_suggestions(name)?;
        let version = service.version(request.version)?;
        let existing = catalog.serving_log(service, version);
        if existing.is_none() && share > 0.0 {
            let command =
                self.creating_command(catalog, NewServingLog::plan(catalog, (service, version), request)?, share)?;
            command.group.iter().try_for_each(|group| self.check_has_offline_store(group))?;
            return Ok(command);
        }
        existing.map_or(Ok(()), |log| check_same_log(log, request))?;
        let log = v1::ServingLog {
            feature_service: name.clone(),
            version: version.version,
            version_created_at_ms: version.created_at_ms,
            ..v1::ServingLog::default()
        };
        Ok(SetServingLog { log: Some(log), share, ..SetServingLog::default() })
    }

    /// The log copies values into the warehouse, so its creator must be permitted to read them.
    fn creating_command(&self, catalog: &CatalogView, new: NewServingLog, share: f64) -> Result<SetServingLog, Error> {
        let NewServingLog { request, layout, retention_seconds } = new;
        let tags: BTreeMap<_, _> = request.tags.clone().into_iter().collect();
        self.caller.authorize(Action::CreateFeatureGroup, Resource::NewGroup(&request.name, &tags))?;
        for input in &layout.inputs {
            let group = catalog.group_by_id(input.group).ok_or_else(|| catalog.unknown_group(&input.name))?;
            let hidden = self.caller.authorize_read(Action::GetRecord, group)?;
            self.caller.authorize_features(group, &hidden, input.features.iter().copied())?;
        }
        let mut group = CreateGroup {
            request: Some(request),
            now_ms: self.context.runtime.now_millis(),
            feature_groups_max: self.context.settings.feature_groups_max,
            ..CreateGroup::default()
        };
        resolve_offline(&mut group, &self.offline_defaults())?;
        check_new(&group)?;
        Ok(SetServingLog { log: Some(serving_log_to_wire(&layout)), group: Some(group), retention_seconds, share })
    }
}

fn check_same_log(log: &FeatureGroup, request: &v1::SetServingLogRequest) -> Result<(), Error> {
    let identifier = &log.record_identifier_feature().name;
    let is_input = log.record_identifier != LOG_ID && identifier.eq_ignore_ascii_case(&request.id_input);
    if ["", log.name.as_str()].contains(&request.feature_group.as_str()) && (request.id_input.is_empty() || is_input) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the version has the serving log {:?} with the identifier {identifier:?}: to get another log, stop the logging and delete this log",
        log.name
    )))
}
