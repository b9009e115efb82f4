"""Prints the rows of the data set `nulls` as Spark reads them, and writes partitioned data sets."""

import json
import sys

from pyspark.sql import SparkSession

directory = sys.argv[1]
builder = SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false")
spark = builder.config("spark.sql.session.timeZone", "UTC").getOrCreate()
rows = spark.read.parquet(f"{directory}/nulls").collect()
print(json.dumps(sorted(f"{row.n} {row.day} {'NULL' if row.land is None else row.land}" for row in rows)))

table = spark.sql("""
    SELECT * FROM VALUES
        ('1', 'Zürich 10:30/a=b%2F+', DATE '2026-03-01', timestamp_millis(1500), true),
        ('2', NULL, NULL, NULL, NULL),
        ('3', 'NULL', DATE '2026-03-02', timestamp_millis(0), false) AS t(n, land, day, `at`, ok)""")
for kind, compression in [("parquet", "snappy"), ("json", "gzip"), ("csv", "none"), ("text", "none")]:
    writer = table.write.partitionBy("land", "day", "at", "ok").option("compression", compression)
    writer.format(kind).save(f"{directory}/spark.{kind}")
