//! The client: the operations of a [`Router`], with a common timeout and consistency level.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use granary_catalog::watch;
use granary_router::{
    BatchGetCommand, BatchGetResponse, BatchKeys, Consistency, Features, FeaturesCommand, GetCommand, ListCommand,
    ListedRecord, OnlineRecord, PutColumn, PutCommand, PutRecordsCommand, Router, Selection, WriteAck,
};
use granary_types::{Error, FeatureGroup};

use crate::{Delete, Ingest, Put, Settings, Update, v1};

/// [`Client::batch_put`] splits its puts into batches of this size.
const PUTS_PER_BATCH: usize = 1_024;
/// The most batches in flight for one [`Client::batch_put`].
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The most records on one page of a listing.
const PAGE_RECORDS_MAX: usize = 1_000;

/// A client of one cluster. Cheap to clone; clones share connections and queues, and may differ in timeout and
/// consistency ([`Client::with_timeout`], [`Client::with_consistency`]).
#[derive(Debug, Clone)]
pub struct Client {
    router: Router,
    consistency: Consistency,
    timeout: Option<Duration>,
}

impl Client {
    /// Connects to a cluster by some of its nodes, each given as `host:port`. The client learns the addresses of the
    /// others.
    ///
    /// # Errors
    /// `Unavailable` if none of them returned the catalog of a cluster with shards within 10 seconds.
    pub async fn connect(nodes: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::connect_with(nodes, Settings::default()).await
    }

    /// As [`connect`](Self::connect), with settings. Returns when the client knows the catalog, has a connection to
    /// every node that responds in time, and has found the leaders, so that the first call is as fast as any other.
    ///
    /// # Errors
    /// `Unavailable` if no node returned the catalog of a cluster with shards in time; `Invalid` without any node.
    pub async fn connect_with(
        nodes: impl IntoIterator<Item = impl Into<String>>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let Settings { connect_timeout, credentials, engine, registry, mut runtime } = settings;
        if let Some(credentials) = credentials {
            runtime = credentials.attach_to(runtime);
        }
        let nodes: Vec<String> = nodes.into_iter().map(Into::into).collect();
        if nodes.is_empty() {
            return Err(Error::invalid("a client needs the address of a node"));
        }
        let deadline = runtime.instant() + connect_timeout;
        let mut catalog = watch::follow(&runtime, nodes);
        watch::wait_for(&mut catalog, |view| !view.shards().is_empty(), connect_timeout).await?;
        let left = deadline.saturating_duration_since(runtime.instant());
        let router = Router::new(runtime, catalog, engine, &registry);
        router.warm_up(Some(left)).await;
        Ok(Self { router, consistency: Consistency::default(), timeout: None })
    }

    /// Returns the client with a timeout for each call. The deadline in the settings, by default 10 seconds, holds if
    /// it is shorter. A write that times out ends as [`Unknown`](crate::ErrorKind::Unknown) if it may have been
    /// applied.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// Returns the client with a consistency level for its reads. [`Consistency`] says what each level costs.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Replaces a whole record.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for a record that does not fit it; `Overloaded` and `Unavailable`
    /// if nothing was changed; `Unknown` if the put may have been applied.
    pub async fn put(&self, put: Put) -> Result<WriteAck, Error> {
        let Put(mut command) = put;
        command.timeout = self.timeout;
        self.router.put(command).await
    }

    /// Puts any number of records independently of each other: some may fail while others are acknowledged. Results are
    /// in order of the puts. Several puts of one record are applied in any order. The timeout of each put begins with
    /// its batch.
    pub async fn batch_put(&self, puts: impl IntoIterator<Item = Put>) -> Vec<Result<WriteAck, Error>> {
        let commands = puts.into_iter().map(|Put(command)| PutCommand { timeout: self.timeout, ..command });
        let batches = stream::iter(commands).chunks(PUTS_PER_BATCH);
        let written = batches.map(|batch| self.router.put_each(batch)).buffered(BATCHES_IN_FLIGHT_MAX);
        written.flat_map(stream::iter).collect().await
    }

