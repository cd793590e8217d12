//! Tests of the objects, of replays and of the retention. The archiver is tested with processes, in `tests/e2e/recovery`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use granary_encryption::WrappingKeys;
use granary_online_store::ShardStore;
use granary_proto::convert::{stream_to_wire, u128_to_wire};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{BasePart, OpenSlots, RestorePoint, ShardCommand, StateDigest, Write, WriteBatch};
use granary_runtime::Runtime;
use granary_types::{ClusterId, FeatureGroupId, ShardId, StreamId, WriteStamp};
use object_store::ObjectStoreExt;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use prost::Message;

use crate::archive::LOG;
use crate::retention::Retention;
use crate::{Archive, Base, Error, Inventory, Manifest, ReplayPlan, Repository, Settings, ShardLog};

const STREAM: StreamId = StreamId { cluster: ClusterId(7), shard: ShardId(1), incarnation: 1 };
const HOUR_MS: u64 = 3_600_000;

/// The backup of a shard that gets one new record in each second from 1 to 6, with an object of the log for each second.
/// It has bases from the seconds 1 and 4.
async fn six_seconds() -> Archive {
    let (runtime, directory) = (Runtime::system(), tempfile::tempdir().expect("a directory"));
    let store = ShardStore::open(directory.path(), Default::default(), None).expect("a store");
    let archive =
        Repository::new(Arc::new(InMemory::new()), Path::default(), Default::default()).archive(1, STREAM.cluster);
    let encode = |command| Bytes::from(ShardCommand { command: Some(command) }.encode_to_vec());
    let open = OpenSlots { slots: vec![0], epoch: 1, stream: Some(stream_to_wire(STREAM)) };
    store.apply(1, &encode(Command::OpenSlots(open))).expect("applied");
    let mut manifest = Manifest::default();
    for second in 1..=6_u64 {
        let (id, record, index, now_ms) =
            (u128_to_wire(second.into()), second.to_string().into(), second + 1, second * 1_000);
        let put = Write {
            id,
            epoch: 1,
            feature_group: 1,
            record,
            online: true,
            offline: true,
            row: "row".into(),
            kind: Some(granary_proto::internal::write::Kind::Put(Default::default())),
            ..Write::default()
        };
        let command =
            encode(Command::Write(WriteBatch { stamp: now_ms * 1_000_000, writes: vec![put], change_log_budget: 0 }));
        store.apply(index, &command).expect("applied");
        if second % 3 == 1 {
            let mut body = Vec::new();
            store.pin_snapshot().and_then(|state| state.export_to(&mut body)).expect("exported");
            let part = |body: Vec<u8>, is_last| Ok(BasePart { index, taken_at_ms: now_ms, body: body.into(), is_last });
            let parts = stream::iter([part(Vec::new(), false), part(body, false), part(Vec::new(), true)]).boxed();
            archive.put_base(&runtime, Base::after(&manifest, STREAM, 0), parts).await.expect("stored");
        }
        let (state_hash, change_log_digest) = (u128_to_wire(store.status().state_hash), u128_to_wire(0));
        let digest = StateDigest {
            index,
            state_hash,
            change_log_digest,
            next_sequence: index,
            last_stamp: now_ms * 1_000_000,
            recent_writes: second,
        };
        let log = manifest.shards.entry(STREAM).or_default();
        (log.last.index, log.pending) = (index, vec![command]);
        log.point =
            Some(RestorePoint { index, complete_at_ms: now_ms, digest: Some(digest), ..RestorePoint::default() });
        archive.append(&runtime, &mut manifest).await.expect("stored");
    }
    archive
}

async fn cells_at(archive: &Archive, at_ms: Option<u64>) -> Result<u64, Error> {
    let (at, directory) = (at_ms.map(|ms| WriteStamp(ms * 1_000_000)), tempfile::tempdir()?);
    let plan = ReplayPlan::new(&mut Inventory::read(archive).await?, at, &|_| true, directory.path()).await?;
    Ok(Arc::new(plan).replay_all(&Runtime::system()).await?.0)
}

async fn objects(archive: &Archive) -> Vec<(Path, Bytes)> {
    let read = async |path: Path| Ok((path.clone(), archive.store.get(&path).await?.bytes().await?));
    archive.store.list(None).and_then(|object| read(object.location)).try_collect().await.expect("read")
}

#[tokio::test]
async fn without_any_one_object_a_moment_is_right_or_refused_and_listed_moments_are_restored() {
    let archive = six_seconds().await;
    for (path, bytes) in objects(&archive).await {
        archive.store.delete(&path).await.expect("deleted");
        let periods = Inventory::read(&archive).await.expect("listed").periods().await.expect("read");
        assert!(!periods.is_empty(), "{path}");
        for at_ms in (500..=6_500).step_by(500) {
            let is_listed = periods.iter().any(|period| (period.from_ms..=period.until_ms).contains(&at_ms));
            match cells_at(&archive, Some(at_ms)).await {
                Ok(cells) => assert_eq!(cells, at_ms / 1_000, "{path} {at_ms}"),
                Err(error) => {
                    assert!(matches!(error, Error::NotRestorable { .. }) && !is_listed, "{path} {at_ms}: {error}")
                }
            }
        }
        archive.store.put(&path, bytes.into()).await.expect("stored");
    }
}

