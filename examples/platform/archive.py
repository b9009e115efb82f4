"""A Spark job that copies the totals from Kafka to Parquet files and to Cassandra."""

import argparse
from collections.abc import Iterable
from pathlib import Path

from pyspark.sql import DataFrame, Row, SparkSession
from pyspark.sql import functions as sql

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--brokers", required=True)
parser.add_argument("--directory", required=True, help="such as hdfs://HOST:PORT/user/nobody/totals")
parser.add_argument("--cassandra", help="HOST:PORT of a node that has the table shop.totals")
parser.add_argument("--stop-file", type=Path, required=True, help="the job catches up and exits once this exists")
arguments = parser.parse_args()


def upsert(rows: Iterable[Row]) -> None:
    # Only the executors need the driver.
    from cassandra.cluster import Cluster

    host, port = arguments.cassandra.rsplit(":", 1)
    with Cluster([host], port=int(port)) as cluster:
        session = cluster.connect("shop")
        # The count of records only grows. As the timestamp, it keeps a retried task from overwriting a newer total.
        statement = session.prepare("INSERT INTO totals (page, visits) VALUES (?, ?) USING TIMESTAMP ?")
        for row in rows:
            session.execute(statement, (row.page, row.visits, row.records))


def store(changes: DataFrame, batch: int) -> None:
    latest = changes.groupBy("page").agg(sql.max("visits").alias("visits"), sql.max("records").alias("records")).cache()
    latest.write.mode("overwrite").parquet(f"{arguments.directory}/batches/batch={batch}")
    if arguments.cassandra:
        latest.foreachPartition(upsert)
    latest.unpersist()
    print(f"stored batch {batch}", flush=True)


spark = SparkSession.builder.appName("archive").getOrCreate()
query = (
    spark.readStream.format("kafka")
    .option("kafka.bootstrap.servers", arguments.brokers)
    .option("kafka.isolation.level", "read_committed")
    .option("subscribe", "totals")
    .option("startingOffsets", "earliest")
    .load()
    .select(sql.from_json(sql.col("value").cast("string"), "page STRING, visits LONG, records LONG").alias("total"))
    .select("total.*")
    .writeStream.foreachBatch(store)
    .option("checkpointLocation", f"{arguments.directory}/checkpoint")
    .trigger(processingTime="5 seconds")
    .start()
)
while not arguments.stop_file.exists():
    # Raises the error of a query that has failed.
    query.awaitTermination(1)
query.processAllAvailable()
query.stop()
spark.stop()
