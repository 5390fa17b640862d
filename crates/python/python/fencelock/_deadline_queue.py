"""A priority queue from which any item can be removed cheaply."""

from __future__ import annotations

import heapq
import itertools
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class DeadlineQueue(Generic[T]):
    """Items in the order of their deadlines. Several threads can use it."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._keys = itertools.count()
        self._items: dict[int, T] = {}
        # Deadlines and keys. Those of discarded items stay until they reach the top or are pruned.
        self._heap: list[tuple[float, int]] = []

    def add(self, item: T, deadline: float) -> int:
        """Returns the key for `discard`."""
        with self._mutex:
            if len(self._heap) > 2 * len(self._items):
                self._prune()

            key = next(self._keys)
            self._items[key] = item
            heapq.heappush(self._heap, (deadline, key))
            return key

    def discard(self, key: int) -> None:
        # This takes no mutex, because the garbage collector can call it on a thread that has it.
        self._items.pop(key, None)

    def pop_if(self, is_due: Callable[[T], bool]) -> T | None:
        """Removes and returns the item with the earliest deadline, provided that it is due."""
        with self._mutex:
            while self._heap:
                _deadline, key = self._heap[0]
                item = self._items.get(key)
                if item is not None and not is_due(item):
                    return None

                heapq.heappop(self._heap)
                if item is not None:
                    self.discard(key)
                    return item

        return None

    def _prune(self) -> None:
        self._heap = [(deadline, key) for deadline, key in self._heap if key in self._items]
        heapq.heapify(self._heap)
