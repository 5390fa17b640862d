"""Error reporters read the variables of every frame, so ours must not keep a rejected password."""

import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest

import fencelock

SECRET = "madeUpSecret"
URL = f"redis://:{SECRET}@127.0.0.1:7/"
PACKAGE = Path(fencelock.__file__).parent


def kept_values(error: BaseException | None) -> Iterator[object]:
    """Yields what the package's exceptions and frames hold. Some reporters unpack tuples."""
    while error:
        yield error.args
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if Path(frame.f_code.co_filename).parent == PACKAGE:
                for value in frame.f_locals.values():
                    yield list(value) if isinstance(value, tuple) else value
        error = error.__cause__ or error.__context__


@pytest.mark.parametrize(
    ("url", "options"),
    [
        (f"{URL}?replcas=1", {}),
        (f"postgres://app:{SECRET}@127.0.0.1:7/shop?shema=locks", {}),
        (f"{URL} {URL}", {}),
        (f"{URL}\udc80", {}),
        (URL.encode(), {}),
        ([URL, None], {}),
        (URL, {"dialect": "redispy"}),
        (URL, {"request_timeout": "1s"}),
        (URL, {"max_ttl": 60}),
        ("redis://127.0.0.1:7/", {"password": SECRET, "dialect": "redispy"}),
        ("redis://127.0.0.1:7/", {"password": SECRET.encode()}),
    ],
    ids=range(11),
)
def test_rejected_call_keeps_no_password(url: object, options: dict[str, object]) -> None:
    with pytest.raises((TypeError, ValueError)) as raised:
        fencelock.connect(url, **options)

    assert SECRET not in repr(list(kept_values(raised.value)))


def test_url_that_is_passed_to_the_class_is_not_kept() -> None:
    with pytest.raises(TypeError, match=r"fencelock\.connect") as raised:
        fencelock.Client(URL, URL, url=URL)

    assert SECRET not in repr(list(kept_values(raised.value)))


def test_variables_of_the_caller_and_of_its_earlier_error_are_kept() -> None:
    def fail(order: int) -> None:
        raise KeyError(order)

    try:
        fail(42)
    except KeyError as earlier:
        with pytest.raises(ValueError, match="dialect"):
            fencelock.connect(URL, dialect="redispy")
        frames = [frame for frame, _ in traceback.walk_tb(earlier.__traceback__)]

    assert frames[-1].f_locals["order"] == 42


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_final_newline_selects_the_same_lock(url: str, name: str, end: str) -> None:
    with fencelock.connect(url) as clean, fencelock.connect(url + end) as padded, clean.lock(name):
        assert padded.inspect(name)
