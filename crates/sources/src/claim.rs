//! A claim: the right to write the messages of some partitions, and what all shards together knew of them at its beginning.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use granary_proto::internal::source_command::Kind;
use granary_proto::internal::source_reply::Status;
use granary_proto::internal::{
    PartitionProgress, PartitionState, ReplayWatch, SourceCommand, SourceOffset, SourceReply,
};
use granary_router::{Router, read_only_error};
use granary_types::{Error, ErrorKind, ShardId, WriteStamp};

/// The first attempt only guesses a token that is high enough.
const ATTEMPTS: usize = 3;

#[derive(Debug)]
pub(crate) struct Claim {
    router: Router,
    shards: Vec<ShardId>,
    /// Without its kind and its partitions.
    command: SourceCommand,
    /// The least progress of all shards, and the offsets that any shard has taken.
    pub(crate) partitions: BTreeMap<u32, PartitionState>,
}

impl Claim {
    /// Claims partitions in all shards. From then on, no earlier consumer can add to what the claim knows.
    ///
    /// # Errors
    /// `Conflict` if the source was reset or deleted, or if other consumers keep claiming; those of a shard.
    pub(crate) async fn acquire(router: &Router, source: u32, run: u32, partitions: &[u32]) -> Result<Self, Error> {
        let shards = router.catalog().shards().iter().map(|shard| shard.id).collect();
        let command = SourceCommand { source, run, ..SourceCommand::default() };
        let mut claim = Self { router: router.clone(), shards, command, partitions: BTreeMap::new() };
        let progress: Vec<_> =
            partitions.iter().map(|&partition| PartitionProgress { partition, ..Default::default() }).collect();
        // A token is a counter, which begins at the time in seconds, and an even random number.
        let mut counter = router.runtime().now_millis() / 1_000;
        for _ in 0..ATTEMPTS {
            claim.command.owner = counter << 32 | u64::from(router.runtime().random_id() as u32 & !1);
            let replies = claim.send(claim.command(Kind::Claim, progress.clone())).await?;
            if check_applied(&replies).is_ok() {
                replies.into_iter().flat_map(|reply| reply.partitions).for_each(|state| claim.add(state));
                return Ok(claim);
            }
            counter = 1 + replies.iter().map(|reply| reply.owner >> 32).fold(counter, u64::max);
        }
        Err(fenced())
    }

    fn add(&mut self, state: PartitionState) {
        let known = self.partitions.entry(state.partition()).or_insert_with(|| state.clone());
        known.add_taken(&state);
        if state.next_offset() < known.next_offset() {
            known.progress = state.progress;
        }
    }

    /// What the write of a message must carry.
    pub(crate) fn offset(&self, partition: u32, offset: u64) -> SourceOffset {
        SourceOffset { source: self.command.source, partition, offset, owner: self.command.owner }
    }

    /// Tells all shards how far partitions are written.
    pub(crate) async fn advance(&self, progress: Vec<PartitionProgress>) -> Result<(), Error> {
        check_applied(&self.send(self.command(Kind::Advance, progress)).await?)
    }

    /// Makes all shards note the writes that compete with the writes of a replay, until the claim ends. Returns the stamp of the last change of the
    /// group that a shard has forgotten. A repetition changes nothing.
    pub(crate) async fn watch(&self, watch: ReplayWatch) -> Result<WriteStamp, Error> {
        let replies =
            self.send(SourceCommand { watch: Some(watch), ..self.command(Kind::Watch, self.progress()) }).await?;
        check_applied(&replies)?;
        Ok(WriteStamp(replies.iter().map(|reply| reply.forgotten_stamp).max().unwrap_or(0)))
    }

    /// Fails unless all shards still have this claim, which a restored shard has not.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        self.advance(self.progress()).await
    }

    /// Makes the shards forget the taken offsets, unless another consumer has claimed the partitions.
    pub(crate) async fn release(self) -> Result<(), Error> {
        self.send(self.command(Kind::Release, self.progress())).await.map(drop)
    }

    fn progress(&self) -> Vec<PartitionProgress> {
        self.partitions.values().filter_map(|state| state.progress).collect()
    }

    fn command(&self, kind: Kind, partitions: Vec<PartitionProgress>) -> SourceCommand {
        SourceCommand { kind: kind.into(), partitions, watch: None, ..self.command }
    }

    async fn send(&self, command: SourceCommand) -> Result<Vec<SourceReply>, Error> {
        if command.partitions.is_empty() {
            return Ok(Vec::new());
        }
        let calls: Vec<_> = self.shards.iter().map(|shard| self.router.command_for_source(*shard, &command)).collect();
        let replies = try_join_all(calls).await?;
        if replies.iter().any(|reply| reply.status() == Status::ReadOnly) {
            Err(read_only_error())
        } else {
            Ok(replies)
        }
    }
}

fn check_applied(replies: &[SourceReply]) -> Result<(), Error> {
    if replies.iter().all(|reply| reply.status() == Status::Applied) { Ok(()) } else { Err(fenced()) }
}

fn fenced() -> Error {
    Error::new(ErrorKind::Conflict, "another consumer has claimed the partition, or a purge has ended the claim")
}
