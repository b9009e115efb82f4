"""A Spark job that prints the Unix time at which its first executor has registered."""

import time

from cluster import wait_for
from pyspark import SparkContext

with SparkContext(appName="first-executor") as context:
    # The list includes the driver.
    wait_for("an executor", lambda: len(context._jsc.sc().statusTracker().getExecutorInfos()) > 1, interval=0.05)
    print(time.time())
