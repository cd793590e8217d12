//! Relates the [definitions of computed features](crate::computed) to features and feature groups.

use crate::computed::{Expression, Variable, WindowView};
use crate::schedule::{ScheduledView, ViewInput};
use crate::{Error, ErrorKind, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal};

impl Expression {
    /// A feature that holds the results of the expression.
    pub fn as_feature(&self, ordinal: FeatureOrdinal, name: &str) -> Feature {
        Feature { collection: self.collection, ..Feature::new(ordinal, name, self.kind) }
    }
}

impl Variable {
    /// The variable for a feature of `table`.
    pub fn of(table: &str, Feature { ordinal, name, kind, collection, .. }: &Feature) -> Self {
        Self { table: table.to_owned(), name: name.clone(), ordinal: *ordinal, kind: *kind, collection: *collection }
    }

    /// The feature, without its description.
    pub fn as_feature(&self) -> Feature {
        Feature { collection: self.collection, ..Feature::new(self.ordinal, &self.name, self.kind) }
    }

    /// Whether `group` has this very feature.
    pub fn is_in(&self, group: &FeatureGroup) -> bool {
        let own = (&self.name, self.kind, self.collection);
        group.schema.by_ordinal(self.ordinal).is_some_and(|it| (&it.name, it.kind, it.collection) == own)
    }
}

impl WindowView {
    /// Whether the view's key is made of the key of its source.
    pub fn has_key_of(&self, source: &FeatureGroup) -> bool {
        let variables = self.keys.iter().flat_map(|key| &key.variables);
        variables.map(|it| it.ordinal).eq(source.key_features().map(|feature| feature.ordinal))
    }
}

impl FeatureGroup {
    /// Refuses an operation that only stored features support. `what` completes "a view cannot be", such as `written
    /// to`.
    ///
    /// # Errors
    /// `Invalid` if the group is a view or a serving log, or has rejected messages.
    pub fn check_not_view(&self, what: &str) -> Result<(), Error> {
        if let Some(rejected) = &self.rejected_messages {
            let (name, source) = (&self.name, &rejected.source);
            return Err(Error::invalid(format!(
                "{name:?} cannot be {what}: it has the rejected messages of the source {source}"
            )));
        }
        if let Some(log) = &self.serving_log {
            let (name, service) = (&self.name, log.reference());
            return Err(Error::invalid(format!("{name:?} cannot be {what}: it is the serving log of {service}")));
        }
        let how = match (&self.view, &self.schedule) {
            (Some(view), _) => format!("it is computed from feature group {:?}", view.source_name),
            (_, Some(_)) => "it is computed by a scheduled query".to_owned(),
            (None, None) => return Ok(()),
        };
        Err(Error::invalid(format!("feature view {:?} cannot be {what}: {how}", self.name)))
    }

    /// The definition of a window view.
    ///
    /// # Errors
    /// `Invalid` if the group is no window view.
    pub fn as_view(&self) -> Result<&WindowView, Error> {
        let other = || Error::invalid(format!("feature group {:?} is no feature view with windows", self.name));
        self.view.as_deref().ok_or_else(other)
    }

    /// The definition of a scheduled view.
    ///
    /// # Errors
    /// `Invalid` if the group is no scheduled view.
    pub fn as_scheduled(&self) -> Result<&ScheduledView, Error> {
        self.schedule.as_deref().ok_or_else(|| Error::invalid(format!("{:?} is no scheduled view", self.name)))
    }

    /// The statement that has created a view of either kind.
    pub fn view_sql(&self) -> Option<&str> {
        self.view.as_ref().map(|it| it.sql.as_str()).or(self.schedule.as_ref().map(|it| it.sql.as_str()))
    }

    /// A name that finds this very group in the catalog, also after a view has got another current version: `cards@2`
    /// for a view, and else the group's name.
    pub fn reference(&self) -> String {
        self.view_version.map_or_else(|| self.name.clone(), |version| format!("{}@{}", self.name, version.number))
    }

    /// The shortest name that finds this group now: its [reference](Self::reference) only if it is not current.
    pub fn short_reference(&self) -> String {
        if self.is_current() { self.name.clone() } else { self.reference() }
    }

    /// False for a version of a view that the view's name does not mean.
    pub fn is_current(&self) -> bool {
        self.view_version.is_none_or(|version| version.is_current)
    }

    /// False for a version of a view that has not had its backfill or its first runs.
    pub fn is_ready(&self) -> bool {
        self.view_version.is_none_or(|version| version.is_ready)
    }

    /// Refuses to read a scheduled view before its first runs, when all its entities would seem to have no values.
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn check_has_runs(&self) -> Result<(), Error> {
        if self.schedule.is_none() || self.is_ready() {
            return Ok(());
        }
        let name = self.short_reference();
        let message =
            format!("feature view {name:?} has not had its first runs: see `granary feature-view runs {name}`");
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Whether the group [has its runs](Self::check_has_runs) and these features. If not, the catalog may be stale.
    pub fn can_serve(&self, features: &[String]) -> bool {
        self.check_has_runs().is_ok() && features.iter().all(|name| self.schema.by_name(name).is_some())
    }

    /// Whether this group is a view that is computed from the group `input`, or from one `feature` of it, also through
    /// other views.
    pub fn reads(&self, input: FeatureGroupId, feature: Option<FeatureOrdinal>) -> bool {
        let by_windows = self.view.as_ref().filter(|view| view.source == input);
        let mut by_query = self.schedule.iter().flat_map(|view| &view.inputs).filter(|it| it.group == input);
        by_windows.is_some_and(|view| feature.is_none_or(|wanted| view.variables().any(|it| it.ordinal == wanted)))
            || by_query.any(|it| feature.is_none_or(|wanted| it.features.contains(&wanted)))
    }

    /// The groups whose values a scheduled view, a serving log or a group of rejected messages has, also through other views.
    /// Empty for other groups.
    pub fn inputs(&self) -> &[ViewInput] {
        match (&self.schedule, &self.serving_log) {
            (Some(view), _) => &view.inputs,
            (_, Some(log)) => &log.inputs,
            (None, None) => self.rejected_messages.as_ref().map_or(&[], |it| std::slice::from_ref(&it.target)),
        }
    }

    /// Whether the group is a serving log or has rejected messages, and so has no statement that defines it.
    pub fn is_generated(&self) -> bool {
        self.serving_log.is_some() || self.rejected_messages.is_some()
    }

    /// Whether a source may write to the group, which is then neither a view nor generated.
    pub fn takes_sources(&self) -> bool {
        self.view.is_none() && self.schedule.is_none() && !self.is_generated()
    }

    /// Whether the table may get the files of other programs. Only Granary writes to scheduled views and generated groups.
    pub fn takes_external_files(&self) -> bool {
        self.offline.is_some() && self.schedule.is_none() && !self.is_generated()
    }

    /// Whether this group is a window view of the group `source`.
    pub fn is_view_of(&self, source: FeatureGroupId) -> bool {
        self.view.as_ref().is_some_and(|view| view.source == source)
    }
}
