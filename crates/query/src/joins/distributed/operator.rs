//! The partial join as an operator of DataFusion, with what is needed to plan it and to send it to workers.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{exec_datafusion_err, internal_datafusion_err};
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use datafusion_distributed::{DistributedTaskContext, NetworkCoalesceExec};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use granary_proto::internal::PartialJoin;
use prost::Message;

use crate::Error;
use crate::joins::partial::decode;

/// Runs partial joins on a worker, within its limits for queries.
pub(crate) trait PartialJoinRunner: Send + Sync {
    /// Starts the join of share `index` of `count`. Dropping the stream cancels it.
    fn start(&self, join: PartialJoin, index: usize, count: usize) -> BoxStream<'static, Result<RecordBatch, Error>>;
}

/// A leaf of a plan. Each of its tasks scans one share of a table's files, and returns the events that may win.
#[derive(Debug)]
pub(super) struct PartialJoinExec {
    join: PartialJoin,
    properties: Arc<PlanProperties>,
}

impl PartialJoinExec {
    pub(super) fn new(join: PartialJoin) -> Result<Self> {
        let (columns, partitions) =
            (EquivalenceProperties::new(decode(&join.schema)?.0), Partitioning::UnknownPartitioning(1));
        let properties = PlanProperties::new(columns, partitions, EmissionType::Final, Boundedness::Bounded);
        Ok(Self { join, properties: Arc::new(properties) })
    }
}

impl DisplayAs for PartialJoinExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PartialJoinExec: group={} version={}", self.join.feature_group, self.join.table_version)
    }
}

impl ExecutionPlan for PartialJoinExec {
    fn name(&self) -> &'static str {
        "PartialJoinExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let runner = context.session_config().get_extension::<Arc<dyn PartialJoinRunner>>();
        let runner = runner.ok_or_else(|| internal_datafusion_err!("only a worker runs a partial join"))?;
        let task = DistributedTaskContext::from_ctx(&context);
        let batches = runner.start(self.join.clone(), task.task_index, task.task_count);
        let batches = batches.map_err(|error| exec_datafusion_err!("{}", granary_types::Error::from(error)));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// A table whose scan is the operator, in this many tasks on workers.
#[derive(Debug)]
pub(super) struct PartialJoinTable {
    pub(super) operator: Arc<PartialJoinExec>,
    pub(super) tasks: usize,
}

#[tonic::async_trait]
impl TableProvider for PartialJoinTable {
    fn schema(&self) -> SchemaRef {
        self.operator.schema()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        _: &dyn Session,
        _: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let from_workers = NetworkCoalesceExec::try_new(Arc::clone(&self.operator) as _, self.tasks, 1)?;
        Ok(Arc::new(CoalescePartitionsExec::new(Arc::new(from_workers))))
    }
}

/// Encodes the operator as its message.
#[derive(Debug)]
pub(super) struct PartialJoinCodec;

impl PhysicalExtensionCodec for PartialJoinCodec {
    fn try_decode(
        &self,
        encoded: &[u8],
        _: &[Arc<dyn ExecutionPlan>],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let join = PartialJoin::decode(encoded).map_err(|error| internal_datafusion_err!("{error}"))?;
        Ok(Arc::new(PartialJoinExec::new(join)?))
    }

    fn try_encode(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        encoded: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let operator = plan.downcast_ref::<PartialJoinExec>();
        let operator = operator.ok_or_else(|| internal_datafusion_err!("cannot encode {}", plan.name()))?;
        operator.join.encode(encoded).map_err(|error| internal_datafusion_err!("{error}"))
    }
}
