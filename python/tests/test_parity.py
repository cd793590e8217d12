"""Python and the command line keep up with the API: a new RPC or option fails here until it is used or listed."""

import re
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

NOT_IN_PYTHON = {
    "BatchGetRecord": "`get` of a list reads the same records with GetFeatures, as typed columns",
    "Calls": "the client makes each call alone",
    "Ingest": "`put` writes many rows with PutRecords, which converts no row in Python",
    "ListPurgedRecords": "only for consumers: hashes, by which a source skips the older messages of purged records",
    "ScanRecords": "`scan` reads the same records with ListRecords and GetFeatures, as typed columns",
}
NOT_IN_THE_COMMAND_LINE = {
    "BatchWriteRecord": "`granary ingest` writes many rows with Ingest",
    "Calls": "only `granary bench` makes enough calls to need a stream",
    "ListPurgedRecords": NOT_IN_PYTHON["ListPurgedRecords"],
    "PutRecords": "`granary ingest` writes many rows with Ingest",
}
FIELDS_NOT_IN_PYTHON = {
    "role_arn": "only stored, for clients of SageMaker",
    "throughput": "only stored, for clients of SageMaker",
}


def code(files: Iterable[Path], comment: str) -> str:
    return re.sub(comment, "", "\n".join(file.read_text().split("#[cfg(test)]\nmod")[0] for file in files))


PROTO = code(ROOT.glob("proto/granary/v1/*.proto"), r"//.*")
PYTHON = code(ROOT.glob("python/granary_client/*.py"), r'(?s:""".*?""")|# .*')
#: The message of the request, by RPC.
RPCS = dict(re.findall(r"rpc (\w+)\((?:stream )?(\w+)\)", PROTO))


def test_python_has_every_rpc() -> None:
    used = {rpc for rpc, request in RPCS.items() if re.search(f'["/]{rpc}"', PYTHON) and f"{request}(" in PYTHON}
    assert RPCS.keys() - used == NOT_IN_PYTHON.keys()


def test_python_names_every_field_of_its_requests() -> None:
    requests = {request for rpc, request in RPCS.items() if rpc not in NOT_IN_PYTHON}
    requests |= {"TrainingSetOptions", "JoinedFeatureGroup", "SaveOptions", "FeatureSelection", "Consistency"}
    bodies = dict(re.findall(r"^message (\w+) \{(}|.*?^})", PROTO, re.DOTALL | re.MULTILINE))
    fields = {field for request in requests for field in re.findall(r"(\w+) = \d+;", bodies[request])}
    assert fields - set(re.findall(r"\b\w+(?==)|(?<=\.)\w+", PYTHON)) == FIELDS_NOT_IN_PYTHON.keys()


def test_the_command_line_has_every_rpc() -> None:
    commands = [file for file in ROOT.glob("crates/cli/src/commands/**/*.rs") if file.parent.name != "bench"]
    rust = code([*commands, ROOT / "crates/cli/src/client.rs", ROOT / "crates/client/src/ingest.rs"], r"//.*")
    methods = {rpc: re.sub(r"\B([A-Z])", r"_\1", rpc).lower() for rpc in RPCS}
    used = {rpc for rpc, request in RPCS.items() if re.search(rf"(\.|Client::){methods[rpc]}[(,]", rust) and request in rust}
    assert RPCS.keys() - used == NOT_IN_THE_COMMAND_LINE.keys()
