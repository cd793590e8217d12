//! A cache of a table's application transactions: the offsets of all streams, the last erasure, and the loads.
//!
//! delta-rs searches the log once for each transaction, which would be once for each shard. Here one pass reads them
//! all, and afterwards only new commits are read.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use delta_kernel::engine::arrow_data::ArrowEngineData;
use delta_kernel::schema::{DataType, StructField, StructType};
use delta_kernel::{DeltaResult, Engine, Snapshot};
use deltalake_core::DeltaTableError;
use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use parking_lot::Mutex;
use url::Url;

use crate::blocking::run_blocking;
use crate::{Error, OfflineTable};

/// The application transaction whose version is the table version of the last erasure.
pub(crate) const ERASURE_TRANSACTION: &str = "granary.erasure";

/// The application transactions in one version of a table.
#[derive(Debug, Clone)]
pub(crate) struct Transactions {
    pub(super) table_version: u64,
    pub(super) by_application: HashMap<String, i64>,
}

/// The newest transactions that a handle or one of its clones has read.
pub(crate) type TransactionCache = Arc<Mutex<Option<Arc<Transactions>>>>;

impl Transactions {
    /// The version of an application's transaction.
    pub(crate) fn get(&self, application: &str) -> Option<i64> {
        self.by_application.get(application).copied()
    }

    /// The offset of each stream.
    pub(crate) fn offsets(&self) -> BTreeMap<String, i64> {
        let streams = self.by_application.iter().filter(|(application, _)| !application.starts_with("granary."));
        streams.map(|(stream, offset)| (stream.clone(), *offset)).collect()
    }
}

impl OfflineTable {
    /// The version of an application transaction in the loaded version of the table.
    pub(crate) async fn transaction_version(&self, application: &str) -> Result<Option<i64>, Error> {
        Ok(self.transactions().await?.get(application))
    }

    /// All application transactions in the loaded version of the table.
    pub(crate) async fn transactions(&self) -> Result<Arc<Transactions>, Error> {
        let (cached, version) = (self.transactions.lock().clone(), self.version());
        let advanced = match cached {
            Some(cached) if cached.table_version == version => return Ok(cached),
            Some(cached) => self.advance_transactions(&cached).await?,
            None => None,
        };
        let transactions = Arc::new(match advanced {
            Some(advanced) => advanced,
            None => {
                let (engine, url) = (self.delta.log_store().engine(None), self.url().clone());
                let replay = move || Ok(replay(engine.as_ref(), &url, version).map_err(DeltaTableError::from)?);
                match run_blocking(replay).await {
                    Ok(replayed) => replayed,
                    Err(error) => return Err(self.explain_unreadable_log(error).await),
                }
            }
        });
        self.cache_transactions(Arc::clone(&transactions));
        Ok(transactions)
    }

    pub(super) fn cache_transactions(&self, transactions: Arc<Transactions>) {
        let mut cache = self.transactions.lock();
        if cache.as_ref().is_none_or(|cached| cached.table_version < transactions.table_version) {
            *cache = Some(transactions);
        }
    }

    /// Applies the commits after `known`. `None` if the log must be replayed from its checkpoint, or that costs less.
    async fn advance_transactions(&self, known: &Transactions) -> Result<Option<Transactions>, Error> {
        let behind = self.version().checked_sub(known.table_version);
        if behind.is_none_or(|behind| behind > self.warehouse.settings().checkpoint_interval) {
            return Ok(None);
        }
        let (log, mut by_application) = (self.delta.log_store(), known.by_application.clone());
        for version in known.table_version + 1..=self.version() {
            let Some(commit) = log.read_commit_entry(version).await? else { return Ok(None) };
            for action in get_actions(version, &commit)? {
                match action {
                    // The commits before were deleted, and a writer that was behind may have created one of them again.
                    Action::Txn(transaction) if transaction.app_id == ERASURE_TRANSACTION => return Ok(None),
                    Action::Txn(transaction) => drop(by_application.insert(transaction.app_id, transaction.version)),
                    _ => {}
                }
            }
        }
        Ok(Some(Transactions { table_version: self.version(), by_application }))
    }
}

/// Reads the transactions from the commits up to `table_version` and the checkpoint before them. Blocks.
fn replay(engine: &dyn Engine, table: &Url, table_version: u64) -> DeltaResult<Transactions> {
    let fields = [StructField::nullable("appId", DataType::STRING), StructField::nullable("version", DataType::LONG)];
    let schema = StructType::try_new([StructField::nullable("txn", StructType::try_new(fields)?)])?;
    let snapshot = Snapshot::builder_for(table).at_version(table_version).build(engine)?;
    let mut by_application = HashMap::new();
    // The newest commit comes first.
    for batch in snapshot.log_segment().read_actions(engine, Arc::new(schema))? {
        let batch: RecordBatch = ArrowEngineData::try_from_engine_data(batch?.actions)?.into();
        let transactions = batch.column(0).as_struct();
        let applications = transactions.column(0).as_string::<i32>();
        let versions = transactions.column(1).as_primitive::<Int64Type>();
        for row in (0..transactions.len()).filter(|row| transactions.is_valid(*row)) {
            by_application.entry(applications.value(row).to_owned()).or_insert(versions.value(row));
        }
    }
    Ok(Transactions { table_version, by_application })
}
