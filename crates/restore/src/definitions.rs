//! Makes the catalog of a restored cluster from the newest catalog of its source.

use granary_catalog::{CatalogState, CatalogView};
use granary_proto::convert::{cluster_to_wire, feature_group_from_wire, feature_group_to_wire};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Catalog, DeleteGroup, MetaCommand, meta_reply};
use granary_proto::v1::FeatureGroupStatus;
use granary_types::{Error, EventTime, FeatureGroup};

use crate::source::typed;
use crate::{Mode, Request};

/// The session tokens of earlier clusters are refused.
const ANCESTORS_MAX: usize = 64;

/// The catalog for `BeginRestore`, and a line for each group that differs from the source. `at_end` is the
/// catalog at the end of the log, which may be much older than the newest catalog.
pub(crate) fn restored_catalog(
    request: &Request,
    source: &CatalogView,
    at_end: Option<&CatalogView>,
) -> Result<(Catalog, Vec<String>), Error> {
    let (mut catalog, mut notes) = (source.to_wire(), Vec::new());
    request.warehouse.location().clone_into(&mut catalog.warehouse);
    let recovery = catalog.recovery.get_or_insert_default();
    recovery.backup.iter_mut().for_each(|backup| backup.is_enabled = false);
    let Mode::Clone { source: source_warehouse, at, .. } = &request.mode else {
        recovery.ancestors.push(cluster_to_wire(source.cluster));
        recovery.ancestors.drain(..recovery.ancestors.len().saturating_sub(ANCESTORS_MAX));
        return Ok((catalog, notes));
    };
    (catalog.recovery, catalog.warehouse_token) = (None, 0);
    catalog.table_witnesses.clear();
    catalog.training_sets.clear();
    for source in &mut catalog.sources {
        source.is_paused = true;
        notes.push(format!("the source {} is paused", source.name));
    }
    let was_live = |group: &FeatureGroup| match at {
        Some(at) => (group.created_at_ms..group.updated_at_ms).contains(&(at.0 / 1_000_000)),
        None => at_end.is_some_and(|catalog| catalog.groups_with_versions().any(|live| live.id == group.id)),
    };
    for group in source.deleted_groups() {
        if !source.is_dropped(group.id) && was_live(group) {
            notes.push(match undelete(&mut catalog, group) {
                Ok(()) => format!("{} was deleted later, and comes back", group.name),
                Err(error) => format!("{} was deleted later, and does NOT come back: {error}", group.name),
            });
        }
    }
    for group in &mut catalog.feature_groups {
        let relocated = request.warehouse.relocate_for_clone(source_warehouse, &feature_group_from_wire(group)?);
        *group = feature_group_to_wire(&relocated.map_err(typed)?);
        if group.schedule.is_some() && !request.mode.keeps_table(&group.name) {
            group.view_version.iter_mut().for_each(|version| version.is_ready = false);
        }
    }
    Ok((catalog, notes))
}

/// Stops each source that got its start after the time up to which the restored shards are complete. That source would not read the
/// messages again that it, or a source before it, had written in between. Returns a line for each such source.
pub(crate) fn stop_later_sources(catalog: &mut Catalog, complete_at_ms: u64) -> Vec<String> {
    let mut notes = Vec::new();
    for source in catalog.sources.iter_mut().filter(|it| it.run().number > 1 || it.run().start != "beginning") {
        if source.run().requested_at_ms >= complete_at_ms {
            let moment = EventTime::from_micros(complete_at_ms.cast_signed() * 1_000).unwrap_or(EventTime::MIN);
            // The new reason may replace a reason about purges, which a resume must not accept unseen.
            (source.unchecked_until_ms, source.missing_list_ms) = (0, 0);
            source.stop_reason = format!(
                "the source was created or reset after the restored moment {moment}, so messages from before its start may be missing: \
                 reset the source to an earlier start, or resume the source at its start"
            );
            notes.push(format!("{}: {}", source.name, source.stop_reason));
        }
    }
    notes
}

/// A later group of the same name is deleted instead, unless a view or a service reads it.
fn undelete(catalog: &mut Catalog, group: &FeatureGroup) -> Result<(), Error> {
    if group.view.is_some() || group.schedule.is_some() {
        return Err(Error::invalid("it is a view, so define it again"));
    }
    let mut state = CatalogState::from_wire(catalog)?;
    if let Some(later) = state.view().group_in_any_case(&group.name) {
        let delete = Command::DeleteFeatureGroup(DeleteGroup { name: later.name.clone(), now_ms: later.updated_at_ms });
        let reply = state.apply(state.version() + 1, &MetaCommand { command: Some(delete) });
        if let Some(meta_reply::Result::Error(refused)) = reply.ok().and_then(|reply| reply.result) {
            return Err(Error::invalid(format!("a later group has its name: {}", refused.message)));
        }
    }
    *catalog = state.to_wire();
    catalog
        .feature_groups
        .iter_mut()
        .filter(|it| it.id == group.id.0)
        .for_each(|it| it.set_status(FeatureGroupStatus::Created));
    Ok(())
}
