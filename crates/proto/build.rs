//! Generates Rust code from the `.proto` files, without an installed protoc.
//!
//! One pass generates messages and clients, a second one the server traits. Server traits return responses made of
//! stored rows as bytes that are encoded already (`src/encoded_message.rs`), and take puts as undecoded bytes
//! (`src/raw_message.rs`). Columns of numbers and the results of reads have message types of their own
//! (`src/packed_fixed64.rs`, `src/row_result.rs`).

use std::path::{Path, PathBuf};

use prost_build::{Service, ServiceGenerator};

/// Services that tests fake in part. The methods of their server traits answer `UNIMPLEMENTED` by default, so their
/// real servers deny `clippy::missing_trait_methods`.
const FAKED: [&str; 4] = ["ChangeLog", "FeatureStore", "Meta", "Shard"];

/// Responses of `granary.v1.FeatureStore` that the server returns as `EncodedMessage`.
const ENCODED: [&str; 3] = ["GetRecordResponse", "BatchGetRecordResponse", "ScanRecordsResponse"];

/// Requests of `granary.v1.FeatureStore` that the server takes as `RawMessage`.
const RAW: [&str; 2] = ["PutRecordRequest", "BatchWriteRecordRequest"];

/// Messages of `granary.v1` that the command line prints as JSON, field by field.
const SERIALIZED: [&str; 37] = [
    "AcceptDataLossResponse",
    "DefinitionChange",
    "DefinitionPlan",
    "FeatureUsage",
    "FeatureViewStatus",
    "GroupUsage",
    "PrincipalUsage",
    "Baseline",
    "Drift",
    "RecordTimes",
    "ServedFreshness",
    "Logging",
    "Skew",
    "SkewCause",
    "SkewReport",
    "Lineage",
    "LineageEdge",
    "LineageNode",
    "ListViewRunsResponse",
    "LostEvents",
    "OptimizeResponse",
    "PurgeReceipt",
    "RevertChange",
    "RevertResponse",
    "RunRange",
    "RunsResponse",
    "SourcePartition",
    "SourceReplay",
    "SourceRun",
    "TimestampRange",
    "VacuumResponse",
    "ValueChange",
    "VerifyFeatureViewResponse",
    "VerifyTableResponse",
    "ViewDifference",
    "ViewRun",
    "ViewVersion",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new("../../proto");
    let files = [
        "feast/serving/ServingService.proto",
        "feast/types/Value.proto",
        "granary/v1/access.proto",
        "granary/v1/feature_store.proto",
        "granary/v1/jobs.proto",
        "granary/v1/query.proto",
        "granary/v1/quotas.proto",
        "granary/v1/sources.proto",
        "granary/internal/v1/transport.proto",
        "granary/internal/v1/shard.proto",
        "granary/internal/v1/consensus.proto",
        "granary/internal/v1/catalog.proto",
        "granary/internal/v1/admin.proto",
        "granary/internal/v1/backup.proto",
        "granary/internal/v1/event.proto",
        "granary/internal/v1/job.proto",
        "granary/internal/v1/join.proto",
        "granary/internal/v1/source.proto",
        "granary/internal/v1/statistics.proto",
        "granary/internal/v1/usage.proto",
        "granary/internal/v1/v12.proto",
        "granary/internal/v1/view.proto",
        "granary/internal/v1/write.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={}", root.join(file).display());
    }
    let descriptors = protox::compile(files, [root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let mut messages = tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".feast")
        .btree_map(".granary.v1.ViewRun")
        .btree_map(".granary.internal.v1.Catalog")
        .btree_map(".granary.internal.v1.ClosedHistories")
        .btree_map(".granary.internal.v1.SetWarehouse")
        .btree_map(".granary.internal.v1.SourceInheritance")
        .btree_map(".granary.internal.v1.StatisticsManifest")
        .btree_map(".granary.internal.v1.TrainingSample")
        .btree_map(".granary.internal.v1.Cut")
        .btree_map(".granary.internal.v1.PartitionState")
        .btree_map(".granary.internal.v1.ReplayWatch")
        .btree_map(".granary.internal.v1.RepairProgress")
        .btree_map(".granary.internal.v1.ViewReply")
        .btree_map(".granary.internal.v1.ViewsState")
        .boxed(".granary.internal.v1.MetaCommand.command.begin_restore")
        .boxed(".granary.internal.v1.MetaCommand.command.set_serving_log")
        .boxed(".granary.internal.v1.MetaCommand.command.define_source")
        .boxed(".granary.internal.v1.Write.kind.restore")
        .boxed(".granary.internal.v1.Write.kind.v12")
        .boxed(".granary.v1.FeatureGroup.serving_log")
        .boxed(".granary.v1.FeatureGroup.rejected_messages")
        .message_attribute(".granary.internal.v1.RowDetails", "#[derive(Eq, Hash)]")
        .build_server(false)
        .codec_path("crate::codec::Codec")
        .extern_path(".granary.internal.v1.RowResult", "crate::internal::RowResult")
        .extern_path(".granary.v1.Doubles", "crate::PackedFixed64<f64>")
        .extern_path(".granary.v1.Integers", "crate::PackedFixed64<i64>");
    for name in SERIALIZED {
        messages = messages.message_attribute(format!(".granary.v1.{name}"), "#[derive(serde::Serialize)]");
    }
    messages.compile_fds(descriptors.clone())?;

    let servers = out.join("servers");
    std::fs::create_dir_all(&servers)?;
    let mut config = prost_build::Config::new();
    config
        .service_generator(Box::new(Servers))
        .extern_path(".granary.v1", "crate::v1")
        .extern_path(".granary.internal.v1", "crate::internal")
        .extern_path(".feast.serving", "crate::feast::serving")
        .extern_path(".feast.types", "crate::feast::types");
    for name in ENCODED {
        config.extern_path(format!(".granary.v1.{name}"), format!("crate::EncodedMessage<crate::v1::{name}>"));
    }
    for name in RAW {
        config.extern_path(format!(".granary.v1.{name}"), format!("crate::RawMessage<crate::v1::{name}>"));
    }
    Ok(config.out_dir(servers).compile_fds(descriptors)?)
}

/// Generates the server traits, with default methods for the services in [`FAKED`].
struct Servers;

impl ServiceGenerator for Servers {
    fn generate(&mut self, service: Service, code: &mut String) {
        tonic_prost_build::configure()
            .build_client(false)
            .codec_path("crate::codec::Codec")
            .generate_default_stubs(FAKED.contains(&service.name.as_str()))
            .service_generator()
            .generate(service, code);
    }
}
