"""Faults of pipelines, each planted into its own column of the flights. `benches/drift` gives the same rows to Evidently."""

import numpy
import polars
from polars import col, lit, when

from servers import ROOT


def in_rows(percent, value):
    return lambda column: when(col("id").hash(7) % 100 < percent).then(lit(value)).otherwise(column)


def vector(factor=1):
    return polars.concat_list([(col(name) * factor).cast(polars.Float32) for name in ("distance", "hour", "minute")])


LATE = col("dep_delay").fill_null(0) > 100
DISTANCE, AIR_TIME = col("distance").cast(polars.Float64), col("air_time").cast(polars.Float64)

# By name: the healthy column, the fault, and a part of the right sentence. No distribution shows the last fault.
FAULTS = {
    "sentinel": (col("dep_delay"), in_rows(4, -9999), "are -9999"),
    "rare_sentinel": (AIR_TIME, in_rows(1, 99999), "are 99999"),
    "flag_off": (LATE.cast(polars.Int64), lambda it: it * 0, "100% of the values are 0"),
    "sparse_cents": (when(LATE).then(DISTANCE).otherwise(0), lambda it: it * 100, "are above"),
    "new_category": (col("dest"), in_rows(5, "TBD"), 'are "TBD"'),
    "lower_case": (col("tailnum"), lambda it: it.str.to_lowercase(), "have lower-case letters"),
    "zero_vectors": (vector(), lambda _: vector(in_rows(5, 0)(lit(1))), "are vectors of zeros"),
    "scaled_vectors": (vector(), lambda _: vector(0.001), "have a norm below"),
    "kilometres": (DISTANCE, lambda it: (it * 1.609).round(), "median"),
    "shift": (col("arr_delay"), lambda it: it + 30, "median"),
    "sign": (col("dep_delay"), lambda it: -it, "median"),
    "stuck": (AIR_TIME, lambda it: it * 0 + 120, "100% of the values are 120"),
    "clipped": (DISTANCE, lambda it: it.clip(0, 2_000), "are 2000"),
    "rounded": (AIR_TIME / 60, lambda it: it.round(), "are whole numbers"),
    "nulls": (DISTANCE, in_rows(5, None), "are null"),
    "nulls_as_zero": (AIR_TIME, lambda it: it.fill_null(0), "are 0"),
    "renamed": (col("carrier"), lambda it: it.replace("WN", "SW"), '"SW"|"WN"'),
    "truncated": (col("tailnum"), lambda it: it.str.head(4), "length"),
    "padded": (col("dest"), lambda it: it + in_rows(3, " ")(lit("")), "white space at an end"),
    "time_zone": (col("hour"), lambda it: (it + 5) % 24, "are (above|below)"),
    "shuffled": (DISTANCE, lambda it: it.shuffle(1), None),
}


def flights():
    rows = polars.read_parquet(ROOT / "tests/data/nycflights/flights.parquet")
    return rows.with_columns(id=numpy.arange(len(rows)), at="time_hour")


def healthy(rows):
    return rows.select("id", "at", **{name: column for name, (column, *_) in FAULTS.items()})


def faulty(rows):
    return rows.select("id", "at", **{name: plant(column) for name, (column, plant, _) in FAULTS.items()})
