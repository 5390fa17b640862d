"""The package under `-X lazy_imports=all`.

Python 3.14 and older ignore that option, so there these tests check the same for ordinary imports.
"""

import sys

from support import program, run


def run_lazily(function: str) -> str:
    python, *arguments = program("lazy_imports", function)
    return run([python, "-X", "lazy_imports=all", *arguments])


def test_imports_are_lazy_wherever_python_allows_it() -> None:
    output = run_lazily("print_whether_imports_are_lazy")

    assert output == f"{sys.version_info >= (3, 15)}\n"


def test_locks_exceptions_and_submodules_work() -> None:
    run_lazily("use_package")


def test_fork_waits_for_handlers_before_logging_locks_itself() -> None:
    owners = run_lazily("print_owners_of_fork_hooks").split()

    # A fork runs the newest hook first.
    assert "logging" in owners[: owners.index("fencelock._platform")]