#[tokio::test]
async fn every_changed_byte_and_every_other_length_is_damage() {
    let archive = six_seconds().await;
    let base = archive.bases().await.expect("listed").pop_last().expect("a base");
    let is_checked = |path: &Path| [archive.base_path(&base), archive.path(LOG, 5)].contains(path);
    for (path, intact) in objects(&archive).await.into_iter().filter(|(path, _)| is_checked(path)) {
        let flipped = |at: usize| [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat();
        let changes = (0..intact.len()).flat_map(|at| [flipped(at), intact[..at].to_vec()]);
        for changed in changes.chain([[&intact[..], b"x"].concat()]) {
            archive.store.put(&path, changed.into()).await.expect("stored");
            let read = archive.check_base(base).await.and(archive.read_log(5).await);
            assert!(matches!(read, Err(Error::Damaged { .. })), "{path}: {read:?}");
        }
        archive.store.put(&path, intact.into()).await.expect("stored");
    }
}

#[tokio::test]
async fn a_state_that_differs_from_the_replica_is_refused() {
    let archive = six_seconds().await;
    let mut head = archive.read_manifest(6).await.expect("read");
    let reported = head.shards.get_mut(&STREAM).and_then(|log| log.point.as_mut()?.digest.as_mut());
    reported.expect("a digest").state_hash = u128_to_wire(1);
    archive.append(&Runtime::system(), &mut head).await.expect("stored");
    assert!(matches!(cells_at(&archive, None).await, Err(Error::Diverged { .. })));
}

/// With `GRANARY_UPDATE=1`, writes the files of a new format. Those of released formats must stay.
#[tokio::test]
async fn the_stored_backup_of_format_1_is_restored() {
    let files = LocalFileSystem::new_with_prefix(concat!(env!("CARGO_MANIFEST_DIR"), "/tests")).expect("the directory");
    if std::env::var_os("GRANARY_UPDATE").is_some() {
        for (path, bytes) in objects(&six_seconds().await).await {
            files.put(&format!("format-1/{path}").into(), bytes.into()).await.expect("written");
        }
    }
    let archive = Repository::new(Arc::new(files), "format-1".into(), Default::default()).archive(1, STREAM.cluster);
    assert_eq!((cells_at(&archive, Some(3_000)).await.ok(), cells_at(&archive, None).await.ok()), (Some(3), Some(6)));
}

#[tokio::test]
async fn a_missing_list_of_erasures_is_noticed() {
    let repository = Repository::new(Arc::new(InMemory::new()), Path::default(), Default::default());
    for count in 1..=2 {
        let added = repository.add_erasures(0, FeatureGroupId(1), &[("r".to_owned(), WriteStamp(count))]).await;
        assert_eq!(added.ok(), Some(count));
    }
    assert_eq!(repository.erasures(1..=1).await.expect("read").last_stamp(), 2, "the catalog may be behind");
    assert!(matches!(repository.erasures(1..=3).await, Err(Error::NotRestorable { .. })));
}

#[tokio::test]
async fn a_process_without_a_key_notices_the_data_key_of_another_process() {
    let (store, file) = (Arc::new(InMemory::new()), tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(file.path(), "A".repeat(43) + "=").expect("written");
    let plain = Repository::new(store.clone(), Path::default(), WrappingKeys::default());
    assert_eq!(plain.use_current_key().await.ok(), Some(None));
    assert!(plain.keys.refresh().await.is_ok());
    let keys = WrappingKeys { key_file: Some(file.path().to_owned()), ..WrappingKeys::default() };
    Repository::new(store, Path::default(), keys).use_current_key().await.expect("a data key");
    assert!(matches!(plain.keys.refresh().await, Err(Error::Key(_))));
}

#[test]
fn a_month_of_bases_always_covers_seven_days_and_stays_bounded() {
    for hours_between_bases in [1, 5, 23, 24] {
        let mut bases = BTreeSet::new();
        for hour in 0..30 * 24 {
            let log = ShardLog { point: Some(RestorePoint::default()), ..ShardLog::default() };
            let (mut head, now_ms) =
                (Manifest { number: hour, shards: [(STREAM, log)].into(), ..Manifest::default() }, hour * HOUR_MS);
            bases.extend(
                (hour % hours_between_bases == 0)
                    .then(|| Base { taken_at_ms: now_ms, ..Base::after(&head, STREAM, 0) }),
            );
            head.number += 1;
            bases = Retention { settings: Settings::default(), now_ms, head, discard_before: 0, damaged: Vec::new() }
                .kept(&bases);
            let oldest_hours = hour - bases.first().expect("a base").taken_at_ms / HOUR_MS;
            assert!((hour.min(7 * 24)..9 * 24).contains(&oldest_hours), "{hours_between_bases} {hour}");
            assert!(bases.len() <= if hour <= 24 { 3 } else { 10 }, "{hours_between_bases} {hour}");
        }
    }
}
