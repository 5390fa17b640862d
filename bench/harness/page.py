"""Rewrites the marked sections of the results, and their rows in its summary."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from matplotlib.figure import Figure

from . import plots, versions
from .programs import ROOT
from .tables import row

RESULTS = ROOT / "bench/results/README.md"


class Section(NamedTuple):
    tables: list[str]
    plot: Figure | None = None
    headlines: Sequence[Sequence[str]] = ()
    """Rows of the summary, each of which replaces the row with the same first cell."""


def publish(name: str, section: Section) -> None:
    parts = list(section.tables)
    if section.plot:
        plots.save(section.plot, RESULTS.parent / f"{name}.svg")
        parts.append(f"![Plot of the {name} results]({name}.svg)")
    # A scenario can run alone, so each section names the version that it measured.
    measured = f"{versions.describe_run()}, {versions.describe_fencelock()}"
    parts.append(f"<sub>`bench/run {name}`, {measured}</sub>")
    replace(name, "\n\n".join(parts))
    for cells in section.headlines:
        replace_headline(cells)


def replace(name: str, text: str) -> None:
    begin, end = f"<!-- begin:{name} -->", f"<!-- end:{name} -->"
    before, _, rest = RESULTS.read_text("utf-8").partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise RuntimeError(f"{RESULTS} lacks {begin} or {end}")
    RESULTS.write_text(f"{before}{begin}\n\n{text}\n\n{end}{after}", "utf-8")


def replace_headline(cells: Sequence[str]) -> None:
    old = re.compile(f"^{re.escape(row(cells[:1]))}.*", re.MULTILINE)

    # The generated tables, which follow the summary, can have rows with the same first cell.
    summary, marker, rest = RESULTS.read_text("utf-8").partition("<!-- begin:")
    summary, count = old.subn(row(cells), summary)
    if count != 1:
        raise RuntimeError(f"the summary in {RESULTS} needs exactly one row for {cells[0]!r}")

    RESULTS.write_text(f"{summary}{marker}{rest}", "utf-8")
