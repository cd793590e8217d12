//! Tests of the meta group's state machine, command by command.

use std::collections::BTreeSet;

use granary_catalog::{CatalogState, UnknownCommand, check_new};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Outcome;
use granary_proto::internal::{Catalog, CreateGroup, DropGroup, MetaCommand, SetWarehouse};
use granary_proto::v1;
use granary_types::{Epoch, FeatureGroupId, FeatureGroupStatus, NodeId};

use crate::commands::{CLUSTER, Meta, NOW_MS, create_at, delete, feature, online, register, shards, with_offline};

#[test]
fn an_unknown_command_stops_the_replica_and_changes_nothing() {
    let mut state = CatalogState::new(CLUSTER);
    assert_eq!(state.apply(9, &MetaCommand { command: None }), Err(UnknownCommand { index: 9 }));
    assert_eq!(state, CatalogState::new(CLUSTER));
}

#[test]
fn a_node_registers_once_and_can_change_its_address() {
    let mut meta = Meta::new();
    assert_eq!(meta.kind(register(0, 7, "a:1")), Ok(Outcome::Node(100)));
    assert_eq!(meta.kind(register(0, 7, "a:1")), Ok(Outcome::Node(100)));
    assert_eq!(meta.kind(register(100, 7, "b:1")), Ok(Outcome::Node(100)));
    let view = meta.state.view();
    assert_eq!(view.nodes().len(), 1);
    assert_eq!(view.node_address(NodeId(100)), Some("b:1"));
}

/// Founding nodes have their ids before there is a meta group, and register in any order. A node that joins meanwhile
/// must not get the id of a founding node that has not started yet.
#[test]
fn node_ids_are_never_shared() {
    let mut meta = Meta::new();
    assert_eq!(meta.kind(register(1, 10, "a:1")), Ok(Outcome::Node(1)));
    assert_eq!(meta.kind(register(0, 40, "d:1")), Ok(Outcome::Node(100)));
    assert_eq!(meta.kind(register(3, 30, "c:1")), Ok(Outcome::Node(3)));
    assert_eq!(meta.kind(register(2, 20, "b:1")), Ok(Outcome::Node(2)));
    assert_eq!(meta.kind(register(0, 50, "e:1")), Ok(Outcome::Node(101)));

    // The id of a founding node with another disk, a known node with another id, and an id that was never assigned.
    assert_eq!(meta.kind(register(3, 31, "c:1")), Err("invalid".to_owned()));
    assert_eq!(meta.kind(register(5, 30, "c:1")), Err("invalid".to_owned()));
    assert_eq!(meta.kind(register(102, 60, "f:1")), Err("invalid".to_owned()));
    assert_eq!(meta.kind(register(u64::MAX, 60, "f:1")), Err("invalid".to_owned()));
    assert_eq!(meta.kind(register(0, 60, "")), Err("invalid".to_owned()));
    assert_eq!(meta.kind(register(0, 60, "f :1")), Err("invalid".to_owned()));
    assert_eq!(meta.state.view().nodes().len(), 5);
}

