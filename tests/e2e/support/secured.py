"""Clusters with authentication and TLS, their certificates and tokens, and a client that never retries.

All keys are made at run time.
"""

import base64
import contextlib
import dataclasses
import datetime
import functools
import http.client
import http.server
import ipaddress
import json
import os
import pathlib
import secrets
import ssl
import subprocess
import threading
import time

import boto3
import grpc
import jwt
from botocore.config import Config
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha import reflection_pb2

import servers
from servers import ROOT, binary, wait_until

DAY = 86_400
TIME = "2024-01-01T00:00:00Z"
SALARY = "7654321"
PEER_NAME = "granary-cluster"
REFLECTION = "grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
ALL_BUT_ADMINISTRATION = 'permit (principal, action, resource) unless { action in Action::"Administer" };'
PEM = serialization.Encoding.PEM
USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
# The descriptors of all methods in proto/, by `package.Service/Method`. The first cluster fills it.
METHODS = {}


def replace(path, text):
    """Changes a file in one step."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


@dataclasses.dataclass(frozen=True)
class Certificate:
    file: pathlib.Path
    key_file: pathlib.Path


class Authority:
    """A root certificate that is valid for a year."""

    def __init__(self, directory):
        self.directory, self.key = directory, ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN=root-{secrets.token_hex(4)}")
        signs_certificates = x509.KeyUsage(*[False] * 5, True, True, False, False)
        self.pem = self.sign(self.name, self.key, 365 * DAY, x509.BasicConstraints(True, None), signs_certificates)

    def sign(self, subject, key, seconds, *extensions):
        now = datetime.datetime.now(datetime.timezone.utc)
        lifetime = now - datetime.timedelta(days=2), now + datetime.timedelta(seconds=seconds)
        builder = x509.CertificateBuilder(self.name, subject, key.public_key(), x509.random_serial_number(), *lifetime)
        own = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        for extension in [*extensions, own, x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())]:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        return builder.sign(self.key, hashes.SHA256()).public_bytes(PEM).decode()

    def issue(self, *names, seconds=30 * DAY, usages=USAGES):
        """A certificate for 127.0.0.1 and these DNS names or URIs."""
        key, stem = ec.generate_private_key(ec.SECP256R1()), secrets.token_hex(4)
        names = [x509.UniformResourceIdentifier(name) if "://" in name else x509.DNSName(name) for name in names]
        names = x509.SubjectAlternativeName([*names, x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
        issued = Certificate(self.directory / f"{stem}.crt", self.directory / f"{stem}.key")
        subject = x509.Name.from_rfc4514_string(f"CN={stem}")
        issued.file.write_text(self.sign(subject, key, seconds, names, x509.ExtendedKeyUsage(usages)))
        private = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        issued.key_file.write_bytes(private)
        return issued


@dataclasses.dataclass(frozen=True)
class Identity:
    """What a caller presents; by default nothing."""

    key: tuple = None
    token: str = None
    certificate: Certificate = None

    def headers(self):
        if self.key:
            return {"authorization": "Basic " + base64.b64encode(":".join(self.key).encode()).decode()}
        return {"authorization": f"Bearer {self.token}"} if self.token else {}

    def for_aws(self):
        """Key id, secret and session token for AWS's SDKs."""
        return (*self.key, None) if self.key else ("token" if self.token else "certificate", "any", self.token)

    def environment(self):
        variables = dict(zip(["GRANARY_ACCESS_KEY_ID", "GRANARY_SECRET_ACCESS_KEY"], self.key or ()))
        if self.certificate:
            variables |= {"GRANARY_CERT_FILE": self.certificate.file, "GRANARY_KEY_FILE": self.certificate.key_file}
        return variables | ({"GRANARY_TOKEN": self.token} if self.token else {})


