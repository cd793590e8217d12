"""Encryption at rest. One cluster gets a key, rotates it, loses its nodes, and is restored. The tests run in their order."""

import base64
import json
import os
import shutil
import types

import pyarrow as pa
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

import secured
from file_search import files_with, zstd
from restores import INVALID, PATIENCE, Ledger, Sites, files_of, flip_bit, kill, start
from servers import paused, wait_until

OLD_KEY, NEW_KEY = (base64.b64encode(os.urandom(32)).decode() for _ in range(2))
IDENTIFIER, VALUE = "771234567890123", "value-5c1e09d7"


@pytest.fixture(scope="module")
def story(tmp_path_factory):
    with Sites(tmp_path_factory.mktemp("sites")) as sites:
        site = sites("first", nodes=3, shards=1, settings={"node.snapshot_after_entries": 20}).create()
        key_file = sites.directory / "wrapping-keys"
        key_file.write_text(OLD_KEY)
        site.call("CreateFeatureGroup", **secured.definition("secrets"))
        yield types.SimpleNamespace(sites=sites, site=site, ledger=Ledger(), key_file=key_file)


def with_key(story, site):
    site.settings["encryption.key_file"] = site.environment["GRANARY__ENCRYPTION__KEY_FILE"] = str(story.key_file)
    return site


def write(story):
    """The known record goes into SSTables and the engine, and stays in the Raft log."""
    story.site.call("PutRecord", **secured.person("secrets", id=IDENTIFIER, city=VALUE))
    story.ledger.write_all(story.site)
    story.site.call("PutRecord", **secured.person("secrets", id=IDENTIFIER, city=VALUE))


def leaks(*directories):
    return [file for directory in directories for text in (IDENTIFIER, VALUE) for file in files_with(directory, text)]


def refused_start(node):
    before, logged = files_of(node.data_dir), len(node.log.read_text())
    assert node.spawn().process.wait(PATIENCE) != 0
    assert files_of(node.data_dir) == before
    return node.log.read_text()[logged:]


def create_with_online_key(site):
    request = secured.definition("keyed") | {"online": {"kms_key_id": "alias/online"}}
    answer = lambda: (it := site.online.outcome("CreateFeatureGroup", **request))[0] != "UNAVAILABLE" and it
    return wait_until(answer, PATIENCE, "an answer")


def replace_node(site, node):
    """Replaces a node, and waits until its replicas are repaired."""
    node.stop()
    shutil.rmtree(node.data_dir)
    node.start()
    is_expected = lambda problem: any(text in problem for text in ("not encrypted", "wrapping key", "backup"))
    wait_until(lambda: all(is_expected(it["problem"]) for it in site.status()["problems"]), PATIENCE, "a repair")


def wait_for_engines(site):
    replicas = lambda: [it for node in site.status()["nodes"] for it in node.get("replicas", []) if it["shard"]]
    wait_until(lambda: [it["engine_verified"] for it in replicas()] == [True] * 3, PATIENCE, "reads use the engines")


def decrypt(key, context, message):
    """By docs/reference/formats/encryption.md."""
    session = HKDF(SHA256(), 32, b"granary 1", b"session" + message[-20:-4]).derive(key)
    return AESGCM(session).decrypt(bytes(8) + message[-4:], message[:-20], context)


def test_without_a_key_the_search_finds_the_record_and_an_online_key_is_refused(story):
    site = story.site
    write(story)
    for place in ("raft/", ".sst", "sled/"):
        wait_until(lambda: any(place in file for file in leaks(site.nodes[0].data_dir)), PATIENCE, f"the record in {place}")
    wait_until(lambda: leaks(site.lake / "_granary/backup"), PATIENCE, "the record in the backup")
    code, message = create_with_online_key(site)
    assert code == "INVALID_ARGUMENT" and "does not encrypt" in message


