"""TLS, credentials and permissions, against a server that requires them."""

import asyncio
import base64
import datetime as dt
import ipaddress
import json
import os
import pickle
import secrets
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

import granary_client as granary
from granary_client import Credentials, credentials
from granary_client.connection import Call, Connection
from granary_client.features import join_tables

SECRET = secrets.token_hex(20)
ISSUER = "https://issuer.example.com"
PUBLIC = {"id": "1", "updated": "2026-01-01T00:00:00Z", "trips": 7, "embedding": [0.5, 1.5]}
RECORD = {**PUBLIC, "salary": 100}
LABELS = pa.table({"id": ["1"], "at": ["2026-02-01T00:00:00Z"]})
POLICY = """
permit (principal, action in [Action::"Read", Action::"Describe"], resource) when { principal.name like "*reader" };
forbid (principal, action, resource == Feature::"staff/salary");
"""


def issue(path: Path, names: list[x509.GeneralName], root: Path | None = None) -> None:
    """Writes `<path>.crt` and `<path>.key`. Without a root, they are one."""
    key, now = ec.generate_private_key(ec.SECP256R1()), dt.datetime.now(dt.timezone.utc)
    signer: Any = serialization.load_pem_private_key(root.with_suffix(".key").read_bytes(), None) if root else key
    issuer, subject = (x509.Name.from_rfc4514_string(f"CN={it.name}") for it in (root or path, path))
    builder = x509.CertificateBuilder().issuer_name(issuer).subject_name(subject).public_key(key.public_key())
    builder = builder.not_valid_before(now - dt.timedelta(days=1)).not_valid_after(now + dt.timedelta(days=1))
    extension = x509.SubjectAlternativeName(names) if root else x509.BasicConstraints(ca=True, path_length=None)
    builder = builder.serial_number(x509.random_serial_number()).add_extension(extension, critical=not root)
    pem = serialization.Encoding.PEM
    path.with_suffix(".crt").write_bytes(builder.sign(signer, hashes.SHA256()).public_bytes(pem))
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.with_suffix(".key").write_bytes(private)


def write_tokens(files: Path) -> None:
    """Writes the settings and the key of an issuer, and `<subject>.jwt`."""

    def encode(value: Any) -> str:
        content = value if isinstance(value, bytes) else json.dumps(value).encode()
        return base64.urlsafe_b64encode(content).decode().rstrip("=")

    key = rsa.generate_private_key(65537, 2048)
    jwk = {"kty": "RSA", "kid": "1", "e": "AQAB", "n": encode(key.public_key().public_numbers().n.to_bytes(256, "big"))}
    (files / "jwks").write_text(json.dumps({"keys": [jwk]}))
    (files / "issuers").write_text(f'[idp]\nissuer = "{ISSUER}"\naudience = "granary"\njwks_file = "{files}/jwks"\n')
    for subject in ("reader", "guest"):
        claims = {"iss": ISSUER, "aud": "granary", "sub": subject, "exp": int(time.time()) + 3_600}
        signed = encode({"alg": "RS256", "kid": "1"}) + "." + encode(claims)
        signature = key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        (files / f"{subject}.jwt").write_text(f"{signed}.{encode(signature)}\n")


def identity(files: Path, name: str, kind: str = "key") -> Credentials:
    trust = Credentials(ca_file=files / "ca.crt")
    if kind == "key":
        return replace(trust, access_key_id=f"TESTKEY{name.upper()}", secret_access_key=SECRET)
    if kind == "token":
        return replace(trust, token=(files / f"{name}.jwt").read_text())
    if kind == "token_file":
        return replace(trust, token_file=files / f"{name}.jwt")
    return replace(trust, cert_file=files / f"{name}.crt", key_file=files / f"{name}.key")


def variables(of: Credentials) -> dict[str, str]:
    return {f"GRANARY_{name.upper()}": str(value) for name, value in asdict(of).items() if value}


def read_trips(store: granary.Store) -> float:
    return float(store.features(["staff:trips"], {"id": "1"}).numpy()[0, 0])


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    files = tmp_path_factory.mktemp("secrets")
    issue(files / "ca", [])
    issue(files / "other-ca", [])
    loopback = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    issue(files / "server", [x509.DNSName("granary-cluster"), loopback], files / "ca")
    for name, root in [("reader", "ca"), ("guest", "ca"), ("foreign-reader", "other-ca")]:
        issue(files / name, [x509.UniformResourceIdentifier(f"spiffe://example.org/{name}")], files / root)
    (files / "keys").write_text("".join(f"TESTKEY{name.upper()} {SECRET} {name}\n" for name in ("admin", "reader")))
    write_tokens(files)
    return files


