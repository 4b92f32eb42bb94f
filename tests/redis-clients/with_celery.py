"""Celery for workers.py, with Redis as its broker and its result backend."""

import job
from celery import Celery

app = Celery(broker=job.URL, backend=job.URL)
task = app.task(job.run)


def worker_arguments(queue):
    options = ["--queues", queue, "--hostname", queue, "--concurrency", "1"]
    return ["celery", "--quiet", "--app", __name__, "worker", *options]


def add(queue, number):
    task.apply_async([number], queue=queue)
