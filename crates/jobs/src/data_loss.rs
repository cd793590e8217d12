//! Finds the history that a table has lost, and accepts the loss so that the table is written to again. An operator decides
//! this, never the compactor (`docs/internals/adr/0008-data-loss.md`).

use std::sync::Arc;

use futures::future::{BoxFuture, OptionFuture};
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::{CommitOutcome, OfflineTable, OffsetMove, lost_events};
use granary_proto::v1::{AcceptDataLossRequest, AcceptDataLossResponse, LostEvents};
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use serde_json::json;

use crate::{Context, Error};

pub(crate) const LISTED_FILES_MAX: usize = 1_000;

impl Context {
    /// Opens a group's table, and creates it if it never had one.
    ///
    /// # Errors
    /// `Corrupt` if it has lost acknowledged events or other changes: files that its log does not name may be their only copy.
    pub(crate) async fn intact_table(&self, group: &FeatureGroup) -> Result<OfflineTable, Error> {
        self.warehouse.check_witness(group, None).await?;
        match self.find_lost_events(group).await? {
            (_, lost) if !lost.is_empty() => {
                Err(granary_offline_store::Error::EventsLost { group: group.name.clone() }.into())
            }
            (Some(table), _) => Ok(table),
            (None, _) => Ok(self.warehouse.table(group).await?),
        }
    }

    /// As [`Self::intact_table`], and refuses a group without an offline store.
    pub(crate) async fn table_to_maintain(&self, group: &FeatureGroup) -> Result<OfflineTable, Error> {
        if group.offline.is_none() {
            return Err(ApiError::invalid(format!("feature group {:?} has no offline store", group.name)).into());
        }
        self.intact_table(group).await
    }

    /// Giving up history needs the permission to remove history.
    pub(crate) fn accept_data_loss(
        self: Arc<Self>,
        caller: Caller,
        request: AcceptDataLossRequest,
    ) -> BoxFuture<'static, Result<AcceptDataLossResponse, Error>> {
        Box::pin(async move {
            let group = self.query.current_group(&caller, Action::PurgeRecord, &request.feature_group).await?;
            // Whatever else the table has lost is only known afterwards.
            if let Some(foreign) = self.warehouse.foreign_commits(&group).await? {
                let (foreign_versions, accepted): (Vec<u64>, _) = (foreign.versions().collect(), !request.dry_run);
                if accepted {
                    let details = json!({ "accept_data_loss": true, "foreign_commits": foreign_versions.len() });
                    let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
                    audit.finish(foreign.take_back().await.map_err(|error| ApiError::from(Error::from(error))))?;
                }
                return Ok(AcceptDataLossResponse { accepted, foreign_versions, ..Default::default() });
            }
            let (mut table, moves) = self.find_lost_events(&group).await?;
            let updates = OptionFuture::from(table.as_ref().map(OfflineTable::unaccepted_updates)).await.transpose()?;
            let (has_lost_loads, has_replaced_commits) = match self.warehouse.check_witness(&group, None).await {
                Err(granary_offline_store::Error::CommitsReplaced { .. }) => (true, true),
                Err(granary_offline_store::Error::ChangesLost { .. }) => (true, false),
                checked => checked.map(|()| (updates.flatten().is_some(), false))?,
            };
            let has_loss = has_lost_loads || !moves.is_empty();
            let has_waiting_files = has_loss && self.warehouse.imports_files_after_loss(&group, table.as_ref()).await?;
            let damaged = OptionFuture::from(table.as_mut().map(OfflineTable::damaged_files))
                .await
                .transpose()?
                .unwrap_or_default();
            let accepted = !request.dry_run && (has_loss || !damaged.is_empty());
            if accepted {
                let details = json!({
                    "accept_data_loss": true,
                    "lost_streams": moves.len(),
                    "has_lost_loads": has_lost_loads,
                    "has_replaced_commits": has_replaced_commits,
                    "damaged_files": damaged.len(),
                });
                let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
                let accept = async {
                    if has_loss {
                        self.skip_lost_history(&group, &moves).await?;
                    }
                    Ok::<_, Error>(self.warehouse.table(&group).await?.accept_lost_files(&damaged).await?)
                };
                audit.finish(accept.await.map_err(ApiError::from))?;
            }
            let lost =
                |it: &OffsetMove| LostEvents { stream: it.stream.to_string(), after: it.expected, until: it.new };
            Ok(AcceptDataLossResponse {
                accepted,
                lost: moves.iter().map(lost).collect(),
                has_lost_loads,
                has_replaced_commits,
                has_waiting_files,
                damaged_files: damaged.into_iter().take(LISTED_FILES_MAX).map(String::from).collect(),
                foreign_versions: Vec::new(),
            })
        })
    }

    /// The table if it exists, and the moves of its offsets past the events that it has lost. A replica that lags knows of
    /// fewer events. The compactor then still refuses the table, and the loss has to be accepted again.
    async fn find_lost_events(&self, group: &FeatureGroup) -> Result<(Option<OfflineTable>, Vec<OffsetMove>), Error> {
        let trimmed = self.query.trimmed_events(group.id).await?;
        let table = self.warehouse.existing_table(group).await?;
        let lost = lost_events(table.as_ref(), &trimmed).await?;
        Ok((table, lost))
    }

    async fn skip_lost_history(&self, group: &FeatureGroup, moves: &[OffsetMove]) -> Result<(), Error> {
        if !moves.is_empty()
            && self.warehouse.table(group).await?.accept_data_loss(moves).await? == CommitOutcome::Conflict
        {
            return Err(
                ApiError::new(ErrorKind::Conflict, "the table has changed meanwhile: repeat the command").into()
            );
        }
        Ok(self.warehouse.accept_lost_changes(group).await?)
    }
}
