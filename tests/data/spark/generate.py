"""Writes the directories next to this file with Spark's default options, for `python/tests/test_files.py`.

The files are committed, so that the tests need neither Spark nor Java. They were written by PySpark 4.3.0.
"""

from pathlib import Path

from pyspark.sql import SparkSession

HERE = Path(__file__).resolve().parent
spark = SparkSession.builder.master("local[1]").config("spark.sql.session.timeZone", "UTC").getOrCreate()
AT = "timestamp'2026-06-01 10:00:00' AS at"


def writer(query):
    return spark.sql(query).coalesce(1).write.mode("overwrite")


TEXTS = rf"""SELECT id, {AT}, text, x FROM VALUES
    ('a', 'a,b\\', double('nan')), ('b', 'ends with "', 1e20d), ('c', 'back\\slash\\', null), ('d', '', null),
    ('e', null, null), ('f', 'two\nlines', null), ('g', '"C:\\dir", x\\"y', null) AS t(id, text, x)"""
writer(TEXTS).csv(str(HERE / "texts-csv"), header=True)
writer(TEXTS).csv(str(HERE / "texts-csv-bzip2"), header=True, compression="bzip2")
writer(TEXTS).csv(str(HERE / "texts-csv-snappy"), header=True, compression="snappy")
writer(TEXTS).csv(str(HERE / "texts-csv-no-header"))
writer(TEXTS).json(str(HERE / "texts-json"))

PARTITIONED = f"""SELECT id, {AT}, text, month FROM VALUES ('a', 'a/b=c: d%+', 3), ('b', null, null) AS t(id, text, month)"""
writer(PARTITIONED).partitionBy("text", "month").parquet(str(HERE / "partitioned"))
writer(f"SELECT 'a' AS id, {AT}").partitionBy("at").parquet(str(HERE / "partitioned-by-time"))

TIMES = f"""SELECT id, {AT}, until FROM VALUES
    ('a', timestamp'9999-12-31 23:59:59.999999'), ('b', timestamp'1500-03-01'), ('c', null) AS t(id, until)"""
writer(TIMES).parquet(str(HERE / "int96"))
spark.conf.set("spark.sql.parquet.int96RebaseModeInWrite", "LEGACY")
writer(TIMES).parquet(str(HERE / "int96-old-calendar"))
writer(f"{TIMES} WHERE id != 'b'").parquet(str(HERE / "int96-old-calendar-late"))

for checksum in HERE.rglob("*.crc"):
    checksum.unlink()
