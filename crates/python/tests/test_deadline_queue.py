"""The queue in which a late thread of `run_in_thread` finds the other late calls."""

from fencelock._deadline_queue import DeadlineQueue


def pop_all(queue: DeadlineQueue) -> list:
    return list(iter(lambda: queue.pop_if(lambda _: True), None))


def test_items_leave_by_deadline_and_then_by_arrival() -> None:
    queue = DeadlineQueue()
    queue.add("last", 2)
    queue.add("tied, first", 1)
    queue.add("tied, after it", 1)

    assert pop_all(queue) == ["tied, first", "tied, after it", "last"]


def test_search_ends_at_the_first_item_that_is_not_due() -> None:
    queue = DeadlineQueue()
    queue.add("later", 2)
    queue.add("sooner", 1)
    asked = []

    popped = queue.pop_if(asked.append)

    assert popped is None
    assert asked == ["sooner"]
    assert pop_all(queue) == ["sooner", "later"]


def test_discarded_item_does_not_hide_the_next() -> None:
    queue = DeadlineQueue()
    key = queue.add("discarded", 1)
    queue.add("kept", 2)

    queue.discard(key)

    assert queue.pop_if(lambda item: item == "kept") == "kept"


def test_discarded_items_take_no_room_and_leave_the_order_intact() -> None:
    queue = DeadlineQueue()
    kept = [5, 1, 4, 2, 3]

    for deadline in kept:
        for _ in range(100):
            key = queue.add("discarded", 0)
            queue.discard(key)
        queue.add(deadline, deadline)

    assert len(queue._heap) <= 2 * len(kept)
    assert pop_all(queue) == sorted(kept)


def test_item_can_be_discarded_during_a_search() -> None:
    queue = DeadlineQueue()
    queue.add("first", 1)
    key = queue.add("second", 2)

    def is_due(item: str) -> bool:
        queue.discard(key)
        return True

    assert queue.pop_if(is_due) == "first"
    assert pop_all(queue) == []
