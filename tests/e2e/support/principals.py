"""A `granary dev` with access keys, and the clients of each of its principals."""

import base64
import contextlib
import os
import subprocess
import types
import uuid

import boto3
import grpc
import pyarrow as pa
import pytest
from athena_queries import failure, run
from google.protobuf import message_factory
from reflected import Reflected
from secured import SALARY, TIME
from servers import Server, binary
from users import ROLE, record

ROLES = {"admin": "", "cluster": "", "hana": "staff,hr", "alice": "staff", "bob": "staff", "quinn": "", "nobody": ""}


class User:
    """The clients of one principal. Those of boto3 are attributes with the name of their service."""

    def __init__(self, server, name, secret):
        self.server, self.key, self.secret = server, name.upper(), secret

    def __getattr__(self, service):
        client = boto3.client(service.replace("_", "-"), "us-east-1", endpoint_url=self.server.endpoint,
                              aws_access_key_id=self.key, aws_secret_access_key=self.secret)
        setattr(self, service, client)
        return client

    def granary(self, *arguments, text=None):
        environment = {**os.environ, "GRANARY_ACCESS_KEY_ID": self.key, "GRANARY_SECRET_ACCESS_KEY": self.secret}
        command = [binary(), *arguments, "--endpoint", self.server.endpoint]
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=60, env=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def grpc(self, method, *messages, service="granary.v1.Query"):
        """All responses to messages, which are dictionaries."""
        metadata = [("authorization", "Basic " + base64.b64encode(f"{self.key}:{self.secret}".encode()).decode())]
        with grpc.insecure_channel(f"127.0.0.1:{self.server.port}") as channel:
            reflected = Reflected(channel)
            ask = reflected.ask
            reflected.ask = lambda requests, timeout: ask(requests, timeout=timeout, metadata=metadata)
            reflected.learn(service)
            described = reflected.pool.FindServiceByName(service).FindMethodByName(method)
            request, response = map(message_factory.GetMessageClass, (described.input_type, described.output_type))
            call = channel.stream_stream(f"/{service}/{method}", request.SerializeToString, response.FromString)
            return list(call(iter([request(**message) for message in messages]), timeout=60, metadata=metadata))

    def rows(self, method, *messages):
        tables = [pa.ipc.open_stream(batch.ipc).read_all() for batch in self.grpc(method, *messages)]
        return pa.concat_tables(tables).to_pylist()

    def sql(self, sql):
        return self.rows("Sql", {"sql": sql})

    def query(self, sql, **more):
        return run(self.athena, self.s3, sql, **more)

    def refused_query(self, sql, **more):
        reason = failure(self.athena, sql, **more)
        assert reason.startswith("PERMISSION_DENIED: "), (sql, reason)
        return reason

    def keys(self, bucket, **more):
        return [found["Key"] for found in self.s3.list_objects_v2(Bucket=bucket, **more).get("Contents", [])]

    def external_table(self, location, kind="STORED AS PARQUET", columns="id string"):
        name = f"default.t{uuid.uuid4().hex}"
        self.query(f"CREATE EXTERNAL TABLE {name} ({columns}) {kind} LOCATION '{location}'")
        return name


def denied(call, *arguments, **more):
    """The message of a refusal over gRPC."""
    with pytest.raises(grpc.RpcError) as refused:
        call(*arguments, **more)
    assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED, (arguments, refused.value.details())
    return refused.value.details()


@contextlib.contextmanager
def serving(directory, more=None):
    secrets = {name: uuid.uuid4().hex for name in ROLES}
    (directory / "keys").write_text("".join(f"{name.upper()} {secrets[name]} {name} {ROLES[name]}\n" for name in ROLES))
    settings = {"auth.access_keys": f"file:{directory / 'keys'}", "auth.audit_log": directory / "audit",
                "compactor.external_files_scan_interval": "200ms", "compactor.flush_interval": "500ms"}
    settings |= more or {}
    with Server(directory, settings) as server:
        users = {name: User(server, name, secret) for name, secret in secrets.items()}
        yield types.SimpleNamespace(server=server, audit=directory / "audit", **users)


def create_group(admin, name, **offline):
    """A group with one record: the name of its table, and its directory in the bucket `features`."""
    features = {"id": "String", "Salary": "Integral", "city": "String", "event_time": "String"}
    admin.sagemaker.create_feature_group(
        FeatureGroupName=name, RecordIdentifierFeatureName="id", EventTimeFeatureName="event_time", RoleArn=ROLE,
        FeatureDefinitions=[{"FeatureName": name, "FeatureType": kind} for name, kind in features.items()],
        OnlineStoreConfig={"EnableOnlineStore": True},
        OfflineStoreConfig={"S3StorageConfig": {"S3Uri": "s3://features/history"}, **offline})
    values = record(id="1", Salary=SALARY, city="Oslo", event_time=TIME)
    admin.sagemaker_featurestore_runtime.put_record(FeatureGroupName=name, Record=values)
    described = admin.sagemaker.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]
    directory = described["S3StorageConfig"]["ResolvedOutputS3Uri"].removeprefix("s3://features/").removesuffix("data")
    return types.SimpleNamespace(table=described["DataCatalogConfig"]["TableName"], directory=directory)
