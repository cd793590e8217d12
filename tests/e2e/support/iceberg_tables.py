"""Groups of TableFormat Iceberg, and their tables as deltalake and pyiceberg read them."""

import pathlib

import deltalake
from pyiceberg.table import StaticTable
from users import create_users


def create(control, name, **offline):
    return create_users(
        control,
        name,
        OfflineStoreConfig={"S3StorageConfig": {"S3Uri": "s3://features/ice"}, "TableFormat": "Iceberg", **offline},
    )


class Books:
    """One table's directory, which both kinds of readers know."""

    def __init__(self, server, group):
        self.above = pathlib.Path(server.data_dir), f"offline-store/{group}-"

    @property
    def directory(self):
        root, part = self.above
        logs = [log for log in root.rglob("_delta_log") if part in str(log)]
        return logs[0].parent.parent if logs else None

    def delta(self, version=None):
        return deltalake.DeltaTable(str(self.directory / "data"), version=version)

    def has_rows(self):
        """Whether the Delta table has more than its first commit, which makes it."""
        try:
            return self.directory is not None and self.delta().version() >= 1
        except deltalake.exceptions.TableNotFoundError:
            return False  # its directory is there, its first commit not yet

    def iceberg(self):
        """As the hint says, which is all that a reader of a bare directory knows."""
        metadata = self.directory / "metadata"
        number = (metadata / "version-hint.text").read_text()
        return StaticTable.from_metadata(str(metadata / f"v{number}.metadata.json"))

    def shown(self):
        """The Delta version that is shown; None as long as nothing is."""
        if not self.directory or not (self.directory / "metadata" / "version-hint.text").exists():
            return None
        return int(self.iceberg().metadata.properties["granary.delta-version"])

    def rows(self):
        return 0 if self.shown() is None else self.iceberg().scan().to_arrow().num_rows

    def caught_up(self):
        return self.shown() is not None and self.shown() == self.delta().version()


def sorted_rows(table):
    """Rows in the order of their events, without regard to how wide a reader makes its strings."""
    rows = table.to_pylist()
    return sorted(rows, key=lambda row: (row["granary_stream"] or "", row["granary_sequence"] or 0, row["user_id"]))