#[test]
fn shards_are_created_once() {
    let mut meta = Meta::of_three_nodes();
    assert_eq!(meta.kind(shards(0, 3)), Err("invalid".to_owned()));
    assert_eq!(meta.kind(shards(u32::MAX, 3)), Err("invalid".to_owned()));
    assert_eq!(meta.kind(shards(4, 0)), Err("invalid".to_owned()));
    assert_eq!(meta.kind(shards(4, 4)), Err("invalid".to_owned()));
    assert!(meta.state.view().shards().is_empty());
    assert!(meta.state.view().slot_table().is_none());

    assert_eq!(meta.kind(shards(4, 3)), Ok(Outcome::Done(true)));
    let laid_out = meta.state.view();
    assert_eq!(meta.kind(shards(4, 3)), Ok(Outcome::Done(true)));
    assert_eq!(meta.kind(shards(5, 3)), Err("in_use".to_owned()));
    assert_eq!(meta.kind(shards(4, 1)), Err("in_use".to_owned()));
    assert_eq!(meta.state.view().shards(), laid_out.shards());

    let replicas: Vec<_> = laid_out.shards().iter().flat_map(|shard| &shard.replicas).collect();
    let ids: BTreeSet<_> = replicas.iter().map(|entry| entry.replica).collect();
    assert_eq!((replicas.len(), ids.len()), (12, 12));
    for shard in laid_out.shards() {
        assert_eq!(shard.replicas.iter().map(|entry| entry.node).collect::<BTreeSet<_>>().len(), 3);
        assert_eq!((shard.stream.cluster, shard.stream.shard, shard.stream.incarnation), (CLUSTER, shard.id, 1));
    }
    let table = laid_out.slot_table().expect("there are shards");
    assert!(table.iter().all(|(_, _, epoch)| epoch == Epoch(1)));
    assert_eq!(table.counts().into_values().collect::<Vec<_>>(), [1024; 4]);
}

#[test]
fn a_node_that_lost_its_disk_gets_no_replicas() {
    let mut meta = Meta::of_three_nodes();
    assert_eq!(meta.kind(register(0, 99, "n2:2")), Ok(Outcome::Node(100)));
    assert_eq!(meta.kind(shards(2, 4)), Err("invalid".to_owned()));
    assert_eq!(meta.kind(shards(2, 3)), Ok(Outcome::Done(true)));
    let view = meta.state.view();
    let hosts: BTreeSet<_> = view.shards().iter().flat_map(|shard| &shard.replicas).map(|entry| entry.node.0).collect();
    assert_eq!(hosts, BTreeSet::from([1, 3, 100]));
}

#[test]
fn a_group_is_created_as_requested() {
    let mut meta = Meta::new();
    let group = meta.create(create_at(with_offline("Pay-ments"), NOW_MS)).expect("a good request");
    assert_eq!((group.id, group.schema_version), (1, 1));
    assert_eq!((group.created_at_ms, group.updated_at_ms), (NOW_MS, NOW_MS));
    assert_eq!(group.tags["team"], "risk");
    let offline = group.offline.as_ref().expect("it has an offline store");
    let resolved = "s3://granary/store/123456789012/sagemaker/eu-central-1/offline-store/Pay-ments-1714979289/data";
    assert_eq!(offline.resolved_uri, resolved);
    assert_eq!(offline.data_catalog.as_ref().expect("a table is made").table, "pay_ments_1714979289");
    let view = meta.state.view();
    let spec = view.group("Pay-ments").expect("it is there");
    assert_eq!(granary_proto::convert::feature_group_to_wire(spec), group);
}

#[test]
fn a_name_is_taken_until_its_group_is_deleted() {
    let mut meta = Meta::new();
    meta.create(create_at(online("a"), NOW_MS)).expect("the name is free");
    let text = "feature group \"a\" exists already: choose another name";
    let refused = meta.create(create_at(online("a"), NOW_MS + 1_000));
    assert_eq!(refused, Err(("in_use".to_owned(), text.to_owned())));

    assert_eq!(meta.kind(delete("a")), Ok(Outcome::Done(true)));
    assert_eq!(meta.kind(delete("a")), Err("not_found".to_owned()));
    assert_eq!(meta.create(create_at(online("a"), NOW_MS)).expect("the name is free again").id, 2);

    let view = meta.state.view();
    assert_eq!(view.group("a").expect("the second").id, FeatureGroupId(2));
    let deleted = view.group_by_id(FeatureGroupId(1)).expect("the first is kept");
    assert_eq!((deleted.status, deleted.updated_at_ms), (FeatureGroupStatus::Deleted, NOW_MS + 5_000));
    assert_eq!(view.groups().len(), 1);
}

