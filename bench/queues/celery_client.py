"""A Celery producer or worker, with the server as broker and result backend. `Library` in ../job_queues.py describes the arguments."""

import os
import sys

from celery import Celery, signals  # type: ignore[import-not-found]


def main(role: str, port: str, tagged: str, progress_file: str) -> None:
    progress = os.open(progress_file, os.O_WRONLY | os.O_APPEND)
    url = f"redis://127.0.0.1:{port}/0"
    app = Celery("jobs", broker=url, backend=url)
    if tagged == "1":
        app.conf.broker_transport_options = {"global_keyprefix": "{celery}:"}
        app.conf.result_backend_transport_options = {"global_keyprefix": "{celery}:"}

    @app.task(name="increment")
    def increment(number: int) -> int:
        return number + 1

    @signals.task_success.connect
    def count_job(**_: object) -> None:
        os.write(progress, b".")

    if role == "producer":
        for line in sys.stdin:
            results = [increment.delay(number) for number in range(int(line))]
            for number, result in enumerate(results):
                if (value := result.get()) != number + 1:
                    raise RuntimeError(f"job {number} returned {value!r}")
            os.write(progress, b".")
    else:
        # Mingling only delays the startup.
        app.worker_main(["--quiet", "worker", "--concurrency", "1", "--hostname", f"{os.getpid()}@localhost", "--without-mingle"])


if __name__ == "__main__":
    main(*sys.argv[1:])
