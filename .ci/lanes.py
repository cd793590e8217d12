"""The lanes of CI: which paths each one covers, which end-to-end tests it has, and which lane comes first.

    lanes.py order DIRECTORY   a line for each lane: name, minutes, `touched` or `untouched`, digest of its files
    lanes.py tests NAME        the files of end-to-end tests of a lane, or of the gate's step `e2e`

When a lane passes, `.ci/run` writes its digest to DIRECTORY/NAME. The commands of the lanes are in `.ci/steps`.
"""

import dataclasses
import fnmatch
import hashlib
import subprocess
import sys
import time
from pathlib import Path


@dataclasses.dataclass(frozen=True)
class Lane:
    """Paths are patterns, separated by spaces. A pattern covers all that begins with it, and `*` matches `/` too."""

    name: str
    # How long it takes on two cores after the gate, with its installations.
    minutes: int
    # The crates, by their directories, and the other paths whose changes are most likely to make it fail.
    crates: str
    paths: str = ""
    # Below tests/e2e. A file belongs to the first lane that covers it.
    tests: str = ""


GATE_TESTS = (
    "sagemaker/test_boto3.py sagemaker/test_runtime.py grpc/test_grpc.py offline/test_joins.py recovery/test_crash.py "
    "access/test_signature.py cli/test_readme.py"
)
# The crates that define what is stored, or sent from one process to another.
FORMATS = "backup catalog consensus encryption jobs node offline-store online-store proto row statistics types windows"
LANES = [
    Lane("upgrade", 3, FORMATS, "proto/ .ci/upgrade Cargo.lock tests/e2e/recovery/test_upgrade.py",
         tests="recovery/test_previous_release.py"),
    Lane("security", 4, "api auth policies tls transport", "docs/operations/security.md",
         tests="access/test_access_online.py access/test_access_table.py access/test_tls.py"),
    Lane("access", 4, "auth policies query quotas router", "docs/operations/security.md", tests="access/"),
    Lane("aws", 4, "api aws-compat", tests="aws/ sagemaker/"),
    Lane("sql", 2, "expressions query sql",
         tests="sql/ offline/test_distributed.py offline/test_flight_sql.py offline/test_queries.py"),
    Lane("buckets", 5, "", "crates/offline-store/src/warehouse Cargo.lock", tests="offline/test_other_buckets.py"),
    Lane("offline", 10, "columns compactor drift ingest jobs offline-store query statistics views",
         "docs/guides/clients.md", tests="offline/"),
    Lane("recovery", 4, f"{FORMATS} restore store*", "proto/ docs/operations/lost-cluster.md", tests="recovery/"),
    Lane("kafka", 8, "sources", "crates/*/src/*source", tests="kafka_sources/"),
    Lane("feast", 3, "api", "proto/feast/ crates/*/src/*feast", tests="feast/"),
    Lane("other-e2e", 6, "cli client console granary loadgen server stream-client", "proto/granary/v1/", tests="*"),
    Lane("python", 8, "api cli client columns ingest query views", "python/ proto/granary/v1/"),
    Lane("docs", 6, "cli", "*.md docs/ tests/docs/ python/granary_client/ .ci/docs"),
    Lane("rustdoc", 3, "", "*.rs"),
    Lane("demo", 3, "cli granary server", "deploy/local/"),
    Lane("online", 10, "api auth router server", "*Cargo.toml Cargo.lock benches/src/ benches/online.toml"),
    Lane("one-build", 2, "", "*Cargo.toml Cargo.lock"),
    Lane("kubernetes", 10, "controller placement server",
         "deploy/helm/granary/ deploy/docker/ tests/kubernetes/ .ci/kubernetes"),
    Lane("monitoring", 3, "", "crates/*/src/*metrics deploy/helm/ tests/monitoring/ .ci/monitoring"),
    Lane("fuzz", 6, "api auth columns proto", "proto/ tests/fuzz/"),
    Lane("packages", 4, "", "deploy/package deploy/notices deploy/wheel/ deploy/helm/ python/pyproject.toml Cargo.lock "
         ".github/ .ci/packages"),
]
PATHS_OF_ALL = "rust-toolchain.toml .python-version .ci/cached .ci/steps"
PATHS_OF_E2E = "tests/e2e/support/ tests/e2e/conftest.py tests/e2e/pytest.ini tests/e2e/requirements.txt"
# Where a lane has never passed, the commits of this time before the last one count as the change.
CHANGE_SECONDS = 6 * 3600

