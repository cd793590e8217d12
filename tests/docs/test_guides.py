"""The examples of each guide run from top to bottom, against a fresh server and in an empty directory.

The `python` blocks of a page share their variables, and state their results with `assert`. Each `sh` block is a script,
each `sql` block is a query that must return rows, and each `cedar` block is a valid policy. A block that cannot run here
needs the line `<!-- not run: REASON -->` directly above it.

The pages of the reference and of operations find sample data.
"""

import json
import os
import re
import subprocess
import sys
import textwrap

import pandas as pd
import pytest

import granary_client
from build_site import ROOT
from granary_client.dev_server import find_binary

BLOCK = re.compile(
    r"^(?P<not_run> *<!-- not run: [^\n]+ -->\n)? *```(?P<language>\w*)\n(?P<code>.*?)^ *```$", re.MULTILINE | re.DOTALL
)
NOT_PROGRAMS = {"", "text", "output", "json", "toml", "yaml"}
# The examples of this page are tests, which deploy/wheel/check runs with the installed wheels.
TESTING = ROOT / "docs/guides/testing.md"
TIMEOUT_SECONDS = 600


def examples(text):
    """The language and the code of each block to run. Empty lines in front make errors name the line of the page."""
    return [
        (block["language"], "\n" * text.count("\n", 0, block.start("code")) + textwrap.dedent(block["code"]))
        for block in BLOCK.finditer(text)
        if not block["not_run"] and block["language"] not in NOT_PROGRAMS
    ]


def run_examples(page, store, /, **variables):
    for language, code in examples(page.read_text().replace("localhost:7460", store.endpoint.removeprefix("http://"))):
        if language == "python":
            exec(compile(code, page, "exec"), variables)
        elif language == "sh":
            command = ["bash", "-euxo", "pipefail", "-c", code, page]
            subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=TIMEOUT_SECONDS)
        elif language == "sql":
            assert store.sql(code).dicts(), f"no rows: {code.strip()}"
        elif language == "cedar":
            store.access.put_policy("example", code, allow_unknown=True, dry_run=True)
        else:
            raise ValueError(f"{page.name} has a block in an unknown language: {language}")


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A server that the command `granary` and `granary.connect()` find without arguments."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "granary").symlink_to(os.path.abspath(find_binary()))
    with granary_client.dev() as store:
        monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
        monkeypatch.setenv("GRANARY_ENDPOINT", store.endpoint)
        monkeypatch.chdir(tmp_path)
        yield store


GUIDES = [page for page in sorted(ROOT.glob("docs/guides/*.md")) if page != TESTING and examples(page.read_text())]


@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.stem)
def test_the_examples_of_a_guide_run_in_order(page, store):
    run_examples(page, store)


@pytest.fixture
def samples(store, tmp_path, monkeypatch):
    """Creates the groups and files that the reference takes for granted, and returns its variables."""
    at = pd.Timestamp("2026-01-31", tz="UTC")
    users = pd.DataFrame({"user_id": ["42", "u1"], "at": at, "trips": 7, "age": 30, "city": "Bonn", "country": "DE"})
    labels = pd.DataFrame({"id": [1], "user_id": "u1", "card": "c1", "at": at, "decided_at": at})
    merchants = pd.DataFrame({"merchant_id": ["m7"], "at": at, "risk": 0.5})
    payments = pd.DataFrame({"card": ["c1"], "at": at, "amount": 12.5})
    for name, frame in {"users": users, "labels": labels, "merchants": merchants, "payments": payments}.items():
        store.create_feature_group(name, frame, record_identifier=frame.columns[0], event_time="at").put(frame)
    store.create_feature_service("fraud", ["users:trips"])
    assert len(store.sql("SELECT * FROM users")) == 2
    (tmp_path / "export").mkdir()
    users.to_parquet("export/0.parquet")
    users.to_csv("users.csv.gz", index=False)
    statement = {"Effect": "Allow", "Action": "sagemaker:GetRecord", "Resource": "*"}
    for name in ("analysts.json", "policy.json"):
        (tmp_path / name).write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    (tmp_path / "proto").symlink_to(ROOT / "proto")
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    monkeypatch.syspath_prepend(tmp_path)
    return {"store": store, "frame": users, "labels": labels, "users": ["u1", "u2"]}


# The blocks of the generated Python reference are signatures, and cargo compiles the examples in Rust.
REFERENCE = [
    page
    for page in sorted([*ROOT.glob("docs/reference/*.md"), *ROOT.glob("docs/operations/*.md")])
    if page.stem not in ("python", "rust") and examples(page.read_text())
]


@pytest.mark.parametrize("page", REFERENCE, ids=lambda page: page.stem)
def test_the_examples_of_the_reference_run_in_order(page, store, samples):
    run_examples(page, store, **samples)


def test_a_wrong_example_fails_unless_it_is_marked(store, tmp_path):
    page = tmp_path / "page.md"
    for language, code, error in [
        ("python", "assert 1 == 2", AssertionError),
        ("sh", "granary get missing 1 | cat\ntrue", subprocess.CalledProcessError),
        ("sql", "SELECT 1 WHERE false", AssertionError),
        ("pyhton", "pass", ValueError),
    ]:
        block = f"```{language}\n{code}\n```\n"
        marked = f"<!-- not run: it is wrong -->\n{block}"
        page.write_text(marked)
        run_examples(page, store)
        page.write_text(marked + textwrap.indent(block, "  "))
        with pytest.raises(error):
            run_examples(page, store)