#[test]
fn a_job_raises_the_token_only_of_the_present_warehouse() {
    let mut meta = Meta::new();
    let set = |previous: &str, location: &str, token| {
        Command::SetWarehouse(SetWarehouse {
            location: location.to_owned(),
            previous: previous.to_owned(),
            token,
            ..SetWarehouse::default()
        })
    };
    for (command, token) in [(set("", "a", 1), 1), (set("a", "a", 3), 3), (set("a", "a", 2), 3), (set("a", "b", 9), 9)]
    {
        meta.apply(command).expect("it names the present warehouse");
        assert_eq!(meta.state.view().warehouse.as_ref().map(|it| it.token), Some(token));
    }
    assert_eq!(meta.kind(set("a", "a", 10)), Err("in_use".to_owned()), "the job was paused during the move");
}

#[test]
fn the_oldest_names_of_training_sets_are_forgotten_first() {
    let (mut meta, location) = (Meta::new(), "a".to_owned());
    let training_sets = (0..2_001).map(|number| (format!("set-{}", 9_999 - number), number)).collect();
    meta.apply(Command::SetWarehouse(SetWarehouse { location, training_sets, ..SetWarehouse::default() }))
        .expect("it is valid");
    let restarted = CatalogState::from_wire(&meta.state.to_wire()).expect("a snapshot");
    let sets = restarted.view().warehouse.expect("a warehouse").training_sets;
    assert_eq!((sets.len(), sets.values().min()), (2_000, Some(&1)));
}

#[test]
fn a_witness_only_rises_and_leaves_with_its_group_which_an_adopted_backup_brings_back() {
    let (mut meta, id) = (Meta::new(), FeatureGroupId(1));
    let set =
        |change| Command::SetWarehouse(SetWarehouse { location: "a".to_owned(), previous: "a".to_owned(), ..change });
    let changed_at = |changed_at_us| {
        let witness = granary_proto::internal::TableWitness { changed_at_us, retention_seconds: 0 };
        set(SetWarehouse { witnesses: [(id.0, witness)].into(), ..SetWarehouse::default() })
    };
    let recorded = |meta: &Meta| {
        let restarted = CatalogState::from_wire(&meta.state.to_wire()).expect("a snapshot");
        restarted.view().warehouse.expect("a warehouse").witness(id).changed_at_us
    };
    meta.create(create_at(online("a"), NOW_MS)).expect("the name is free");
    let restored_groups = meta.state.to_wire().feature_groups;
    let adopt = set(SetWarehouse { restored_groups, ..SetWarehouse::default() });
    for command in [changed_at(5), changed_at(4), adopt.clone(), delete("a")] {
        meta.apply(command).expect("it is valid");
        assert_eq!((recorded(&meta), meta.state.view().is_dropped(id)), (5, false));
    }
    for is_complete in [false, true] {
        meta.apply(Command::DropFeatureGroup(DropGroup { feature_group: id.0, is_complete })).expect("it is deleted");
    }
    meta.apply(changed_at(6)).expect("it is ignored");
    assert_eq!((recorded(&meta), meta.state.view().deleted_groups().len()), (0, 0));
    meta.apply(adopt).expect("it is valid");
    assert!(meta.state.view().is_dropped(id) && meta.state.view().deleted_groups().len() == 1);
}

#[test]
fn only_a_deleted_group_is_dropped_and_in_two_steps() {
    let (mut meta, id) = (Meta::new(), FeatureGroupId(1));
    let drop = |is_complete| Command::DropFeatureGroup(DropGroup { feature_group: id.0, is_complete });
    meta.create(create_at(online("a"), NOW_MS)).expect("the name is free");
    assert_eq!(meta.kind(drop(false)), Err("in_use".to_owned()));
    meta.apply(delete("a")).expect("it is there");
    assert_eq!(meta.kind(drop(true)), Err("in_use".to_owned()));
    assert!(!meta.state.view().is_dropped(id));
    for (is_complete, listed) in [(false, 1), (false, 1), (true, 0), (true, 0), (false, 0)] {
        meta.apply(drop(is_complete)).expect("each step can be repeated");
        let view = meta.state.view();
        assert!(view.is_dropped(id) && !view.is_dropped(FeatureGroupId(2)));
        assert_eq!(view.deleted_groups_named("A").len(), listed);
        assert_eq!(CatalogState::from_wire(&meta.state.to_wire()).as_ref(), Ok(&meta.state));
    }
    assert_eq!(meta.create(create_at(online("a"), NOW_MS)).expect("the name is free").id, 2);
}

