"""An idle and a busy worker of one framework: `python3 workers.py celery|rq|channels`.

`REDIS_ADDRESS` names the server, and `WORKER_DATA` a new folder. Each line of input is a command:

- `start` begins to add jobs for the busy worker.
- `report` ends that, waits for a last job of each worker, and describes the jobs and the errors.
"""

import importlib
import itertools
import json
import subprocess
import sys
import threading
import time

from job import DATA, finished

QUEUES = ["idle", "busy"]
PAUSE_SECONDS = 0.2
TIMEOUT_SECONDS = 90


class Workers:
    def __init__(self, framework):
        self.framework = framework
        self.numbers = itertools.count()
        self.accepted = []
        self.errors = []
        self.stopping = threading.Event()
        self.producer = None
        self.processes = [self.spawn(queue) for queue in QUEUES]

    def spawn(self, queue):
        """Starts a worker that ends with this process. It prints only warnings and errors."""
        python = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-u", "-m"]
        process = subprocess.Popen(
            python + self.framework.worker_arguments(queue),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        threading.Thread(target=self.collect_errors, args=[process], daemon=True).start()
        return process

    def collect_errors(self, process):
        for line in process.stdout:
            self.errors.append(line.rstrip())

    def add(self, queue):
        number = next(self.numbers)
        try:
            self.framework.add(queue, number)
        except Exception as error:  # noqa: BLE001 (the report lists every error)
            self.errors.append(repr(error))
        else:
            self.accepted.append(number)
        return number

    def produce(self):
        while not self.stopping.wait(PAUSE_SECONDS):
            self.add("busy")

    def wait_for(self, jobs):
        """Returns whether the jobs finish in time, while all workers still run."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and all(each.poll() is None for each in self.processes):
            if set(jobs) <= set(finished()):
                return True
            time.sleep(0.05)
        return False

    def start(self):
        self.add("busy")
        self.stopping.clear()
        self.producer = threading.Thread(target=self.produce, daemon=True)
        self.producer.start()

    def report(self):
        self.stopping.set()
        if self.producer:
            self.producer.join()

        # Each worker does its jobs in order, so no earlier job can follow these.
        is_working = self.wait_for([self.add(queue) for queue in QUEUES])
        runs = finished()
        accepted, self.accepted = self.accepted, []
        errors, self.errors = self.errors, []
        return {
            "is_working": is_working,
            "accepted": len(accepted),
            "lost": len(set(accepted) - set(runs)),
            "doubled": len(runs) - len(set(runs)),
            "errors": errors,
        }


DATA.mkdir()
workers = Workers(importlib.import_module(f"with_{sys.argv[1]}"))
for command in sys.stdin:
    result = {"start": workers.start, "report": workers.report}[command.strip()]()
    print(json.dumps(result), flush=True)
