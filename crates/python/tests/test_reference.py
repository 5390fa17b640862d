"""Compares the generated API reference with the built package."""

import importlib
import inspect
from pathlib import Path

import pytest

import fencelock
from examples import ROOT

# The default tests collect this module without griffe, so each test imports what it needs.
pytestmark = pytest.mark.needs_extended

PACKAGE = Path(fencelock.__file__).parent
PAGE = (ROOT / "docs/reference/python.md").read_text(encoding="utf-8")


def test_page_is_current() -> None:
    import reference

    generated = reference.render(PACKAGE)

    assert PAGE.splitlines() == generated.splitlines(), "run `testing/python reference`"


def test_page_has_every_public_name() -> None:
    import reference

    public = set(fencelock.__all__)
    for path in PACKAGE.glob("[!_]*.py"):
        module = importlib.import_module(f"fencelock.{path.stem}")
        public.update(f"{path.stem}.{name}" for name in module.__all__)

    assert set(reference.NAMES) == public - {"__version__"}


@pytest.mark.parametrize("kind", [fencelock.Client, fencelock.Lock, fencelock.Guard])
def test_page_has_every_member_with_the_text_that_help_shows(kind: type) -> None:
    import griffe

    documented = griffe.load(PACKAGE, allow_inspection=False)[kind.__name__]

    for name, member in inspect.getmembers(kind):
        if not name.startswith("_"):
            assert f"# `{kind.__name__}.{name}`" in PAGE
            assert documented[name].docstring.value.split() == member.__doc__.split(), name
