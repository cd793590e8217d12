//! The pages, and how they get groups and profiles with the visitor's permissions.

pub(crate) mod access;
pub(crate) mod cluster;
pub(crate) mod feature;
pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod jobs;
pub(crate) mod lineage;
mod monitoring;
pub(crate) mod record;
pub(crate) mod records;
pub(crate) mod runs;
pub(crate) mod search;
pub(crate) mod services;
pub(crate) mod sources;
pub(crate) mod sql;
pub(crate) mod training_sets;
pub(crate) mod usage;
mod view;

use std::sync::Arc;

use granary_auth::Action;
use granary_proto::v1::query_server::Query;
use granary_proto::v1::{
    Drift, ExpectationResult, ExpectationState, FeatureGroupProfile, FeatureProfile, ProfileRequest,
};
use granary_statistics::judge_freshness;
use granary_types::{Error, FeatureGroup};
use maud::{Markup, html};

use crate::layout::{badge, group_link, muted, service_url, tag_badges, with_commas};
use crate::{Visit, of_status};

/// How long a page waits for statistics that it has computed, in the format of gRPC.
const UPDATE_TIMEOUT: &str = "20S";

impl Visit {
    /// A group on which the visitor may take `action`.
    async fn group(&self, action: Action, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        self.router().authorized_group(action, name).await
    }

    /// The stored profile of a group. It is computed if there is none, or if the visitor asks for it.
    async fn profile(&self, group: &Arc<FeatureGroup>) -> Result<FeatureGroupProfile, Error> {
        self.caller.authorize_read(Action::ReadHistory, group)?;
        let stored = self.console.profiles.read(group).await?;
        let is_requested = self.parameters.contains_key("update") && !self.is_cross_site;
        let Some(stored) = stored.filter(|_| !is_requested) else {
            let mut request =
                self.request(ProfileRequest { feature_group: group.reference(), ..ProfileRequest::default() });
            request.metadata_mut().insert("grpc-timeout", tonic::metadata::MetadataValue::from_static(UPDATE_TIMEOUT));
            let profile = self.console.query.profile(request).await.map_err(of_status)?.into_inner();
            return self.console.profiles.read(group).await.map(|_| profile);
        };
        let mut profile = Arc::unwrap_or_clone(self.query().visible_profile(stored, group).await?);
        judge_freshness(group, &mut profile, self.now_us());
        Ok(profile)
    }
}

/// The top of the page of a group or a view: its name, kind, description and tags, and the versions of a view.
fn heading(visit: &Visit, group: &FeatureGroup) -> Markup {
    let catalog = visit.console.query.catalog();
    let versions = catalog.versions_of(&group.name);
    let version = |other: &FeatureGroup| {
        html! {
            @if other.id == group.id { strong { (other.reference()) } } @else { (group_link(&other.reference())) }
            @if other.is_current() { " " (badge(true, "current")) }
            @if !other.is_ready() { " " span.badge { "not ready" } }
        }
    };
    html! {
        h1 { (group.short_reference()) }
        p.muted {
            @if let Some(view) = &group.view { "Window view of " (group_link(&view.source_name)) }
            @else if group.schedule.is_some() { "Scheduled view" }
            @else if let Some(log) = &group.serving_log { "Serving log of " a href=(service_url(&log.service, log.version)) { (log.reference()) } }
            @else if let Some(rejected) = &group.rejected_messages { "Rejected messages of " a href=(crate::layout::url(&format!("sources#{}", rejected.source))) { (rejected.source) } }
            @else { "Feature group" }
            @if let Some(description) = &group.description { " · " (description) }
            (tag_badges(&group.tags))
        }
        @if group.view_version.is_some() { p { "Versions: " (with_commas(versions.iter().map(|other| version(other)))) } }
    }
}

fn find_feature<'a>(profile: &'a FeatureGroupProfile, name: &str) -> Option<&'a FeatureProfile> {
    profile.features.iter().find(|feature| feature.name == name)
}

/// The result of comparing a feature with its training set.
fn drift_badge(feature: &FeatureProfile, drift: Option<&Drift>) -> Markup {
    match drift {
        Some(drift) => {
            let verdict = drift.verdict();
            html! { span.badge.good[verdict == "stable"].bad[drift.drifted] { (verdict) } }
        }
        None if !feature.training_set.is_empty() => html! { span.nowrap { (muted("not compared")) } },
        None => html! {},
    }
}

fn expectation_badge(result: &ExpectationResult) -> Markup {
    match result.state() {
        ExpectationState::Unknown => html! { span.badge { "unknown" } },
        ExpectationState::Passed => badge(true, "passed"),
        ExpectationState::Failed => badge(false, "failed"),
    }
}
