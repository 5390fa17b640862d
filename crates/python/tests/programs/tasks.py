"""A Celery application around the shared client."""

import os

from celery import Celery

from programs import shared

app = Celery(broker=os.environ["TEST_BROKER"])
app.conf.task_default_queue = shared.NAME


@app.task
def count() -> int:
    return shared.count()


def send(tasks: int) -> None:
    for _ in range(tasks):
        count.delay()
