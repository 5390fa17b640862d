"""Passes the native module's samples to `prometheus_client` or OpenTelemetry."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from . import _log, _native, _platform

if TYPE_CHECKING:
    import prometheus_client
    from opentelemetry.metrics import CallbackOptions, Observation

Labels = tuple[tuple[str, str], ...]

Sample = tuple[str, Labels, float]
"""A series, and a counter's increment, a histogram's observation or a gauge's new level."""

Record = Callable[[float], object]

# A free lock takes less than a millisecond, and a job can hold one for an hour.
_BUCKETS = (
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1,
    2.5,
    5,
    10,
    30,
    60,
    300,
    3600,
)


class Metric(NamedTuple):
    name: str
    kind: str
    unit: str
    help: str


class Exporter:
    """Finds the library's object for each series, and records samples in it."""

    def __init__(self) -> None:
        self.metrics = {it.name: it for it in map(Metric._make, _native.describe_metrics())}
        self._series: dict[tuple[str, Labels], Record] = {}

    def open_series(self, metric: Metric, labels: dict[str, str]) -> Record:
        raise NotImplementedError

    def reset(self) -> None:
        """Forgets the parent's values, in a forked child. Their locks may be held."""
        self._series = {}

    def export(self, samples: tuple[Sample, ...]) -> None:
        for name, labels, value in samples:
            record = self._series.get((name, labels)) or self._add_series(name, labels)
            record(value)

    def _add_series(self, name: str, labels: Labels) -> Record:
        try:
            record = self.open_series(self.metrics[name], dict(labels))
        except OSError as error:
            if error.errno is None:
                raise  # No system call has failed. A signal handler's `TimeoutError` is like this.

            # Multiprocess mode needs files. The caller's lock must not fail for want of them.
            logging.getLogger("fencelock").exception("cannot export %s", name)
            record = _discard

        self._series[name, labels] = record
        return record


def _discard(_value: float) -> None:
    pass


class Prometheus(Exporter):
    """Collects unregistered metrics, which a child can replace without the registry's lock."""

    def __init__(self) -> None:
        import prometheus_client

        super().__init__()
        self._families: dict[str, Any] = {}
        prometheus_client.REGISTRY.register(self)

    def describe(self) -> Iterator[prometheus_client.Metric]:
        from prometheus_client import Metric as Family

        for metric in self.metrics.values():
            yield Family(metric.name.removesuffix("_total"), metric.help, metric.kind)

    def collect(self) -> Iterator[prometheus_client.Metric]:
        for family in list(self._families.values()):
            yield from family.collect()

    def open_series(self, metric: Metric, labels: dict[str, str]) -> Record:
        from prometheus_client import Counter, Gauge, Histogram

        kinds: dict[str, tuple[Callable[..., Any], str]] = {
            "counter": (Counter, "inc"),
            "gauge": (partial(Gauge, multiprocess_mode="livesum"), "set"),
            "histogram": (partial(Histogram, buckets=_BUCKETS), "observe"),
        }
        create, method = kinds[metric.kind]

        if metric.name not in self._families:
            self._families[metric.name] = create(metric.name, metric.help, labels, registry=None)

        series = self._families[metric.name].labels(**labels)
        record: Record = getattr(series, method)
        return record

    def reset(self) -> None:
        super().reset()
        self._families = {}


class OpenTelemetry(Exporter):
    """Its gauges are observed, so that a child does not report the parent's waiters."""

    def __init__(self) -> None:
        from opentelemetry.metrics import get_meter

        super().__init__()
        self._instruments: dict[str, Callable[..., None]] = {}
        self._levels: dict[tuple[str, Labels], float] = {}

        meter = get_meter("fencelock", _native.__version__)
        for name, kind, unit, description in self.metrics.values():
            if kind == "counter":
                self._instruments[name] = meter.create_counter(name, unit, description).add
            elif kind == "histogram":
                histogram = meter.create_histogram(
                    name, unit, description, explicit_bucket_boundaries_advisory=_BUCKETS
                )
                self._instruments[name] = histogram.record
            else:
                observe = partial(self._observe, name)
                meter.create_observable_gauge(name, [observe], unit, description)

    def open_series(self, metric: Metric, labels: dict[str, str]) -> Record:
        if metric.kind == "gauge":
            return partial(self._levels.__setitem__, (metric.name, tuple(labels.items())))
        return partial(self._instruments[metric.name], attributes=labels)

    def reset(self) -> None:
        super().reset()
        self._levels = dict.fromkeys(self._levels, 0)

    def _observe(self, gauge: str, _options: CallbackOptions) -> Iterator[Observation]:
        from opentelemetry.metrics import Observation

        for (name, labels), level in self._levels.copy().items():
            if name == gauge:
                yield Observation(level, dict(labels))


def start(exporter: Exporter) -> None:
    _platform.after_fork(exporter.reset)

    def export(samples: tuple[Sample, ...]) -> None:
        # Both libraries take locks of their own, which a child must not inherit.
        with _log.exporting:
            exporter.export(samples)

    _native.add_exporter(export)
