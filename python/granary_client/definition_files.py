"""The methods of a `Store` for files of SQL that describe all of its groups, views, services and sources."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from . import notebook
from .connection import BULK_TIMEOUT, Call, Connection, Method
from .dev_server import run_command
from .errors import AlreadyExists, GranaryError, InvalidRequest, ServerError, warn
from .views import wait_until_all_are_ready
from .wire import feature_store as wire

_SERVICE = "/granary.v1.FeatureStore/"
_PLAN = Method(_SERVICE + "PlanDefinitions", wire.DefinitionPlan)
# A repetition would report no changes, or refuse the plan's id.
_APPLY = Method(_SERVICE + "ApplyDefinitions", wire.DefinitionPlan, is_repeatable=False)
_EXPORT = Method(_SERVICE + "ExportDefinitions", wire.ExportDefinitionsResponse)

#: The path of a directory or of one file, or the texts of files by their names.
Files = str | os.PathLike[str] | Mapping[str, str]


@dataclass(frozen=True)
class Plan:
    """The changes that `Store.plan` has found, or that `Store.apply` has made. `print` lists the changes.

    Attributes:
        id: Changes with the statements, with `prune`, and with every change of a definition in the store.
        differs: Whether something changes, or the store keeps something that the files do not have. Old versions do
            not count.
        changes: In the order in which they are made.
    """

    id: str
    differs: bool
    changes: list[Change]

    def __str__(self) -> str:
        return "\n".join(map(str, self.changes)) or "no changes"

    def _repr_html_(self) -> str:
        heading = notebook.heading(f"plan {self.id}", "" if self.changes else "no changes")
        return heading + notebook.records([vars(change) for change in self.changes])


@dataclass(frozen=True)
class Change:
    """One entry of a `Plan`.

    Attributes:
        action: `create`, `update`, `new version`, `drop`, or `keep` for what is not in the files and is not dropped.
        kind: `feature group`, `feature view`, `feature service` or `source`.
        name: Without a version.
        version: The version that is created, dropped or kept; None if the change is about no single version.
        details: For people, such as `add the feature age Integral`.
        backfill: What must be computed before the version is ready, if anything.
        affected_services: The feature services that read the group or the view, also through other views.
        place: As `path:line`; None for what is not in the files.
    """

    action: str
    kind: str
    name: str
    version: int | None
    details: list[str]
    backfill: str | None
    affected_services: list[str]
    place: str | None

    @property
    def reference(self) -> str:
        """`name@version`, or the name if the change is about no single version."""
        return f"{self.name}@{self.version}" if self.version else self.name

    def __str__(self) -> str:
        notes = {"backfill": self.backfill, "affects": ", ".join(self.affected_services)}
        lines = [*self.details, *(f"{label}: {text}" for label, text in notes.items() if text)]
        return "\n    ".join([f"{self.action}: {self.kind} {self.reference}", *lines])


class DefinitionFileCalls:
    """The part of `Store` that compares the store with files."""

    _connection: Connection

    def plan(self, files: Files, *, prune: bool = False) -> Plan:
        """Returns the changes that `apply` would make. Changes nothing.

        Args:
            files: A directory, which stands for all `.sql` files below it that are not hidden; one file; or texts by
                the names of their files, such as `{"users.sql": "CREATE FEATURE GROUP …"}`.
            prune: Also drops what the files do not have, and shortens retentions.

        Raises:
            InvalidRequest: With the file, the line and the column of a mistake, and if there is no file.
        """
        request = wire.DefinitionsRequest(files=_read_files(files), prune=prune)
        return self._connection.run(Call(_PLAN, request, _parse_plan, BULK_TIMEOUT))

    def apply(
        self,
        files: Files,
        *,
        prune: bool = False,
        plan: Plan | str | None = None,
        wait: bool = True,
        timeout: float = 3600.0,
    ) -> Plan:
        """Makes the store what the files describe: all changes or none. Returns the changes.

        Args:
            files: As in `plan`. So is `prune`.
            plan: An earlier result of `plan`, or its id. Then exactly these changes are made.
            wait: Returns only when the newest version of each view in the store is ready. If that wait fails, the
                error says that the files are applied. Sources are not awaited: see `Source.wait`.
            timeout: Seconds to wait for each view.

        Raises:
            Conflict: If the statements, `prune` or a definition in the store have changed since `plan`.
        """
        if plan == "":
            raise InvalidRequest("plan is a result of `plan`, its id, or None, got an empty text")
        plan_id = plan.id if isinstance(plan, Plan) else plan
        request = wire.DefinitionsRequest(files=_read_files(files), prune=prune, plan_id=plan_id)
        applied = self._connection.run(Call(_APPLY, request, _parse_plan, BULK_TIMEOUT))
        if wait:
            try:
                wait_until_all_are_ready(self._connection, timeout)
            except GranaryError as error:
                raise type(error)(f"the files are applied, but {error}") from None
        return applied

    def export(self, directory: str | os.PathLike[str]) -> list[Path]:
        """Writes a file for each group, view, service and source that you may describe, and returns the paths.

        Applying these files changes nothing. Otherwise a warning says why.

        Raises:
            AlreadyExists: If the directory has `.sql` files. Nothing was written.
        """
        root = Path(directory)
        if root.exists() and (found := next(_sql_files(root), None)):
            raise AlreadyExists(f"the directory has definitions already: export to a new directory file={found}")
        response = self._connection.run(Call(_EXPORT, wire.ExportDefinitionsRequest(), lambda it: it, BULK_TIMEOUT))
        texts = {root / file.path: file.sql for file in response.files}
        if outside := [path for path in texts if not path.resolve().is_relative_to(root.resolve())]:
            raise ServerError(f"the server has named a file outside of the directory file={outside[0]}")
        for path, sql in texts.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(sql.encode())
        for warning in response.warnings:
            warn(warning)
        return list(texts)


def init(directory: str | os.PathLike[str]) -> list[Path]:
    """Writes a small project for `Store.apply` by running `granary init`, and returns the paths of its files.

    Raises:
        DevServerError: If the program `granary` is not found where `dev` looks for it.
        InvalidRequest: If the directory has `.sql` files, or cannot be written.
    """
    return [Path(path) for path in run_command("init", "--", os.fspath(directory))["files"]]


def _read_files(files: Files) -> list[wire.DefinitionFile]:
    if not isinstance(files, (str, os.PathLike, Mapping)):
        raise InvalidRequest(f"files are a path, or a dict of texts by their names, got {type(files).__name__}")
    texts = files if isinstance(files, Mapping) else _read_texts(Path(files))
    if not any(sql.strip() for sql in texts.values()):
        raise InvalidRequest(f"there is no .sql file with a statement in {files}")
    return [wire.DefinitionFile(path=path, sql=sql) for path, sql in texts.items()]


def _read_texts(path: Path) -> dict[str, str]:
    texts, file = {}, path
    try:
        for file in _sql_files(path) if path.is_dir() else [path]:
            texts[str(file)] = file.read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError:
        raise InvalidRequest(f"definitions must be in UTF-8 file={file}") from None
    except OSError as error:
        raise InvalidRequest(f"the definitions cannot be read: {error}") from None
    return texts


def _sql_files(directory: Path) -> Iterator[Path]:
    """`Path.rglob` would skip a directory that cannot be read, and `prune` would then drop its definitions."""
    for path in sorted(directory.iterdir()):
        if path.name.startswith("."):
            continue
        if stat.S_ISDIR(path.stat().st_mode):
            yield from _sql_files(path)
        elif path.suffix.lower() == ".sql":
            yield path


def _parse_plan(plan: wire.DefinitionPlan) -> Plan:
    return Plan(plan.id, plan.differs, [_parse_change(change) for change in plan.changes])


def _parse_change(change: wire.DefinitionChange) -> Change:
    return Change(
        action=change.action,
        kind=change.kind,
        name=change.name,
        version=change.version or None,
        details=list(change.details),
        backfill=change.backfill or None,
        affected_services=list(change.affected_services),
        place=change.place or None,
    )