@pytest.fixture(scope="module")
def endpoint(files: Path) -> Iterator[str]:
    """A server with `RECORD` in the group `staff`, and with `POLICY`."""
    settings = {
        "auth.access_keys": f"file:{files}/keys",
        "auth.issuers": files / "issuers",
        "auth.client_certificates": "true",
        "tls.certificate": files / "server.crt",
        "tls.key": files / "server.key",
        "tls.ca": files / "ca.crt",
    }
    types = {"id": "String", "updated": "String", "salary": "Integral", "embedding": "Vector[2]", "trips": "Integral"}
    key = identity(files, "admin")
    with granary.dev(settings=settings) as server, granary.connect(server.endpoint, credentials=key) as admin:
        admin.create_feature_group("staff", types, record_identifier="id", event_time="updated").put([RECORD])
        admin.wait_for_offline()
        command = [os.environ["GRANARY"], "access", "put", "readers", "-", "--endpoint", server.endpoint]
        subprocess.run(command, input=POLICY.encode(), env={**os.environ, **variables(key)}, check=True, timeout=60)
        yield server.endpoint


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The method of each attempt of a call."""
    seen, attempt = [], Connection._attempt

    def record(connection: Connection, call: Call[Any], timeout: float) -> Any:
        seen.append(call.method.path)
        return attempt(connection, call, timeout)

    monkeypatch.setattr(Connection, "_attempt", record)
    return seen


@pytest.mark.parametrize("kind", ["key", "token", "token_file", "certificate"])
def test_each_identity_works_for_calls_streams_asyncio_and_copies(
    endpoint: str, files: Path, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read(given: Credentials | None) -> None:
        async with granary.AsyncStore(endpoint, credentials=given) as store:
            assert await (await store.feature_group("staff")).get("1") == PUBLIC
            assert (await store.sql("SELECT trips FROM staff")).dicts() == [{"trips": 7}]
            assert (await store.training_set(LABELS, ["staff:trips"], cut_off="at"))["trips"].to_pylist() == [7]
            assert read_trips(pickle.loads(pickle.dumps(store.sync))) == 7

    reader = identity(files, "reader", kind)
    # An argument takes precedence over the variables.
    for given, environment in [(None, reader), (reader, identity(files, "admin"))]:
        with monkeypatch.context() as patch:
            for name, value in variables(environment).items():
                patch.setenv(name, value)
            asyncio.run(read(given))


@pytest.mark.parametrize(("kind", "suffixes"), [("token_file", ["jwt"]), ("certificate", ["crt", "key"])])
def test_rotated_files_are_used_once_they_are_valid(
    endpoint: str, files: Path, kind: str, suffixes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL", 0)
    for suffix in suffixes:
        shutil.copy(files / f"guest.{suffix}", files / f"rotating.{suffix}")

    async def rotate() -> None:
        async with granary.AsyncStore(endpoint, credentials=identity(files, "rotating", kind)) as store:
            (files / f"rotating.{suffixes[0]}").write_text("")
            for suffix in suffixes:
                with pytest.raises(granary.PermissionDenied, match="guest"):
                    read_trips(store.sync)
                with pytest.raises(granary.PermissionDenied, match="guest"):
                    await store.feature_group("staff")
                shutil.copy(files / f"reader.{suffix}", files / f"rotating.{suffix}")
            assert read_trips(store.sync) == 7
            await store.feature_group("staff")

    asyncio.run(rotate())


def test_a_file_that_changes_during_its_check_is_not_used(files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL", 0)
    loaded = credentials.LoadedCredentials(identity(files, "reader", "certificate"), uses_tls=True)
    valid = loaded._read_tls()
    reads = iter([valid._replace(key=(files / "guest.key").read_bytes()), valid])
    monkeypatch.setattr(loaded, "_read_tls", lambda: next(reads))
    loaded.refresh()
    assert loaded.tls == valid


def test_the_roots_of_the_system_are_the_default(endpoint: str, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    monkeypatch.setenv("SSL_CERT_FILE", str(files / "ca.crt"))
    assert read_trips(granary.connect(endpoint, credentials=replace(identity(files, "reader"), ca_file=None))) == 7


def test_refusals_say_why_and_are_not_retried(endpoint: str, files: Path, attempts: list[str]) -> None:
    reader = identity(files, "reader")
    for url, given, error, message in [
        (endpoint, Credentials(ca_file=reader.ca_file), granary.Unauthenticated, "GRANARY_ACCESS_KEY_ID"),
        (endpoint, replace(reader, secret_access_key=SECRET + "0"), granary.Unauthenticated, "secret is wrong"),
        (endpoint, identity(files, "guest", "token"), granary.PermissionDenied, "guest.*GetRecord.*staff"),
        (endpoint, replace(reader, ca_file=files / "other-ca.crt"), granary.TlsError, "GRANARY_CA_FILE"),
    ]:
        attempts.clear()
        with pytest.raises(error, match=message) as raised:
            read_trips(granary.connect(url, credentials=given))
        assert len(attempts) == 1 and SECRET not in str(raised.value)


def test_tls_errors_say_what_to_correct(endpoint: str, files: Path, store: granary.Store) -> None:
    for url, name, message in [
        (endpoint, "foreign-reader", "GRANARY_CERT_FILE"),
        (endpoint.replace("127.0.0.1", "[::ffff:127.0.0.1]"), "reader", "not for the host"),
        (endpoint.replace("https", "http"), "reader", "begins with https://"),
        (store.endpoint.replace("http", "https"), "reader", "begins with http://"),
    ]:
        with pytest.raises(granary.TlsError, match=message):
            read_trips(granary.connect(url, credentials=identity(files, name, "certificate")))


@pytest.mark.parametrize("data", [RECORD, [RECORD], pa.Table.from_pylist([RECORD])], ids=["dict", "dicts", "table"])
def test_a_forbidden_put_raises_at_once(endpoint: str, files: Path, data: Any, attempts: list[str]) -> None:
    staff = granary.connect(endpoint, credentials=identity(files, "reader")).feature_group("staff")
    attempts.clear()
    with pytest.raises(granary.PermissionDenied):
        staff.put(data)
    assert len(attempts) == 1


def test_a_put_that_loses_access_after_a_write_can_be_resumed(users: granary.FeatureGroup) -> None:
    failures = [granary.Unauthenticated("expired"), granary.DeadlineExceeded("lost")]

    class Expires(Connection):
        def run(self, call: Call[Any]) -> Any:
            raise failures.pop()

    users._connection = Expires(users._connection.endpoint)
    with pytest.raises(granary.PutInterrupted) as raised:
        users.put([{"user_id": "1", "updated": RECORD["updated"]}])
    assert isinstance(raised.value.__cause__, granary.Unauthenticated)


def test_hidden_features_are_left_out_or_refused_and_never_shift_columns(endpoint: str, files: Path) -> None:
    store = granary.connect(endpoint, credentials=identity(files, "reader"))
    staff = store.feature_group("staff")
    everything = store.features(["staff"], {"id": "1"})
    joined = store.training_set(LABELS, ["staff"], cut_off="at")
    for table in (
        staff.get(["1"]).arrow(),
        everything.arrow().append_column("id", [["1"]]),
        staff.history("1").arrow(),
        joined,
    ):
        (row,) = table.to_pylist()
        assert {name: value for name, value in row.items() if name in RECORD} == PUBLIC
    for read in (
        everything.numpy,
        lambda: staff.get("1", ["trips", "salary"]),
        lambda: store.training_set(LABELS, ["staff:salary"], cut_off="at"),
    ):
        with pytest.raises(granary.PermissionDenied, match="salary"):
            read()


def test_parts_of_a_read_with_different_features_are_not_joined() -> None:
    with pytest.raises(granary.Conflict):
        join_tables([pa.Table.from_pylist([RECORD]), pa.Table.from_pylist([PUBLIC])])


def test_unusable_credentials_are_named_and_secrets_are_never_shown(files: Path) -> None:
    mistakes: list[tuple[dict[str, Any], str]] = [
        ({"secret_access_key": SECRET}, "GRANARY_ACCESS_KEY_ID"),
        ({"cert_file": files / "reader.crt"}, "GRANARY_KEY_FILE"),
        ({"token": SECRET, "token_file": files / "reader.jwt"}, "only one of"),
        ({"token": f"Bearer {SECRET}"}, "without spaces"),
        ({"token_file": files / "missing"}, "cannot read token_file"),
        ({"ca_file": files / "keys"}, "has no certificate"),
        ({"cert_file": files / "reader.crt", "key_file": files / "guest.key"}, "guest.key"),
    ]
    for arguments, message in mistakes:
        with pytest.raises(granary.InvalidRequest, match=message) as raised:
            granary.connect("https://example.com", credentials=Credentials(**arguments))
        assert SECRET not in str(raised.value)
    with pytest.raises(granary.InvalidRequest) as raised:
        granary.connect(f"https://id:{SECRET}@example.com")
    assert SECRET not in repr([raised.value, identity(files, "reader"), Credentials(token=SECRET)])


def test_policies_are_put_explained_and_deleted(endpoint: str, files: Path) -> None:
    admin, reader = (granary.connect(endpoint, credentials=identity(files, it)).access for it in ("admin", "reader"))
    assert reader.whoami() == granary.Identity("reader", [], is_administrator=False) and admin.is_enforced()
    assert list(admin.explain("reader", "GetRecord", "staff").hidden_features) == ["salary"]
    text = 'permit (principal in Role::"hr", action == Action::"PutRecord", resource == FeatureGroup::"staff");'
    for call in (reader.policies, lambda: reader.put_policy("hr", text), lambda: reader.delete_policy("readers")):
        with pytest.raises(granary.PermissionDenied):
            call()
    admin.put_policy("hr", text.replace("staff", "later"), allow_unknown=True, dry_run=True)
    with pytest.raises(granary.NotFound, match="readers"):
        admin.policy("hr")
    admin.put_policy("hr", text)
    assert admin.policy("hr").text == text and admin.explain("ann", "PutRecord", "staff", roles="hr")
    assert list(admin.explain("ann", "PutRecord", "staff", roles="hr").unwritable_features) == ["salary"]
    admin.delete_policy("hr")
    assert not admin.explain("ann", "PutRecord", "staff", roles="hr")


def test_old_versions_and_saved_sets_give_a_reader_nothing_more(endpoint: str, files: Path) -> None:
    admin, reader = (granary.connect(endpoint, credentials=identity(files, it)) for it in ("admin", "reader"))
    admin.training_set(LABELS, ["staff:salary"], cut_off="at", name="salaries")
    staff = reader.feature_group("staff")
    assert set(staff.read(as_of=staff.offline_status().version).columns) & set(RECORD) == set(PUBLIC)
    assert reader.training_sets() == []
    for call in (
        lambda: reader.rebuild_training_set("salaries"),
        lambda: reader.pin_training_set("salaries"),
        lambda: reader.delete_training_set("salaries"),
        lambda: staff.read(where="salary > 1"),
        lambda: staff.update_tags({"team": "hr"}),
        lambda: staff.purge("1", detach=True),
    ):
        with pytest.raises(granary.PermissionDenied):
            call()


def test_a_warning_of_nulls_needs_no_permission_to_describe(endpoint: str, files: Path) -> None:
    admin = granary.connect(endpoint, credentials=identity(files, "admin"))
    guest = granary.connect(endpoint, credentials=identity(files, "guest", "token"))
    policy = 'permit (principal, action in [Action::"ReadHistory", Action::"RunQuery"], resource);'
    admin.access.put_policy("history", policy)
    service, labels = admin.create_feature_service("trips", ["staff:trips"]), LABELS.set_column(0, "id", [["2"]])
    with pytest.warns(granary.OnlyNullsWarning, match="check the keys"):
        guest.training_set(labels, ["staff:trips"], cut_off="at")
    assert guest.training_set(labels, service=service, cut_off="at")["trips"].to_pylist() == [None]
    admin.access.delete_policy("history")


def test_a_new_key_gets_what_a_translated_policy_allows(store: granary.Store, tmp_path: Path) -> None:
    admin = store.access.create_key("admin", tmp_path / "keys")
    ana = store.access.create_key("ana", tmp_path / "keys", roles="analysts")
    statement = {"Effect": "Allow", "Action": "sagemaker:ListFeatureGroups", "Resource": "*"}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    with pytest.raises(granary.InvalidRequest, match="^say whom"):
        store.access.translate_iam(document)
    assert "ListFeatureGroups" in store.access.schema()
    with granary.dev(settings={"auth.access_keys": f"file:{tmp_path / 'keys'}"}) as secured:
        as_admin, as_ana = (granary.connect(secured.endpoint, credentials=key) for key in (admin, ana))
        as_admin.access.put_policy("lists", store.access.translate_iam(document, role="analysts"))
        assert as_ana.access.whoami().roles == ["analysts"] and not as_ana.feature_groups()
