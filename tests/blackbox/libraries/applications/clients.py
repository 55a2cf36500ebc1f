"""Applications of redis-py, Celery and RQ that find the primary through Sentinel. application_kit.py starts them, and describes the protocol."""

import itertools
import json
import os
import sys
import time
from types import SimpleNamespace

SETTINGS = SimpleNamespace(**json.loads(os.environ["SETTINGS"]))
SENTINELS = [("127.0.0.1", port) for port in SETTINGS.ports]
TIMEOUTS = {"socket_timeout": SETTINGS.timeout, "socket_connect_timeout": SETTINGS.timeout} if SETTINGS.timeout else {}
SENTINEL_OPTIONS = {"password": SETTINGS.password, **TIMEOUTS}


def report(outcome):
    with open(SETTINGS.journal, "a") as journal:
        journal.write(json.dumps([time.monotonic(), outcome]) + "\n")


def produce(write):
    for number in itertools.count():
        try:
            write(number)
        except Exception as error:
            report(f"{type(error).__name__}: {error}")
        else:
            report(number)
        time.sleep(SETTINGS.interval)


def redis_py(_role):
    from redis.sentinel import Sentinel

    sentinel = Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_OPTIONS)
    primary = sentinel.master_for(SETTINGS.name, password=SETTINGS.password, db=SETTINGS.db, **TIMEOUTS)
    produce(lambda number: primary.set(f"item-{number}", number))


def celery(role):
    from celery import Celery

    url = ";".join(f"sentinel://:{SETTINGS.password}@{host}:{port}/{SETTINGS.db}" for host, port in SENTINELS)
    app = Celery("jobs", broker=url)
    app.conf.broker_transport_options = {"master_name": SETTINGS.name, "sentinel_kwargs": SENTINEL_OPTIONS, **TIMEOUTS}
    app.conf.task_acks_late = True
    task = app.task(name="report")(report)
    if role == "worker":
        app.worker_main(["--quiet", "worker", "--concurrency", "1", "--without-mingle"])  # mingling only delays the startup
    else:
        produce(lambda number: task.apply_async([number], task_id=f"item-{number}"))


def rq(role):
    from rq import Queue, Worker
    from rq.cli.helpers import get_redis_from_config

    # The setting of `rq worker --config`. Its socket timeout would also limit the worker's blocking reads, so only the producer has one.
    connection = get_redis_from_config({"SENTINEL": {
        "INSTANCES": SENTINELS, "MASTER_NAME": SETTINGS.name, "PASSWORD": SETTINGS.password, "DB": SETTINGS.db,
        "SENTINEL_KWARGS": SENTINEL_OPTIONS, "CONNECTION_KWARGS": TIMEOUTS if role == "producer" else {},
    }})
    queue = Queue("jobs", connection=connection)
    if role == "worker":
        Worker([queue], connection=connection).work(logging_level="WARNING")
    else:
        produce(lambda number: queue.enqueue("clients.report", number, job_id=f"item-{number}"))


if __name__ == "__main__":
    {"redis-py": redis_py, "Celery": celery, "Celery without a worker": celery, "RQ": rq}[sys.argv[1]](sys.argv[2])