def test_running_processes_without_a_key_stop_writing_the_backup_when_one_node_encrypts(story):
    site, value = story.site, "value-after-the-key"
    replace_node(with_key(story, site), site.nodes[0])
    site.call("PutRecord", **secured.person("secrets", id=1, city=value))
    is_leaked = lambda: files_with(site.lake / "_granary/backup", value)
    wait_until(lambda: is_leaked() or "the backup needs encryption.key_file" in str(site.status()), PATIENCE, "a refusal")
    assert not is_leaked()
    assert "needs encryption.key_file" in site.offline.granary("purge", "secrets", "--record=0", code=INVALID)
    assert not list(site.lake.glob("_granary/backup/erasures/*"))


def test_a_cluster_becomes_encrypted_by_replacing_its_nodes(story):
    site = with_key(story, story.site)
    kill(site.nodes[2], site.compactor, site.query)
    assert "encryption.allow_unencrypted" in refused_start(site.nodes[2])
    site.settings["encryption.allow_unencrypted"] = True
    start(site.nodes[2], site.compactor, site.query)
    plain = sorted(it["node"] for it in site.status()["nodes"] if it["address"] != site.nodes[0].address)
    site.connect().wait_for_advice("node {}, node {}".format(*plain), "encryption.md")
    for node in site.nodes[1:]:
        replace_node(site, node)
    site.wait_until_healthy()
    assert "not encrypted" in str(site.backup("status")["problems"])
    site.offline.granary("purge", "secrets", "--record=0", "--backups")
    assert site.backup("status")["problems"] == []
    assert create_with_online_key(site)[0] == "OK"


def test_no_file_of_a_killed_cluster_or_of_its_backup_has_the_record(story):
    site = story.site
    write(story)
    story.ledger.bulk_load(site, range(100, 600))
    story.ledger.check(site)
    wait_for_engines(site)
    kill(*site.processes)
    assert leaks(*(node.data_dir for node in site.nodes), site.lake / "_granary/backup") == []
    objects = [data for path, data in files_of(site.lake / "_granary/backup").items() if path.parent.name != "keys"]
    assert {data[:7] for data in objects if data} == {b"GRBKENC"}


def test_another_library_decrypts_a_snapshot_and_a_base(story):
    unwrap = lambda text: decrypt(base64.b64decode(OLD_KEY), b"data key", base64.b64decode(text))
    directory = story.site.nodes[0].data_dir
    key = unwrap(json.loads((directory / "identity.json").read_text())["data_key"]["ciphertext"])
    snapshot = next(directory.glob("shards/1-*/snapshots/*.snapshot")).read_bytes()
    assert decrypt(key, bytes(8), snapshot[:16_384 + 36]).startswith(b"granSNAP")
    key = unwrap(zstd(next(story.site.lake.glob("_granary/backup/keys/*-1")).read_bytes()[20:-12])[-92:])
    base, content = story.site.objects("bases")[-1], []
    rest = base.read_bytes()[16:]
    while length := int.from_bytes(rest[:4], "little"):
        content.append(zstd(decrypt(key, len(content).to_bytes(8, "big") + base.name.encode(), rest[12:12 + length])))
        rest = rest[12 + length:]
    assert VALUE.encode() in b"".join(content)


@pytest.mark.parametrize("keys, says", [(None, "needed_key=file:"), (NEW_KEY, "needed_key=file:"), ("short", "openssl rand")],
                         ids=["none", "wrong", "malformed"])
def test_without_its_key_nothing_starts_and_nothing_is_changed(story, keys, says):
    site = with_key(story, story.site)
    if keys:
        story.key_file.write_text(keys)
    else:
        del site.settings["encryption.key_file"], site.environment["GRANARY__ENCRYPTION__KEY_FILE"]
    before = files_of(site.lake / "_granary/backup")
    assert says in refused_start(site.nodes[0])
    assert says in site.backup("verify", code=INVALID)
    assert says in site.backup("salvage", site.nodes[0].data_dir, code=INVALID)
    assert files_of(site.lake / "_granary/backup") == before