class Issuer(http.server.ThreadingHTTPServer):
    """An OIDC issuer. With a certificate and a token that it demands, it is like Kubernetes' API server."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            issuer = self.server
            issuer.requests += 1
            if issuer.is_away or self.headers["authorization"] != issuer.authorization:
                return self.send_error(503)
            documents = {
                "/.well-known/openid-configuration": {"issuer": issuer.url, "jwks_uri": f"{issuer.url}/keys"},
                "/keys": {"keys": issuer.published},
            }
            body = json.dumps(documents[self.path]).encode()
            self.send_response(200)
            self.send_header("content-length", len(body))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    def __init__(self, algorithm="ES256", certificate=None, token=None):
        super().__init__(("127.0.0.1", 0), self.Handler)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate.file, certificate.key_file)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}"
        self.algorithm, self.authorization = algorithm, token and f"Bearer {token}"
        self.is_away, self.requests = False, 0
        self.rotate()
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def new_key(self):
        if self.algorithm == "RS256":
            return rsa.generate_private_key(65_537, 2_048)
        return ec.generate_private_key(ec.SECP256R1())

    def rotate(self, keep=False):
        """Signs with a new key from now on, and withdraws the others unless it should keep them."""
        self.key, self.key_id = self.new_key(), secrets.token_hex(4)
        public = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.key.public_key(), as_dict=True)
        self.published = [*(self.published if keep else []), {**public, "kid": self.key_id, "use": "sig"}]

    def identity(self, subject, seconds=3_600, key=None, algorithm=None, key_id=None, **claims):
        """A caller with a token. A claim that is None is left out."""
        claims = {"iss": self.url, "aud": "granary", "sub": subject, "exp": int(time.time()) + seconds, **claims}
        claims = {name: value for name, value in claims.items() if value is not None}
        key = None if algorithm == "none" else key or self.key
        return Identity(token=jwt.encode(claims, key, algorithm or self.algorithm, {"kid": key_id or self.key_id}))


class Client:
    """gRPC, HTTP, boto3 and the command line, for one port and one identity. Uses TLS if it has a file of roots."""

    def __init__(self, port, identity, roots=None):
        self.port, self.identity, self.roots, self.context = port, identity, roots, None
        self.endpoint = f"{'https' if roots else 'http'}://127.0.0.1:{port}"
        options = [("grpc.enable_retries", 0), ("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        if not roots:
            self.channel = grpc.insecure_channel(f"127.0.0.1:{port}", options)
            return
        self.context, files = ssl.create_default_context(cafile=roots), [roots]
        if own := identity.certificate:
            self.context.load_cert_chain(own.file, own.key_file)
            files += [own.key_file, own.file]
        credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        self.channel = grpc.secure_channel(f"127.0.0.1:{port}", credentials, options)

    def raw(self, name, requests):
        """The responses of a method, as bytes like the requests. On the wire every method is a pair of streams."""
        call = self.channel.stream_stream(f"/{name}")
        return call(iter(requests), timeout=60, metadata=list(self.identity.headers().items()))

    def stream(self, name, requests):
        """The responses of a method, as dictionaries like the requests. The end of its name is enough."""
        name = full_name(name)
        response = message_factory.GetMessageClass(METHODS[name].output_type)
        for data in self.raw(name, (encode(name, request) for request in requests)):
            yield json_format.MessageToDict(response.FromString(data), preserving_proto_field_name=True)

    def call(self, method, /, **request):
        return next(self.stream(method, [request]), None)

    def job(self, method, /, **request):
        """Starts a job, and returns it when it has ended."""
        return self.ended(self.call(method, **request))

    def ended(self, job):
        while job["state"] == "JOB_STATE_RUNNING":
            job = self.call("GetJob", id=job["id"], wait_ms=30_000)
        return job

    def outcome(self, method, /, **request):
        """The name of the status, and its message or the first response as text."""
        try:
            return "OK", json.dumps(self.call(method, **request))
        except grpc.RpcError as error:
            return error.code().name, error.details()

    def status(self, method, /, **request):
        return self.outcome(method, **request)[0]

    def connect(self, source_ip="127.0.0.1"):
        options = {"timeout": 60, "source_address": (source_ip, 0)}
        if self.context:
            return http.client.HTTPSConnection("127.0.0.1", self.port, context=self.context, **options)
        return http.client.HTTPConnection("127.0.0.1", self.port, **options)

    def http(self, method, path, body=None, headers=None, connection=None):
        """Status and text of the response; by default over a new connection, with the header of the identity."""
        with contextlib.nullcontext(connection) if connection else contextlib.closing(self.connect()) as connection:
            body = json.dumps(body) if isinstance(body, dict) else body
            connection.request(method, path, body, self.identity.headers() if headers is None else headers)
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")

    def samples(self, start):
        """The values of the samples that begin like this."""
        status, text = self.http("GET", "/metrics")
        assert status == 200, (start, status)
        return [float(line.rsplit(" ", 1)[1]) for line in text.splitlines() if line.startswith(start)]

    def metric(self, start):
        """The sum of the samples that begin like this. There must be some."""
        values = self.samples(start)
        assert values, start
        return sum(values)

    def aws(self, service, **config):
        key_id, secret, token = self.identity.for_aws()
        return boto3.client(
            service, "us-east-1", endpoint_url=self.endpoint, verify=self.roots and str(self.roots),
            aws_access_key_id=key_id, aws_secret_access_key=secret, aws_session_token=token,
            config=Config(retries={"total_max_attempts": 1}, **config))

    def granary(self, *arguments, text="", code=0, environment=None):
        """All output of a command that must end with this code, unless that is None."""
        variables = {**self.identity.environment(), "GRANARY_CA_FILE": self.roots or "", **(environment or {})}
        return granary(*arguments, "--endpoint", self.endpoint, text=text, code=code, environment=variables)


def granary(*arguments, text="", code=0, environment=None):
    variables = {**os.environ, **(environment or {})}
    done = subprocess.run([binary(), *arguments], input=text, capture_output=True, text=True, timeout=240, env=variables)
    assert code in (None, done.returncode), (done.returncode, arguments, done.stdout, done.stderr)
    return done.stdout + done.stderr


def full_name(end):
    (name,) = [name for name in METHODS if f".{name}".endswith((f".{end}", f"/{end}"))]
    return name


def encode(method, request):
    message = message_factory.GetMessageClass(METHODS[full_name(method)].input_type)()
    return json_format.ParseDict(request, message).SerializeToString()


def learn_methods(client):
    pool = descriptor_pool.DescriptorPool()

    @functools.cache
    def learn(name):
        request = reflection_pb2.ServerReflectionRequest(file_by_filename=name).SerializeToString()
        response = reflection_pb2.ServerReflectionResponse.FromString(next(client.raw(REFLECTION, [request])))
        file = descriptor_pb2.FileDescriptorProto.FromString(response.file_descriptor_response.file_descriptor_proto[0])
        for dependency in file.dependency:
            learn(dependency)
        pool.Add(file)
        return pool.FindFileByName(name)

    for path in sorted((ROOT / "proto").rglob("*.proto")):
        for service in learn(str(path.relative_to(ROOT / "proto"))).services_by_name.values():
            METHODS.update({f"{service.full_name}/{method.name}": method for method in service.methods})


class Process(servers.Process):
    """One role of a cluster, with all its settings in a file. `stdout` has what it printed since its last start."""

    def __init__(self, cluster, role, port):
        super().__init__(cluster.directory / f"{role}-{port}", role=role, port=port)
        self.cluster, self.roots = cluster, None
        self.config, self.stdout = self.directory / "granary.toml", self.directory / "stdout"
        self.settings["node.data_dir"] = self.data_dir
        if role not in ("compactor", "consumer"):
            self.settings[f"{'router' if role == 'dev' else role}.listen"] = self.address
        if role not in ("dev", "router"):
            self.settings["metrics.listen"] = f"127.0.0.1:{self.probes}"

    def flags(self):
        return ["--config", self.config]

    def spawn(self, *arguments):
        settings = self.cluster.settings | self.settings
        self.roots = self.cluster.roots if "tls.ca" in settings else None
        self.tls = self.roots and ssl.create_default_context(cafile=self.roots)
        self.config.write_text("".join(f"{key} = {json.dumps(it, default=str)}\n" for key, it in settings.items()))
        self.stdout.unlink(missing_ok=True)
        return super().spawn(*arguments)

    def client(self, identity, port=None):
        return self.cluster.client(port or self.port, identity, self.roots)

    def samples(self, start):
        return self.client(self.cluster.admin, self.probes).samples(start)

    def metric(self, start):
        return self.client(self.cluster.admin, self.probes).metric(start)


class Cluster(servers.Cluster):
    """A process for each role. It is open and has no TLS until `authentication` and `tls` are added to `settings`."""

    def __init__(self, directory, roles=servers.Cluster.ROLES):
        super().__init__(directory, roles)
        self.settings |= {
            "cluster.shards": 3, "shutdown.initial_wait": "0s", "compactor.flush_interval": "500ms",
            "auth.reload_interval": "100ms", "tls.reload_interval": "100ms",
        }
        self.keys, self.issuers, self.roots = directory / "keys", directory / "issuers.toml", directory / "roots.crt"
        self.keys.touch()
        self.peer_key, self.admin = self.add_key("cluster"), self.add_key("admin")
        self.issuer = self.enter_context(Issuer())
        self.issuers.write_text(f'[sso]\nissuer = "{self.issuer.url}"\naudience = "granary"\nroles_claim = "groups"\n')
        self.authentication = {"auth.access_keys": f"file:{self.keys}", "auth.issuers": self.issuers}
        self.authority = Authority(directory)
        self.roots.write_text(self.authority.pem)
        self.certificate = self.authority.issue(PEER_NAME)
        self.install(self.certificate, self.authority.pem)
        self.tls = {f"tls.{name}": directory / "tls" / name for name in ("certificate", "key", "ca")}
        self.tls["auth.client_certificates"] = True

    def new_process(self, role, port):
        return Process(self, role, port)

    def start(self, settings=None):
        super().start(settings)
        if not METHODS:
            learn_methods(self.router.client(self.admin))
        return self

    def client(self, port, identity, roots=None):
        client = Client(port, identity, roots)
        self.callback(client.channel.close)
        return client

    def install(self, certificate, roots):
        """Replaces the files of TLS as Kubernetes does, by changing a link."""
        version, link = self.directory / f"tls-{secrets.token_hex(4)}", self.directory / "tls.new"
        version.mkdir()
        (version / "certificate").symlink_to(certificate.file)
        (version / "key").symlink_to(certificate.key_file)
        (version / "ca").write_text(roots)
        link.symlink_to(version)
        link.replace(self.directory / "tls")

    def add_key(self, principal, roles=""):
        """A caller with a new key, which all running `processes` know. A process from `add` may learn of the key later."""
        identity = Identity(key=(f"GK{secrets.token_hex(8).upper()}", secrets.token_hex(20)))
        replace(self.keys, f"{self.keys.read_text()}{' '.join(identity.key)} {principal} {roles}\n")
        self.wait_for_key(identity, is_known=True)
        return identity

    def permit_all(self):
        """Lets every caller do all that is not reserved for administrators, as soon as this returns."""
        self.router.client(self.admin).call("PutPolicy", name="all", text=ALL_BUT_ADMINISTRATION)
        for query in self.of("query"):
            client = query.client(self.issuer.identity("anybody"))
            wait_until(lambda: client.status("Sql", sql="SELECT 1") != "PERMISSION_DENIED", 30, "the policy has arrived")

    def remove_key(self, identity):
        lines = self.keys.read_text().splitlines(keepends=True)
        replace(self.keys, "".join(line for line in lines if not line.startswith(identity.key[0])))
        self.wait_for_key(identity, is_known=False)

    def wait_for_key(self, identity, is_known):
        running = [process for process in self.processes if process.process and process.process.poll() is None]
        for client in [process.client(identity, process.probes) for process in running]:
            wait_until(lambda: (client.http("GET", "/")[0] != 401) == is_known, 30, "the keys are reloaded")


def definition(name, **tags):
    """The request that creates a group of people."""
    types = {"id": "INTEGRAL", "at": "STRING", "city": "STRING", "trips": "INTEGRAL", "salary": "INTEGRAL"}
    features = [{"name": feature, "type": f"FEATURE_TYPE_{kind}"} for feature, kind in types.items()]
    return {"name": name, "features": features, "record_identifier_feature": "id", "event_time_feature": "at",
            "online": {"storage_type": "Standard_V2"}, "offline": {}, "tags": tags}


def person(group, **values):
    """The request that puts a record into such a group."""
    values = {"id": 1, "at": TIME, "city": "Lisbon", "trips": 7, "salary": SALARY, **values}
    record = [{"name": name, "value": {"text": str(value)}} for name, value in values.items()]
    return {"feature_group": group, "record": record}


def create_people(admin, name, **tags):
    admin.call("CreateFeatureGroup", **definition(name, **tags))
    admin.call("PutRecord", **person(name))