    /// Puts up to 1,000 whole records of one group that are given as columns, such as those of a data frame. Otherwise
    /// as [`Self::batch_put`].
    ///
    /// ```no_run
    /// # async fn run(client: granary_client::Client) -> Result<(), granary_client::Error> {
    /// use granary_client::{PutColumn, Texts};
    ///
    /// let columns = vec![
    ///     PutColumn::new("user_id", Texts::from(vec!["42", "43"])),
    ///     PutColumn::new("event_time", Texts::from(vec!["2026-01-01T00:00:00Z"; 2])),
    ///     PutColumn::new("trips", vec![7, 0]).present([true, false]),
    /// ];
    /// for written in client.put_records("users", columns).await? {
    ///     written?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for none or too many records, a feature that is unknown or given
    /// twice, and columns of different lengths. If a single record is invalid, only its own result has the error.
    pub async fn put_records(
        &self,
        group: impl Into<String>,
        columns: Vec<PutColumn>,
    ) -> Result<Vec<Result<WriteAck, Error>>, Error> {
        let (group, timeout) = (group.into(), self.timeout);
        self.router.put_records(PutRecordsCommand { group, columns, timeout, ..PutRecordsCommand::default() }).await
    }

    /// Creates a stream of writes, for more writes than fit into memory. [`Ingest::run`] executes them and returns
    /// their outcomes.
    pub fn ingest(&self) -> Ingest {
        Ingest::to_nodes(self.router.clone())
    }

    /// Hides a record, or removes it if the delete is hard.
    ///
    /// # Errors
    /// As [`put`](Self::put); `Invalid` also for a hard delete that is older than the record.
    pub async fn delete(&self, delete: Delete) -> Result<WriteAck, Error> {
        let Delete(mut command) = delete;
        command.timeout = self.timeout;
        self.router.delete_record(command).await
    }

    /// Replaces some values of an existing record.
    ///
    /// # Errors
    /// As [`put`](Self::put); `NotFound` also for a record that does not exist; `Conflict` for an event time older than
    /// the record's.
    pub async fn update(&self, update: Update) -> Result<WriteAck, Error> {
        let Update(mut command) = update;
        command.timeout = self.timeout;
        self.router.update_record(command).await
    }

    /// Reads these features of a record, or all if none is named. `None` if the record does not exist, is deleted or
    /// has expired.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for an unknown feature or a group without online store; `Overloaded`;
    /// `Unavailable` if no replica answered in time.
    pub async fn get(
        &self,
        group: impl Into<String>,
        identifier: impl Into<String>,
        features: &[&str],
    ) -> Result<Option<OnlineRecord>, Error> {
        let command = GetCommand {
            group: group.into(),
            identifier: identifier.into(),
            features: owned(features),
            consistency: self.consistency.clone(),
            timeout: self.timeout,
        };
        self.router.get(command).await
    }

    /// Reads records of any groups, with one request to each node, or several if it has many of them. Each read
    /// succeeds or fails independently, and the result is not a consistent snapshot.
    ///
    /// # Errors
    /// `Invalid` for no keys; `Overloaded`.
    pub async fn batch_get(&self, keys: Vec<BatchKeys>) -> Result<BatchGetResponse, Error> {
        let (consistency, timeout) = (self.consistency.clone(), self.timeout);
        self.router.batch_get(BatchGetCommand { keys, consistency, timeout }).await
    }

    /// Reads features as typed columns, with one value for each entity, such as the input of a model. `keys` are lists
    /// of record identifiers, to which the selections refer by index. With the session of the response, a client
    /// ([`Self::with_consistency`]) sees at least what this read has seen.
    ///
    /// ```no_run
    /// # async fn run(client: granary_client::Client) -> Result<(), granary_client::Error> {
    /// use granary_client::{Selection, Values};
    ///
    /// let users = vec!["42".to_owned(), "43".to_owned()];
    /// let trips = Selection { group: "users".into(), features: vec!["trips".into()], ..Selection::default() };
    /// let read = client.get_features(vec![users], vec![trips]).await?;
    /// if let Values::Integers(trips) = &read.selections[0].columns[0].values {
    ///     println!("{:?} {trips:?}", read.selections[0].statuses);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for no entities, an unknown feature, a feature named twice, or a group without online store;
    /// `NotFound` for an unknown group; `Overloaded`. An entity that could not be read has the status `Failed` and a
    /// reason.
    pub async fn get_features(&self, keys: Vec<Vec<String>>, selections: Vec<Selection>) -> Result<Features, Error> {
        let (consistency, timeout) = (self.consistency.clone(), self.timeout);
        self.router
            .get_features(FeaturesCommand { keys, selections, consistency, timeout, ..FeaturesCommand::default() })
            .await
    }

