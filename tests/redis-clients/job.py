"""The job of workers.py. It records its runs in a file, which no fault of Redis affects."""

import os
import time
from pathlib import Path

URL = f"redis://{os.environ['REDIS_ADDRESS']}"
DATA = Path(os.environ["WORKER_DATA"])
RUNS = DATA / "runs"
WORK_SECONDS = 0.1


def run(number):
    time.sleep(WORK_SECONDS)
    with RUNS.open("a") as runs:
        runs.write(f"{number}\n")


def finished():
    """Returns the job's number for each run."""
    return [int(line) for line in RUNS.read_text().split()] if RUNS.exists() else []