#[test]
fn invalid_groups_are_rejected_and_use_no_id() {
    let change = |change: fn(&mut v1::CreateFeatureGroupRequest)| {
        let mut request = online("a");
        change(&mut request);
        CreateGroup { request: Some(request), now_ms: NOW_MS, ..Default::default() }
    };
    let mut meta = Meta::new();
    for bad in [
        CreateGroup::default(),
        change(|request| request.name = "a.b".to_owned()),
        change(|request| request.features.clear()),
        change(|request| request.features.push(feature("Amount", v1::FeatureType::String))),
        change(|request| request.features.push(feature("is_deleted", v1::FeatureType::String))),
        change(|request| request.features.push(feature("x", v1::FeatureType::Unspecified))),
        change(|request| request.record_identifier_feature = "nobody".to_owned()),
        change(|request| request.event_time_feature = "amount".to_owned()),
        change(|request| request.online = None),
        // An offline store that was not resolved, and one that leaves its root.
        change(|request| request.offline = Some(v1::OfflineConfig::default())),
        CreateGroup {
            resolved_uri: "s3://b/../../etc/data".to_owned(),
            ..change(|request| {
                request.offline = Some(v1::OfflineConfig::default());
            })
        },
    ] {
        let rejected = meta.kind(Command::CreateFeatureGroup(bad.clone()));
        assert_eq!(rejected, Err("invalid".to_owned()), "{bad:?}");
    }
    assert_eq!(meta.create(create_at(online("a"), NOW_MS)).expect("a good request").id, 1);
}

/// So a rule can be added, and a group that was accepted before still gets its id wherever the command is applied again.
#[test]
fn rules_for_new_groups_are_checked_before_they_are_proposed() {
    let throughput = v1::Throughput { mode: "Provisioned".to_owned(), read_units: Some(1), write_units: None };
    let tags = (0..51).map(|n| (format!("k{n}"), String::new())).collect();
    let mut by_numbers = with_offline("c");
    by_numbers.offline.as_mut().expect("it has one").table_format = "Iceberg".to_owned();
    // Its event time is Fractional.
    let odd = [
        v1::CreateFeatureGroupRequest { throughput: Some(throughput), ..online("a") },
        v1::CreateFeatureGroupRequest { tags, ..online("b") },
        by_numbers,
    ];
    let mut meta = Meta::new();
    for (id, request) in (1..).zip(odd) {
        let create = create_at(request, NOW_MS);
        assert!(check_new(&create).is_err(), "{create:?}");
        let group = meta.create(create).expect("apply takes it");
        assert_eq!(group.id, id);
        let loaded = granary_proto::convert::feature_group_from_wire(&group).expect("it is loaded");
        assert!(!loaded.is_iceberg());
    }
    assert_eq!(check_new(&create_at(online("d"), NOW_MS)).map(|group| group.name), Ok("d".to_owned()));
}

/// Location and table name only contain the second of creation. Without a check, a second group in the same second
/// would write into the first one's table.
#[test]
fn groups_never_share_an_offline_location() {
    let mut meta = Meta::new();
    meta.create(create_at(with_offline("a-b"), NOW_MS)).expect("the place is free");
    meta.apply(delete("a-b")).expect("it is there");
    let kind =
        |result: Result<v1::FeatureGroup, (String, String)>| result.map(|group| group.id).map_err(|(kind, _)| kind);
    assert_eq!(kind(meta.create(create_at(with_offline("a-b"), NOW_MS + 1))), Err("unavailable".to_owned()));
    // Another directory with the same table.
    assert_eq!(kind(meta.create(create_at(with_offline("a_b"), NOW_MS + 1))), Err("unavailable".to_owned()));
    assert_eq!(kind(meta.create(create_at(with_offline("a-b"), NOW_MS + 1_000))), Ok(2));
}

