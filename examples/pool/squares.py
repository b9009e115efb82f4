"""A framework that runs one worker for each of five numbers, and retries those that the cluster stops."""

import sys

from proffer import Ended, Pool

with Pool("squares") as pool:

    def start(number: str) -> None:
        pool.start(number, f"echo $(({number} * {number}))", cpus=0.1, mem=32)

    remaining = {"1", "2", "3", "4", "5"}
    for number in remaining:
        start(number)
    for event in pool:
        match event:
            case Ended(number, "finished"):
                print(number, "is done")
                remaining.remove(number)
            case Ended(number, "lost" | "preempted" | "drained"):
                start(number)
            case Ended(number, _, message):
                sys.exit(f"{number} failed: {message}")
        if not remaining:
            break
