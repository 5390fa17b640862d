"""The decorator that `Client.locked` returns."""

from __future__ import annotations

import dataclasses
import functools
import inspect
import re
import string
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, MappingView
from types import MethodWrapperType, SimpleNamespace
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from ._errors import Busy
from ._lock import Lock

P = ParamSpec("P")
R = TypeVar("R")

Name = str | bytes | Callable[..., str | bytes]
"""A format string, a fixed name in bytes, or a function of the call's arguments."""


class Decorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Callable[P, R]: ...


class SkippingDecorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Callable[P, R | None]: ...


def decorate(
    lock: Callable[[str | bytes], Lock], name: Name, skips: bool, function: Callable[..., Any]
) -> Callable[..., Any]:
    if not callable(function) or isinstance(function, (staticmethod, type)):
        raise TypeError("`locked` takes a function; put it below other decorators")
    original = inspect.unwrap(function)
    if inspect.isgeneratorfunction(original) or inspect.isasyncgenfunction(original):
        raise TypeError("a generator would run after the release; use `with` inside it instead")
    name_of = _naming(name, function)

    def call(*args: object, **kwargs: object) -> object:
        mutex, has_started = lock(name_of(*args, **kwargs)), False
        try:
            with mutex:
                has_started = True
                return _reject_lazy(function(*args, **kwargs))
        except Busy:
            if has_started or not skips:
                raise
            return None

    async def call_async(*args: object, **kwargs: object) -> object:
        mutex, has_started = lock(name_of(*args, **kwargs)), False
        try:
            async with mutex:
                has_started = True
                return _reject_lazy(await function(*args, **kwargs))
        except Busy:
            if has_started or not skips:
                raise
            return None

    return functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)


def _reject_lazy(result: object) -> object:
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the coroutine would run after the release; decorate its `async def`")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the returned generator would run after the release; return a list instead")
    return result


def _naming(name: Name, function: Callable[..., Any]) -> Callable[..., str | bytes]:
    """Returns a function from a call's arguments to the lock's name."""
    if callable(name):
        return name
    if isinstance(name, bytes):
        return lambda *_args, **_kwargs: name
    signature = inspect.signature(function)
    for _, field, _, _ in _FORMATTER.parse(name):
        if field is not None and re.split(r"[.\[]", field)[0] not in signature.parameters:
            raise ValueError(f"{{{field}}} in the name is not a parameter of the function")

    def format_name(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return _FORMATTER.vformat(name, (), bound.arguments)

    return format_name


class _Formatter(string.Formatter):
    def convert_field(self, value: object, conversion: str | None) -> object:
        if conversion in ("r", "a") or _inherits(value, "__str__", "__format__"):
            _check_repr(value, {})
        return super().convert_field(value, conversion)


def _inherits(value: object, *methods: str) -> bool:
    return all(getattr(type(value), method) is getattr(object, method) for method in methods)


def _check_repr(value: object, seen: dict[int, object]) -> None:
    """Raises `TypeError` if the value's `repr` is known to differ between processes."""
    if id(value) in seen:
        return
    seen[id(value)] = value
    kind = type(value).__name__
    if isinstance(value, (set, frozenset)):
        raise TypeError(
            f"a {kind} prints in no fixed order, so each process could use another lock;"
            " build the name from its sorted elements"
        )
    wrappers = (functools.partial, MethodWrapperType)
    is_function = inspect.isroutine(value) or isinstance(value, wrappers)
    if _inherits(value, "__repr__") or is_function or inspect.isgenerator(value):
        raise TypeError(
            f"`{kind}` prints as its address, so each process would use another lock;"
            " put one of its attributes in the name"
        )
    for element in _elements(value):
        _check_repr(element, seen)


def _elements(value: object) -> Iterable[object]:
    """Returns the values that a container prints."""
    if isinstance(value, (list, tuple, deque, MappingView)) and isinstance(value, Iterable):
        return value
    if isinstance(value, Mapping):
        return value.items()
    if isinstance(value, SimpleNamespace):
        return vars(value).values()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return [getattr(value, field.name) for field in dataclasses.fields(value) if field.repr]
    return ()


_FORMATTER = _Formatter()
