"""A Spark job that prints the latest visits of each page as JSON. Its argument is the directory of `archive.py`."""

import json
import sys

from pyspark.sql import SparkSession

spark = SparkSession.builder.appName("report").getOrCreate()
latest = spark.read.parquet(f"{sys.argv[1]}/batches").groupBy("page").max("visits")
print(json.dumps({page: visits for page, visits in latest.collect()}, sort_keys=True))
spark.stop()
