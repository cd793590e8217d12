"""Which lanes CI chooses, and what `.ci/run` does with them when steps fail or time runs out."""

import fnmatch
import os
import shutil
import subprocess
from pathlib import Path

import pytest

import lanes

ROOT = Path(__file__).resolve().parents[1]
NAMES = [lane.name for lane in lanes.LANES]
FILES = {"crates/sources/src/lib.rs": "1", "crates/row/src/lib.rs": "1", "deploy/docker/build": "1"}


@pytest.fixture(autouse=True)
def in_the_repository(monkeypatch):
    monkeypatch.chdir(ROOT)


def touched(files, before, passed):
    return [lane.name for lane, is_touched in lanes.order(files, before, passed) if is_touched]


def record(passed, name, files, at):
    (passed / name).write_text(lanes.digest(lanes.LANES[NAMES.index(name)], files))
    os.utime(passed / name, (at, at))


def test_each_file_of_end_to_end_tests_runs_once():
    chosen = [file for name in ["e2e", *NAMES] for file in lanes.tests_of(name)]
    assert sorted(chosen) == sorted(map(str, Path("tests/e2e").rglob("test_*.py")))
    assert lanes.owner("tests/e2e/new/test_new.py") == "other-e2e"


def test_each_pattern_covers_a_file():
    files = list(lanes.present_files())
    tests = " ".join([lanes.GATE_TESTS, *(lane.tests for lane in lanes.LANES)])
    patterns = {pattern for lane in lanes.LANES for pattern in lanes.patterns_of(lane).split()}
    patterns |= {f"tests/e2e/{pattern}" for pattern in tests.split()}
    assert not {pattern for pattern in patterns if not fnmatch.filter(files, f"{pattern}*")}


@pytest.mark.parametrize(("path", "expected"), [
    ("LICENSE", set()),
    ("docs/guides/load.md", {"docs"}),
    ("deploy/docker/build", {"kubernetes"}),
    ("crates/sources/src/lib.rs", {"kafka", "rustdoc"}),
    ("crates/row/src/lib.rs", {"upgrade", "recovery", "rustdoc"}),
    ("tests/e2e/feast/feast_servers.py", {"feast"}),
    ("rust-toolchain.toml", set(NAMES)),
])
def test_a_change_touches_its_lanes(path, expected, tmp_path):
    assert set(touched(FILES | {path: "2"}, FILES, tmp_path)) == expected


def test_a_lane_stays_touched_until_it_passes(tmp_path):
    changed = FILES | {"deploy/docker/build": "2"}
    record(tmp_path, "kubernetes", FILES, at=1)
    assert touched(changed, changed, tmp_path) == ["kubernetes"]
    record(tmp_path, "kubernetes", changed, at=2)
    assert touched(changed, FILES, tmp_path) == []


def test_the_upgrade_comes_first_then_touched_lanes_then_those_that_waited_longest(tmp_path):
    for age, name in enumerate(NAMES):
        record(tmp_path, name, FILES, at=100 - age)
    first = ["upgrade", "rustdoc", "recovery"]
    found = [lane.name for lane, _ in lanes.order(FILES | {"crates/row/src/lib.rs": "2"}, FILES, tmp_path)]
    assert found == first + [name for name in reversed(NAMES) if name not in first]


def test_lanes_take_turns_on_machines_that_keep_nothing(tmp_path):
    commits = [FILES | {"LICENSE": str(number)} for number in range(200)]
    assert {lanes.order(files, FILES, tmp_path)[0][0].name for files in commits} == set(NAMES)


@pytest.fixture
def run(tmp_path):
    """Runs `.ci/run` with other steps. Lanes are given with their minutes; `cases` are arms of the shell's `case`."""
    def run(minutes, *arguments, cases="", seconds=600):
        (tmp_path / ".ci").mkdir()
        shutil.copy(ROOT / ".ci/run", tmp_path / ".ci")
        (tmp_path / ".ci/lanes.py").write_text("\n".join(f"print('{n} {m} touched 0')" for n, m in minutes.items()))
        (tmp_path / ".ci/steps").write_text(f"#!/bin/sh\necho Running\ncase $1 in {cases} esac\n")
        (tmp_path / ".ci/steps").chmod(0o755)
        variables = {"CI": "", "XDG_CACHE_HOME": str(tmp_path), "GRANARY_CI_SECONDS": str(seconds)}
        done = subprocess.run(["bash", tmp_path / ".ci/run", *arguments], env=os.environ | variables,
                              stdout=subprocess.PIPE, text=True, timeout=120)
        passed = {file.name for file in tmp_path.glob("granary-ci/passed/*")}
        return done.returncode, passed, done.stdout.partition("NOT RUN")[2]

    return run


def test_a_lane_that_does_not_fit_or_cannot_run_is_named_and_fails_nothing(run):
    status, passed, left = run({"long": 9, "odd": 1, "short": 1}, cases="odd) exit 77;;")
    assert (status, passed) == (0, {"short"})
    assert "long (touched): no time" in left and "odd: cannot run" in left


def test_a_late_lane_is_stopped_and_fails_nothing(run):
    status, passed, left = run({"late": 0}, cases="late) sleep 100;;", seconds=15)
    assert (status, passed) == (0, set())
    assert "late:" in left or "late (touched): no time" in left


def test_a_lane_that_fails_fails_the_run_after_the_others(run):
    # The status with which `timeout` ends.
    assert run({"bad": 1, "good": 1}, cases="bad) exit 124;;")[:2] == (1, {"good"})


@pytest.mark.parametrize("step", ["format", "build", "e2e", "test", "clippy"])
def test_no_lane_follows_a_failure_in_the_gate(run, step):
    assert run({"good": 1}, cases=f"{step}) exit 1;;")[:2] == (1, set())


@pytest.mark.parametrize(("argument", "expected"), [("all", {"a", "b"}), ("gate", set()), ("b", {"b"})])
def test_arguments_choose_lanes_whatever_the_time(run, argument, expected):
    assert run({"a": 100, "b": 100}, argument)[:2] == (0, expected)
