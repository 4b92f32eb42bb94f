"""RQ for workers.py."""

import job
from redis import Redis
from rq import Queue

connection = Redis.from_url(job.URL)


def worker_arguments(queue):
    return ["rq.cli", "worker", "--quiet", "--url", job.URL, queue]


def add(queue, number):
    Queue(queue, connection=connection).enqueue(job.run, number)