def test_a_rotation_rewrites_no_data_and_the_status_shows_who_needs_the_old_key(story):
    site, bases = story.site, {path: path.read_bytes() for path in story.site.objects("bases")}
    story.key_file.write_text(f"{NEW_KEY}\n{OLD_KEY}\n")
    users = lambda: sorted(map(len, site.status()["wrapping_keys"].values()))
    start(*site.nodes[:2])
    wait_until(lambda: users() == [2, 2], PATIENCE, "a stopped node and the backup need the old key")
    start(site.nodes[2], *site.services)
    wait_until(lambda: users() == [4], PATIENCE, "one key")
    story.key_file.write_text(NEW_KEY)
    assert {path: path.read_bytes() for path in bases} == bases
    wait_for_engines(site)
    story.ledger.check(site.connect())
    flip_bit(next(site.lake.glob("_granary/backup/keys/*-1")))
    assert site.backup("verify")["is_newest_state_proven"]


def test_a_process_without_a_key_stores_no_records(story):
    site, stranger = story.site, story.site.add("node")
    kill(site.compactor, site.query)
    del site.settings["encryption.key_file"]
    stranger.spawn()
    start(site.compactor, site.query)
    wait_until(lambda: "a new node needs encryption.key_file" in stranger.log.read_text(), PATIENCE, "a refusal")
    site.wait_for_advice("the backup needs encryption.key_file", "")
    site.wait_for_advice("its purges and drops fail", "encryption.key_file")
    kill(stranger, site.query)
    outdated = story.sites.directory / "outdated-keys"
    outdated.write_text(OLD_KEY)
    site.query.start(f"--set=encryption.key_file={outdated}")
    site.wait_for_advice("lacks the wrapping key file:", "encryption.key_file")


def test_salvage_restore_and_clone_need_only_the_new_key(story):
    old = story.site
    kill(old.nodes[2])
    write(story)
    kill(*old.processes)
    assert any(shard["entries"] for shard in old.backup("salvage", old.nodes[0].data_dir)["shards"])
    plain = story.sites("plain").await_restore()
    assert "needed_key=file:" in plain.restore("--yes", code=INVALID)
    assert "not all nodes encrypt" in with_key(story, plain).restore("--yes", code=INVALID)
    for lake, flags in (("lake", []), ("copy", [f"--clone={old.lake.as_uri()}"])):
        new = with_key(story, story.sites(f"into-{lake}", lake=lake))
        new.await_restore().restore("--yes", *flags)
        story.ledger.check(new.serve())
        assert VALUE in str(new.get("secrets", IDENTIFIER))
        kill(*new.processes)
        assert leaks(new.directory, new.lake / "_granary/backup") == []


@pytest.mark.parametrize("role_with_key", [None, "query", "node"])
def test_the_spills_of_a_sort_have_its_values_only_without_a_key(tmp_path, monkeypatch, role_with_key):
    (tmp_path / "wrapping-keys").write_text(OLD_KEY)
    (temp := tmp_path / "temp").mkdir()
    monkeypatch.setenv("TMPDIR", str(temp))
    sql = f"SELECT value AS n, repeat('{VALUE}', 100) || value AS text FROM generate_series(1, 25000) ORDER BY n % 7, n"
    with secured.Cluster(tmp_path, ("node", "query")) as cluster:
        for process in cluster.of(role_with_key):
            process.settings["encryption.key_file"] = tmp_path / "wrapping-keys"
        cluster.start(cluster.authentication | {"query.memory_limit": "32MiB", "cluster.shards": 1, "cluster.replicas": 1})
        batches = cluster.query.client(cluster.admin).stream("Sql", [{"sql": sql}])
        rows = (n for it in batches for n in pa.ipc.open_stream(base64.b64decode(it["ipc"])).read_all()["n"].to_pylist())
        first = next(rows)
        with paused(cluster.query):
            assert sum(map(len, files_of(temp).values())) > 1 << 20 and bool(leaks(temp)) == (role_with_key is None)
        assert [first, *rows] == sorted(range(1, 25_001), key=lambda n: n % 7)