# The ids of the contents of files, by path.
Files = dict[str, str]


def covers(patterns: str, path: str) -> bool:
    return any(fnmatch.fnmatchcase(path, f"{pattern}*") for pattern in patterns.split())


def owner(path: str) -> str | None:
    """The lane or the step that runs a file of tests/e2e, or whose tests are beside it."""
    if not path.startswith("tests/e2e/"):
        return None
    owners = [("e2e", GATE_TESTS), *((lane.name, lane.tests) for lane in LANES)]
    return next(name for name, tests in owners if covers(tests, path.removeprefix("tests/e2e/")))


def tests_of(name: str) -> list[str]:
    files = {file for pattern in ("test_*.py", "*_test.py") for file in Path("tests/e2e").rglob(pattern)}
    return sorted(str(file) for file in files if owner(str(file)) == name)


def patterns_of(lane: Lane) -> str:
    crates = [f"crates/{crate}/" for crate in lane.crates.split()]
    return " ".join([*crates, lane.paths, PATHS_OF_ALL, PATHS_OF_E2E if lane.tests else ""])


def digest(lane: Lane, files: Files) -> str:
    patterns = patterns_of(lane)
    own = sorted(file for file in files.items() if covers(patterns, file[0]) or owner(file[0]) == lane.name)
    return hashlib.sha256(repr(own).encode()).hexdigest()


def order(files: Files, before: Files, passed: Path) -> list[tuple[Lane, bool]]:
    """Each lane, and whether its files differ from those with which it last passed, or else from those `before`.

    Touched lanes come first, and the upgrade first of those. Then comes what has waited longest. Lanes that have never
    passed are shuffled by the files, so that they also take turns on machines that keep nothing.
    """
    ranked = []
    for lane in LANES:
        record = passed / lane.name
        known = record.read_text().strip() if record.exists() else digest(lane, before)
        is_touched = known != digest(lane, files)
        passed_at = record.stat().st_mtime if record.exists() else 0
        lot = hashlib.sha256(repr((lane.name, files)).encode()).digest()
        ranked.append(((not is_touched, not (is_touched and lane.name == "upgrade"), passed_at, lot), lane, is_touched))
    return [(lane, is_touched) for _, lane, is_touched in sorted(ranked, key=lambda it: it[0])]


def git(*arguments: str) -> list[str]:
    command = ["git", "-c", "core.quotePath=false", *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()


def files_of(commit: str) -> Files:
    return {path: entry for entry, path in (line.split("\t") for line in git("ls-tree", "-r", commit))}


def present_files() -> Files:
    """A file with uncommitted changes never equals an earlier one."""
    changed = git("diff", "--name-only", "--no-renames", "HEAD") + git("ls-files", "--others", "--exclude-standard")
    return files_of("HEAD") | dict.fromkeys(changed, f"changed before {time.time()}")


def files_before_the_change() -> Files:
    """Nothing if the clone is too shallow, so that all lanes count as touched."""
    (last,) = git("log", "-1", "--format=%ct")
    found = git("rev-list", "-1", "--first-parent", f"--min-age={int(last) - CHANGE_SECONDS}", "HEAD")
    return files_of(found[0]) if found else {}


def main() -> None:
    match sys.argv[1:]:
        case ["order", directory]:
            files = present_files()
            for lane, is_touched in order(files, files_before_the_change(), Path(directory)):
                print(lane.name, lane.minutes, "touched" if is_touched else "untouched", digest(lane, files))
        case ["tests", name]:
            print(*tests_of(name))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
