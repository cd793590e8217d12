//! Copies what a read has returned, for its serving log.

use std::sync::Arc;

use granary_row::columns::Column;
use granary_types::serving_log::FOUND;

use super::{EntityStatus, FeatureColumns, ResolvedSelection};
use crate::Router;
use crate::read::views::CutOff;
use crate::serving_log::{Answer, LoggedRead, ReadPart};

impl Router {
    /// `results` has the columns of the selections, and then those of the computed features if there are any.
    pub(super) fn log_read(
        &self,
        read: LoggedRead,
        (keys, selected): (&[Vec<String>], &[(&ResolvedSelection, usize)]),
        (results, cut_off): (&[FeatureColumns], CutOff),
        request_inputs: Vec<Column>,
    ) {
        let part = |((_, list), result): (&(&ResolvedSelection, usize), &FeatureColumns)| ReadPart {
            group: Arc::clone(&result.group),
            keys: keys[*list].clone(),
            statuses: result.statuses.iter().copied().map(status_name).collect(),
            event_times: result.event_times.clone(),
            columns: result.columns.clone(),
        };
        self.log_answer(Answer {
            read,
            principal: self.writer(),
            cut_off_us: cut_off.nanos / 1_000,
            parts: selected.iter().zip(results).map(part).collect(),
            request_inputs,
            computed_features: results.get(selected.len()).map(|it| it.columns.clone()).unwrap_or_default(),
        });
    }
}

fn status_name(status: EntityStatus) -> Option<&'static str> {
    match status {
        EntityStatus::Found => Some(FOUND),
        EntityStatus::NotFound => Some("not_found"),
        EntityStatus::Expired => Some("expired"),
        EntityStatus::Failed => None,
    }
}