#[test]
fn a_table_name_belongs_to_one_live_group() {
    let named = |name: &str, associate: bool| {
        let table = v1::DataCatalog { table: "Mine".to_owned(), ..Default::default() };
        let mut request = with_offline(name);
        let offline = request.offline.as_mut().expect("it has an offline store");
        offline.data_catalog = Some(table);
        offline.disable_glue_table_creation = associate;
        create_at(request, NOW_MS)
    };
    let mut meta = Meta::new();
    meta.create(named("a", false)).expect("the table is free");
    assert_eq!(meta.create(named("b", false)).map_err(|(kind, _)| kind), Err("in_use".to_owned()));
    assert_eq!(meta.create(named("c", true)).map_err(|(kind, _)| kind), Err("in_use".to_owned()));
    meta.apply(delete("a")).expect("it is there");
    meta.create(named("d", false)).expect("the table is free again");
}

#[test]
fn the_catalog_fits_in_one_message() {
    let mut meta = Meta::new();
    let parameters = (0..25).map(|key| (key.to_string(), "x".repeat(255))).collect();
    let described = v1::Feature { parameters, ..feature("", v1::FeatureType::String) };
    let outcomes = ["a", "b", "c"].map(|name| {
        let mut request = online(name);
        request.features.extend((0..2_000).map(|it| v1::Feature { name: format!("f{it}"), ..described.clone() }));
        meta.create(create_at(request, NOW_MS)).err().map(|(kind, _)| kind)
    });
    assert_eq!(outcomes, [None, None, Some("limit_exceeded".to_owned())]);
}

#[test]
fn no_single_text_can_fill_the_catalog() {
    let fields: [fn(&mut v1::CreateFeatureGroupRequest) -> &mut String; 4] = [
        |it| &mut it.description,
        |it| &mut it.role_arn,
        |it| it.tags.entry("team".to_owned()).or_default(),
        |it| &mut it.offline.get_or_insert_default().kms_key_id,
    ];
    for field in fields {
        let mut request = online("a");
        *field(&mut request) = "x".repeat(4_097);
        let (_, message) = Meta::new().create(create_at(request, NOW_MS)).expect_err("too long");
        assert!(message.ends_with("at most 4096 characters"), "{message}");
    }
}

#[test]
fn an_inconsistent_message_is_rejected() {
    let mut meta = Meta::of_three_nodes();
    meta.apply(shards(2, 3)).expect("three nodes");
    meta.create(create_at(online("a"), NOW_MS)).expect("a good request");
    let good = meta.state.to_wire();
    assert_eq!(CatalogState::from_wire(&good).as_ref(), Ok(&meta.state));

    let changes: [fn(&mut Catalog); 12] = [
        |catalog| catalog.cluster.clear(),
        |catalog| catalog.nodes.push(catalog.nodes[0].clone()),
        |catalog| catalog.nodes[1].uuid = catalog.nodes[0].uuid.clone(),
        |catalog| catalog.next_node = 3,
        |catalog| catalog.next_replica = 6,
        |catalog| catalog.next_feature_group = 1,
        |catalog| catalog.feature_groups.push(catalog.feature_groups[0].clone()),
        |catalog| catalog.feature_groups.push(v1::FeatureGroup { id: 2, ..catalog.feature_groups[0].clone() }),
        |catalog| catalog.slot_shards.truncate(4095),
        |catalog| catalog.slot_shards[4] = 3,
        |catalog| catalog.shards.truncate(1),
        |catalog| catalog.shards[0].stream = None,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut bad = good.clone();
        change(&mut bad);
        if number == 7 {
            bad.next_feature_group = 3;
        }
        assert!(CatalogState::from_wire(&bad).is_err(), "change {number}");
    }
}
