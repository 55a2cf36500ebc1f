"""An RQ producer or worker. `Library` in ../job_queues.py describes the arguments.

This is RQ's default worker, which forks for each job. So each job opens a new connection.
"""

import os
import sys

from redis import Redis
from rq import Queue, Worker  # type: ignore[import-not-found]


def main(role: str, port: str, tagged: str, progress_file: str) -> None:
    progress = os.open(progress_file, os.O_WRONLY | os.O_APPEND)
    connection = Redis("127.0.0.1", int(port))
    queue = Queue("{jobs}" if tagged == "1" else "jobs", connection=connection)

    class CountingWorker(Worker):
        def handle_job_success(self, *arguments: object, **keywords: object) -> None:
            super().handle_job_success(*arguments, **keywords)
            os.write(progress, b".")

    if role == "producer":
        for line in sys.stdin:
            for number in range(int(line)):
                queue.enqueue("operator.add", number, 1)
            os.write(progress, b".")
    else:
        CountingWorker([queue], connection=connection).work(logging_level="WARNING")


if __name__ == "__main__":
    main(*sys.argv[1:])
