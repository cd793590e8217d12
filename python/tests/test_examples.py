"""The examples and the code of the documentation run as they are printed."""

import asyncio
import importlib.util
import re
from pathlib import Path
from types import ModuleType

import pytest

import granary_client as granary

PYTHON = Path(__file__).resolve().parents[1]


def load(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, PYTHON / "examples" / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.mark.parametrize(
    ("name", "output"),
    [
        ("rank_candidates", "ranked 500 items"),
        ("batch_scoring", "stored 5000 scores"),
        ("fraud", "20.00 is accepted\n150.00 is declined\n180.00 is declined"),
    ],
)
def test_examples_run(name: str, output: str, capsys: pytest.CaptureFixture[str]) -> None:
    load(name).main()
    assert capsys.readouterr().out.startswith(output)


def test_the_fastapi_example_scores_a_user(
    store: granary.DevStore, users: granary.FeatureGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    fastapi = pytest.importorskip("fastapi")
    users.put({"user_id": "42", "updated": "2026-01-31T08:30:00Z", "trips": 5, "rating": 1.0})
    service = store.create_feature_service("fraud", [f"{users.name}:trips", f"{users.name}:rating"])
    monkeypatch.setenv("GRANARY_ENDPOINT", store.endpoint)
    example = load("fastapi_scoring")
    monkeypatch.setattr(example, "SERVICE", str(service))
    assert asyncio.run(example.score("42")) == {"score": 0.5}
    with pytest.raises(fastapi.HTTPException, match="user nobody lacks features"):
        asyncio.run(example.score("nobody"))


def test_the_first_page_runs(capsys: pytest.CaptureFixture[str]) -> None:
    blocks = re.findall(r"```python\n(.*?)```", (PYTHON / "README.md").read_text(), re.DOTALL)
    scope: dict[str, object] = {}
    try:
        for block in blocks:
            exec(block, scope)
    finally:
        started = scope.get("store")
        if isinstance(started, granary.Store):
            started.close()


def test_the_reference_must_equal_the_docstrings() -> None:
    spec = importlib.util.spec_from_file_location("reference", PYTHON / "scripts" / "generate_reference.py")
    assert spec is not None and spec.loader is not None
    script = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(script)
    assert script.PAGE.read_text() == script.page(), "run scripts/generate_reference.py"
