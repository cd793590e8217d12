"""The warehouse on emulators of Google Cloud Storage and of Azure's blobs, and long downloads with a profile of AWS."""

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess

import pytest
from google_xml_api import GoogleXmlApi
from links import SlowLink
from object_stores import ADMIN, BUCKET, Moto
from servers import Server, free_ports, wait_until

# The account that Azurite documents.
AZURITE_KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="


@contextlib.contextmanager
def emulator(name, port, *arguments):
    program = shutil.which(name)
    assert program, f"no `{name}` in PATH: `.ci/cached emulators` installs it"
    with subprocess.Popen(
        [program, *map(str, arguments)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as process:
        try:
            wait_until(lambda: socket.socket().connect_ex(("127.0.0.1", port)) == 0, 60, f"{name} listens")
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def google(directory, port):
    (directory / "buckets" / BUCKET).mkdir(parents=True)
    with emulator(
        "fake-gcs-server",
        port,
        "-scheme=http",
        "-host=127.0.0.1",
        f"-port={port}",
        "-backend=memory",
        f"-public-host=127.0.0.1:{port}",
        f"-data={directory / 'buckets'}",
    ):
        with GoogleXmlApi(port) as api:
            account = {
                "gcs_base_url": f"http://127.0.0.1:{api.port}",
                "disable_oauth": True,
                "client_email": "",
                "private_key": "",
                "private_key_id": "",
            }
            yield "gs", {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account), "GOOGLE_ALLOW_HTTP": "true"}


@contextlib.contextmanager
def azure(directory, port):
    from azure.storage.blob import BlobServiceClient

    with emulator(
        "azurite-blob",
        port,
        "--blobHost=127.0.0.1",
        f"--blobPort={port}",
        "--inMemoryPersistence",
        "--disableTelemetry",
        "--skipApiVersionCheck",
    ):
        endpoint = f"http://127.0.0.1:{port}/devstoreaccount1"
        BlobServiceClient(endpoint, {"account_name": "devstoreaccount1", "account_key": AZURITE_KEY}).create_container(
            BUCKET
        )
        yield (
            "az",
            {
                "AZURE_STORAGE_ENDPOINT": endpoint,
                "AZURE_STORAGE_ACCOUNT_NAME": "devstoreaccount1",
                "AZURE_STORAGE_ACCOUNT_KEY": AZURITE_KEY,
                "AZURE_ALLOW_HTTP": "true",
            },
        )


def create(server):
    server.output("feature-group", "create", "g", "--record-identifier=id", "--event-time=at", "--feature=text:String")


@pytest.mark.parametrize("cloud", [google, azure])
def test_history_maintenance_and_backup_work_across_a_kill(tmp_path, cloud):
    with cloud(tmp_path, free_ports(1)) as (scheme, environment):
        settings = {"object_store.url": f"{scheme}://{BUCKET}/granary", "compactor.flush_interval": "200ms"}
        with Server(tmp_path, settings, environment) as server:
            create(server)
            for key in "abc":
                server.output("put", "g", f"id={key}", "at=2026-01-01T00:00:00Z")
                server.rows("sql", "SELECT 1", "--wait")
            server.kill()
            server.start()
            assert server.granary("offline", "optimize", "g")["removed_files"] == 3
            assert server.granary("offline", "vacuum", "g", "--grace=0s")["files"] == 3
            assert server.granary("offline", "verify", "g")["files"] == 1
            assert server.rows("sql", "SELECT id FROM g ORDER BY id") == [{"id": key} for key in "abc"]
            wait_until(lambda: not server.status()["problems"], 60, "no problems")
            assert server.granary("backup", "verify")["is_newest_state_proven"]


def test_a_load_uses_a_profile_and_outlasts_the_timeout_of_a_request(tmp_path):
    store, chance = Moto(tmp_path), random.Random(1)
    try:
        rows = "".join(f"{key},2026-01-01T00:00:00Z,{chance.randbytes(500).hex()}\n" for key in range(4_000))
        store.s3.put_object(Bucket=BUCKET, Key="rows.csv", Body=f"id,at,text\n{rows}")
        with SlowLink(store.port, bytes_per_second=1_000_000) as link, Server(tmp_path) as server:
            create(server)
            (tmp_path / "config").write_text(f"[profile lake]\nregion=eu-west-1\nendpoint_url=http://{link.address}\n")
            (tmp_path / "credentials").write_text(
                "[lake]\naws_access_key_id={}\naws_secret_access_key={}\n".format(*ADMIN)
            )
            server.environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
                "AWS_PROFILE": "lake",
                "AWS_CONFIG_FILE": tmp_path / "config",
                "AWS_EC2_METADATA_DISABLED": "true",
                "AWS_SHARED_CREDENTIALS_FILE": tmp_path / "credentials",
                "AWS_TIMEOUT": "1s",
            }
            server.output("load", "g", f"s3://{BUCKET}/rows.csv")
            assert server.rows("sql", "SELECT count(*) AS n, sum(length(text)) AS len FROM g") == [
                {"n": 4_000, "len": 4_000_000}
            ]
    finally:
        store.kill()
