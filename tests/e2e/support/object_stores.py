"""Servers that speak S3, each in a process of its own: SeaweedFS and moto."""

import json
import os
import shutil
import subprocess
import sys
import urllib.request

import boto3
import deltalake
from botocore.exceptions import BotoCoreError, ClientError
from servers import binary, free_ports, wait_until
from users import record

BUCKET = "lake"
KEYS = {"LAKE_KEY": "AKIATEST", "LAKE_SECRET": "secret"}
ADMIN = ("AKIAADMIN", "admin-secret")


class ObjectStore:
    """A server with one bucket. How it is started and how an outage is made differ."""

    def __init__(self, directory):
        self.directory = directory
        self.port = free_ports(9)
        self.more_ports = range(self.port + 1, self.port + 9)
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self.s3 = boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1",
                               aws_access_key_id=ADMIN[0], aws_secret_access_key=ADMIN[1])
        self.process = None
        self.start()
        self.s3.create_bucket(Bucket=BUCKET)

    def start(self):
        with open(self.directory / "server.log", "ab") as log:
            self.process = subprocess.Popen(self.command(), stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        wait_until(self.answers, 60, f"{self.endpoint} answers")

    def answers(self):
        assert self.process.poll() is None, "the object store ended"
        try:
            return self.s3.list_buckets()
        except (BotoCoreError, ClientError):
            return False

    def kill(self):
        self.process.kill()
        self.process.wait()

    def settings(self, **more):
        return {
            "object_store.url": f"s3://{BUCKET}/granary",
            "object_store.s3_endpoint": self.endpoint,
            "object_store.s3_region": "us-east-1",
            "object_store.s3_allow_http": "true",
            "object_store.s3_access_key_id": "env:LAKE_KEY",
            "object_store.s3_secret_access_key": "env:LAKE_SECRET",
            "compactor.flush_interval": "500ms",
            **more,
        }

    def events(self, location):
        """What another engine reads there through the same door, or nothing while there is no table."""
        options = {"AWS_ENDPOINT_URL": self.endpoint, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1",
                   "AWS_ACCESS_KEY_ID": KEYS["LAKE_KEY"], "AWS_SECRET_ACCESS_KEY": KEYS["LAKE_SECRET"]}
        try:
            table = deltalake.DeltaTable(location, storage_options=options)
        except deltalake.exceptions.TableNotFoundError:
            return []
        return [(row["user_id"], str(row["trips"])) for row in
                table.to_pyarrow_table(columns=["user_id", "trips"]).to_pylist()]

    def delete(self, prefix):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=prefix)
        for key in [entry["Key"] for page in pages for entry in page.get("Contents", [])]:
            self.s3.delete_object(Bucket=BUCKET, Key=key)


class Moto(ObjectStore):
    outage_says = "403 Forbidden"
    no_bucket_says = "NoSuchBucket"

    def command(self):
        return [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(self.port)]

    def fail(self, fails):
        """Whether requests are refused, as with wrong credentials: those of keys that its IAM does not know."""
        allowed = b"0" if fails else b"1e9"
        plain = {"Content-Type": "text/plain"}
        request = urllib.request.Request(f"{self.endpoint}/moto-api/reset-auth", data=allowed, headers=plain)
        urllib.request.urlopen(request, timeout=10).close()

    def refused_start(self):
        self.fail(True)
        try:
            return start_compactor(self.settings())
        finally:
            self.fail(False)


class SeaweedFs(ObjectStore):
    outage_says = "the object store is unavailable: "
    no_bucket_says = "AccessDenied"

    def command(self):
        weed = os.environ.get("WEED_BIN") or shutil.which("weed")
        assert weed, "no `weed` in PATH: `micromamba create -p DIR -c conda-forge seaweedfs` puts it into DIR/bin"
        user = lambda key, secret, actions: {
            "name": key, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": actions}
        # An administrator would have any bucket made that he puts something into.
        users = [user(*ADMIN, ["Admin"]), user(*KEYS.values(), [f"{may}:{BUCKET}" for may in ("Read", "Write", "List")])]
        (self.directory / "s3.json").write_text(json.dumps({"identities": users}))
        names = ["master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc",
                 "s3.port.grpc", "s3.port.iceberg"]
        ports = [f"-{name}={port}" for name, port in zip(names, self.more_ports, strict=True)]
        data = self.directory / "data"
        data.mkdir(exist_ok=True)
        return [weed, f"-logdir={self.directory}", "server", f"-dir={data}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
                "-filer", f"-filer.localSocket={self.directory}/filer", "-s3", f"-s3.port={self.port}",
                f"-s3.config={self.directory}/s3.json", "-master.volumeSizeLimitMB=64", "-volume.max=64", *ports]

    def fail(self, fails):
        """Whether it is gone, at once and without a word."""
        if fails:
            self.kill()
        else:
            self.start()

    def refused_start(self):
        return start_compactor(self.settings(**{"object_store.s3_access_key_id": "env:LAKE_SECRET"}))


def put(lake, name, users):
    runtime = lake.client("sagemaker-featurestore-runtime")
    for user in users:
        values = record(user_id=user, trips="1", event_time="2026-01-01T00:00:00Z")
        runtime.put_record(FeatureGroupName=name, Record=values)
    return {(user, "1") for user in users}


def start_compactor(settings):
    """Runs a compactor that should end at its start."""
    settings = {"metrics.listen": "127.0.0.1:0", "cluster.seeds": "127.0.0.1:1", **settings}
    command = [str(binary()), "compactor", *[f"--set={key}={value}" for key, value in settings.items()]]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, env={**os.environ, **KEYS})
