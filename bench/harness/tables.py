"""Formats results as Markdown tables."""

import math
from collections.abc import Iterable, Sequence
from statistics import median

from .measure import Results, Sample, divide
from .programs import Library


def number(value: float) -> str:
    """Rounds to three significant digits."""
    if not math.isfinite(value):
        return "∞" if value > 0 else "n/a"
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def summary(values: Sequence[float]) -> str:
    """Formats the median, and the median absolute deviation relative to it."""
    middle = median(values)
    if middle in (0, math.inf) or min(values) == max(values):
        return number(middle)
    return f"{number(middle)} ±{median(abs(value - middle) for value in values) / middle:.0%}"


def column(samples: Iterable[Sample], metric: str) -> list[float]:
    return [sample[metric] for sample in samples]


def add_ratio(results: Results, metric: str, baseline: str) -> str:
    """Adds each sample's ratio to the baseline in the same round. Returns the new metric."""
    heading = f"÷ {baseline}"
    for samples in results.values():
        for sample, other in zip(samples, results[baseline], strict=True):
            sample[heading] = divide(sample[metric], other[metric])
    return heading


def table(title: str, results: Results, *metrics: str) -> str:
    rows = (
        [label, *(summary(column(samples, metric)) for metric in metrics)]
        for label, samples in results.items()
    )
    return markdown([title, *metrics], rows)


def ratio_row(results: Results, metric: str, library: Library, baseline: Library) -> list[str]:
    pairs = zip(results[library.label], results[baseline.label], strict=True)
    ratios = [divide(sample[metric], other[metric]) for sample, other in pairs]
    return [f"{library.label} ÷ {baseline.label} ({metric.removesuffix(', µs')})", summary(ratios)]


def headline(workload: str, results: Results, rate: str, *peers: str) -> list[str]:
    """Returns a row of the summary: the first case's rate, and its ratio to the best peer's."""
    peer = max(peers, key=lambda label: median(column(results[label], rate)))
    own, other = column(next(iter(results.values())), rate), column(results[peer], rate)
    return [workload, number(median(own)), peer, summary(list(map(divide, own, other)))]


def select(results: Results, *libraries: Library) -> Results:
    """Returns the results of some libraries, in the given order."""
    return {library.label: results[library.label] for library in libraries}


def row(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def markdown(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [row(cells) for cells in [headings, *rows]]
    lines.insert(1, "|---|" + "--:|" * (len(headings) - 1))
    return "\n".join(lines)
