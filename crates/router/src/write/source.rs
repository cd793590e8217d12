//! The writes and commands of sources (`docs/internals/adr/0060-sources.md`). For consumers: nothing here checks a permission.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::write_to_wire;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::{ShardSourceRequest, SourceCommand, SourceOffset, SourceReply, shard_source_response};
use granary_quotas::Rate;
use granary_shard_client::{ReplicaCallError, ReplicaPolicy, not_leader};
use granary_types::record::RawValue;
use granary_types::{
    Error, ErrorKind, FeatureGroup, FeatureGroupId, Idempotency, ShardId, Targets, Write, WriteId, WriteKind,
};

use super::encoded_record::EncodedRecord;
use super::outcome::{BEFORE_WATERMARK, RACED};
use super::validate::resolve_ttl;
use crate::{Router, WriteAck, WriteClass};

/// A checked write that is made from a message.
#[derive(Debug)]
pub struct SourceWrite {
    write: Write,
    offset: SourceOffset,
    /// `None` until a shard has taken the write, or has refused its values. `Unavailable` if the watch of a replay has seen a
    /// competing write.
    pub outcome: Option<Result<WriteAck, Error>>,
}

impl SourceWrite {
    /// The record and its event time, among other things.
    pub fn write(&self) -> &Write {
        &self.write
    }
}

impl Router {
    /// Checks the values of a put or a soft delete to all stores of a group. The shard recognises a retry by `offset`, so `id` is
    /// only for the history.
    ///
    /// # Errors
    /// `Invalid` for a record that does not fit the group, or violates an expectation.
    pub fn source_write(
        &self,
        group: &FeatureGroup,
        (kind, mut values): (WriteKind, Vec<(&str, RawValue)>),
        offset: SourceOffset,
        id: WriteId,
    ) -> Result<SourceWrite, Error> {
        let ttl = resolve_ttl(group, None)?.filter(|_| kind == WriteKind::Put);
        let values = values.iter_mut().map(|(name, raw)| (*name, raw.borrow_or_take())).collect();
        let record = EncodedRecord { kind, ..EncodedRecord::from_named(group, values, ttl)? };
        let targets = Targets { online: group.online.is_some(), offline: group.offline.is_some() };
        let write =
            Write { id, idempotency: Idempotency::of_unique(id), ..self.complete(group, record, targets, None)? };
        Ok(SourceWrite { write, offset, outcome: None })
    }

    /// Waits until the quotas of the caller and of a group have room, and returns how many writes to send at most.
    pub async fn wait_for_write_quota(&self, group: FeatureGroupId) -> usize {
        let (runtime, of_group) = (&self.context.runtime, self.caller.group_meter(group));
        let meters = || self.caller.meter().into_iter().chain(&of_group);
        while let Err(error) =
            meters().try_for_each(|it| it.admit_for(self.payer(), Rate::Writes, 0, runtime.instant()))
        {
            runtime.sleep(error.retry_after().unwrap_or(Duration::MAX).min(Duration::from_secs(1))).await;
        }
        let limit = meters().filter_map(|meter| meter.limit(|quota| quota.writes_per_second)).min();
        limit.map_or(usize::MAX, |limit| usize::try_from(limit / 4).unwrap_or(usize::MAX).max(1))
    }

    /// Sends the writes without an outcome. Each shard gets its writes in their order.
    ///
    /// # Errors
    /// Why some writes have no outcome yet. After a temporary error, call again with the same writes. After `Conflict`, the
    /// partitions must be claimed again.
    pub async fn write_from_source(&self, writes: &mut [SourceWrite]) -> Result<(), Error> {
        let (catalog, mut by_shard) = (self.context.view(), BTreeMap::<_, Vec<_>>::new());
        crate::catalog::check_serving(&catalog)?;
        for write in writes.iter_mut().filter(|write| write.outcome.is_none()) {
            by_shard.entry(catalog.shard_of(write.write.slot).map(|(shard, _)| shard)).or_default().push(write);
        }
        let sent: Vec<_> = by_shard.into_iter().map(|(shard, writes)| self.write_in_order(shard, writes)).collect();
        let errors = join_all(sent).await.into_iter().filter_map(Result::err);
        errors.min_by_key(|error| error.kind.is_temporary()).map_or(Ok(()), Err)
    }

    /// A shard that has no room for a write also refuses the later writes of that record in the same request.
    async fn write_in_order(&self, shard: Option<ShardId>, mut writes: Vec<&mut SourceWrite>) -> Result<(), Error> {
        let (settings, mut rest) = (&self.context.settings, &mut writes[..]);
        while !rest.is_empty() {
            let (mut messages, mut bytes) = (Vec::new(), 0);
            for SourceWrite { write, offset, .. } in rest.iter().take(settings.batch_writes_max).map(|it| &**it) {
                bytes += write.row.len();
                if bytes > settings.batch_bytes_max && !messages.is_empty() {
                    break;
                }
                let mut message = write_to_wire(write);
                message.source = Some(*offset);
                self.route(write.slot, &mut message);
                messages.push(message);
            }
            let sent;
            (sent, rest) = rest.split_at_mut(messages.len());
            let results = self.send_to_shard(shard, WriteClass::Bulk, messages, self.context.deadline(None)).await;
            let (now, mut failure) = (self.context.runtime.instant(), None);
            for (write, result) in sent.iter_mut().zip(results) {
                match result {
                    Ok(ack) => {
                        self.charge_paced_write(&write.write, now);
                        write.outcome = Some(Ok(ack));
                    }
                    Err(failed) if [BEFORE_WATERMARK, RACED].contains(&failed.reason) => {
                        write.outcome = Some(Err(failed.error))
                    }
                    Err(failed) => failure = failure.or(Some(failed.error)),
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Applies a command to the partitions of a source in one shard. Every such command is safe to repeat.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if the shard did not respond.
    pub async fn command_for_source(&self, shard: ShardId, command: &SourceCommand) -> Result<SourceReply, Error> {
        let called = self.context.replicas.call(
            shard,
            ReplicaPolicy::Leader,
            self.context.deadline(None),
            |channel| async move {
                let request = ShardSourceRequest { shard: shard.0, command: Some(command.clone()) };
                let mut client = ShardClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
                match client.change_source(request).await?.into_inner().result {
                    Some(shard_source_response::Result::Reply(reply)) => Ok(reply),
                    Some(shard_source_response::Result::NotLeader(other)) => Err(not_leader(other.leader_node)),
                    None => {
                        Err(ReplicaCallError::Lost(Error::new(ErrorKind::Internal, "the node's response is empty")))
                    }
                }
            },
        );
        called.await.map(|it| it.response).map_err(|failed| failed.error.into_error())
    }
}
