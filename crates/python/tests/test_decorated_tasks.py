"""`Client.locked` beside the decorator of a task queue, whose workers call what it registered."""

import functools
import sys
import types
import uuid
from collections.abc import Callable

import pytest

import fencelock

# The default tests collect this module without the queues, so each function imports its own.
pytestmark = pytest.mark.needs_extended


def celery_task(function: Callable) -> Callable:
    from celery import Celery

    return Celery(broker="memory://", set_as_current=False).task(shared=False)(function)


def celery_shared_task(function: Callable) -> Callable:
    from celery import shared_task

    # Every application in the process gets this task, so its name must be new.
    return shared_task(name=uuid.uuid4().hex)(function)


def dramatiq_actor(function: Callable) -> Callable:
    from dramatiq import actor
    from dramatiq.brokers.stub import StubBroker

    return actor(function, broker=StubBroker())


def huey_task(function: Callable) -> Callable:
    from huey import MemoryHuey, crontab

    return MemoryHuey().periodic_task(crontab())(function)


def traced_celery_task(function: Callable) -> Callable:
    task = celery_task(function)
    return functools.wraps(task)(lambda: task())


with_each_queue = pytest.mark.parametrize(
    "register", [celery_task, celery_shared_task, traced_celery_task, dramatiq_actor, huey_task]
)


@pytest.fixture
def report(name: str) -> Callable:
    def work() -> str:
        return "ran"

    work.__qualname__ = name
    return work


@with_each_queue
def test_locked_above_a_task_is_refused(register: Callable, report: Callable, name: str) -> None:
    locked = fencelock.connect("memory:").locked("nightly")
    task = register(report)

    with pytest.raises(TypeError, match=f"task `{__name__}.{name}`.*put `locked` below"):
        locked(task)


@pytest.mark.parametrize("register", [celery_task, celery_shared_task, dramatiq_actor])
def test_locked_below_a_task_has_the_lock(register: Callable) -> None:
    locks = fencelock.connect("memory:")

    @register
    @locks.locked("nightly")
    def is_locked() -> bool:
        return locks.inspect("nightly") is not None

    assert is_locked()


class AirflowTask:
    """Stands in for the result of Airflow's `@task`, because Airflow takes 330 MB to install."""

    def __init__(self, function: Callable) -> None:
        self.function = function
        functools.update_wrapper(self, function)

    def __call__(self) -> object:
        return self.function()


@pytest.fixture(params=["airflow.decorators.base", "airflow.sdk.bases.decorator"], ids=["2", "3"])
def airflow(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> types.ModuleType:
    module = types.ModuleType(request.param)
    module._TaskDecorator = AirflowTask
    monkeypatch.setitem(sys.modules, request.param, module)
    return module


@pytest.mark.usefixtures("airflow")
def test_locked_above_an_airflow_task_is_refused(report: Callable, name: str) -> None:
    locked = fencelock.connect("memory:").locked("nightly")

    with pytest.raises(TypeError, match=f"task `{__name__}.{name}`"):
        locked(AirflowTask(report))


@pytest.mark.usefixtures("airflow")
def test_locked_below_an_airflow_task_works(report: Callable) -> None:
    task = AirflowTask(fencelock.connect("memory:").locked("nightly")(report))

    assert task() == "ran"


def test_renamed_airflow_class_costs_only_the_check(
    airflow: types.ModuleType, report: Callable
) -> None:
    del airflow._TaskDecorator

    locked = fencelock.connect("memory:").locked("nightly")(AirflowTask(report))

    assert locked() == "ran"