    /// Reads the features that a feature service selects, as columns. `version` 0 is the current version. The lists of
    /// `keys` have the names that the service uses; a single list needs no name. The response is that of
    /// [`Self::get_features`], in the order of the service's selections.
    ///
    /// # Errors
    /// As [`Self::get_features`]; `NotFound` also for an unknown service or version; `Invalid` also for a missing list.
    pub async fn get_feature_service(
        &self,
        name: &str,
        version: u32,
        keys: Vec<v1::EntityKeys>,
    ) -> Result<Features, Error> {
        self.get_feature_service_with(name, version, keys, Vec::new()).await
    }

    /// As [`Self::get_feature_service`], with request inputs. Each has one value for each entity, or one for all
    /// entities. The computed features follow the selections as one more entry.
    ///
    /// The client evaluates the expressions itself, so `Settings::engine.expressions` must be a
    /// `granary_query::SqlEngine`. Window views need no such engine.
    ///
    /// # Errors
    /// As there; `Invalid` also for a wrong input, and without an engine.
    pub async fn get_feature_service_with(
        &self,
        name: &str,
        version: u32,
        keys: Vec<v1::EntityKeys>,
        inputs: Vec<PutColumn>,
    ) -> Result<Features, Error> {
        let (service, selections, computed) = self.router.prepare_service(name, version, inputs).await?;
        let (consistency, timeout) = (self.consistency.clone(), self.timeout);
        let (command, _) = self.router.match_keys(keys, selections).await?;
        let service = Some(service);
        self.router.get_features(FeaturesCommand { consistency, timeout, service, computed, ..command }).await
    }

    /// Waits until linearizable reads of all views count the puts of a session. Returns `false` if the timeout passes
    /// first.
    ///
    /// # Errors
    /// `Invalid` for the session of another cluster; `Overloaded`.
    pub async fn wait_for_views(&self, session: &granary_router::Session) -> Result<bool, Error> {
        self.router.wait_for_views(Some(session), self.timeout).await
    }

    /// Lists the record identifiers of a group. A record that exists during the whole listing is returned exactly once.
    /// The timeout holds for each page of 1,000 records.
    ///
    /// # Errors
    /// As [`get`](Self::get). The stream ends with the first error.
    pub fn list(&self, group: &str) -> impl Stream<Item = Result<String, Error>> + Send + use<> {
        self.pages(group.to_owned(), None).map_ok(|listed| listed.identifier)
    }

    /// As [`list`](Self::list), but returns these features of the records, or all if none is named.
    ///
    /// # Errors
    /// As [`get`](Self::get). The stream ends with the first error.
    pub fn scan(
        &self,
        group: &str,
        features: &[&str],
    ) -> impl Stream<Item = Result<OnlineRecord, Error>> + Send + use<> {
        // Only soft-deleted records are listed without a record, and they are not requested.
        self.pages(group.to_owned(), Some(owned(features))).try_filter_map(async |listed| Ok(listed.record))
    }

    fn pages(
        &self,
        group: String,
        features: Option<Vec<String>>,
    ) -> impl Stream<Item = Result<ListedRecord, Error>> + Send + use<> {
        let (limit, timeout) = (PAGE_RECORDS_MAX, self.timeout);
        let first = ListCommand { group, after: None, limit, soft_deleted: false, features, timeout };
        let router = self.router.clone();
        let pages = stream::try_unfold(Some(first), move |next| {
            let router = router.clone();
            async move {
                let Some(mut command) = next else { return Ok(None) };
                let page = router.list_records(command.clone()).await?;
                command.after.clone_from(&page.next);
                let next = page.next.is_some().then_some(command);
                Ok::<_, Error>(Some((stream::iter(page.records.into_iter().map(Ok)), next)))
            }
        });
        pages.try_flatten()
    }

    /// Creates a feature group. When this returns, the client can put records into it.
    ///
    /// # Errors
    /// `Invalid` for a group that breaks a rule; `InUse` if the name is taken; `LimitExceeded` if there are too many
    /// groups; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn create_feature_group(
        &self,
        request: v1::CreateFeatureGroupRequest,
    ) -> Result<Arc<FeatureGroup>, Error> {
        self.router.create_feature_group(request).await
    }

    /// The feature group `name`.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn feature_group(&self, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        self.router.describe_feature_group(name).await
    }

    /// The router inside the client, which also changes feature groups, searches, and gives access to all options.
    pub fn engine(&self) -> &Router {
        &self.router
    }
}

fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}
