"""The client and `connect`."""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, Self, TypedDict, Unpack, cast, overload

from . import _arguments, _holder, _leader, _loops, _native
from ._arguments import Duration, Settings
from ._candidate import Candidate
from ._decorator import Decorator, LockingDecorator, Name, SkippingDecorator
from ._holder import Details, Holder, LimitChange
from ._lock import Guard, Lock, RwLock

_JOINED_URLS = (
    "one string seems to contain several URLs; pass a quorum as a list with one URL for each "
    'server, such as `os.environ["FENCELOCK_STORE"].split()`'
)


class _LockOptions(TypedDict, total=False):
    ttl: Duration
    wait: Duration | None
    min_hold: Duration | None
    min_hold_on_error: bool
    hold_after_cancel: Duration
    max_hold: Duration | None
    metadata: Mapping[str, str] | None
    metrics_class: str | None
    in_transaction: bool
    floor: int | None


def connect(
    url: str | Sequence[str],
    *,
    dialect: str | None = None,
    key_prefix: str | None = None,
    password: str | Callable[[], str] | None = None,
    label: str | None = None,
    request_timeout: Duration | None = None,
    connect_timeout: Duration | None = None,
    max_ttl: Duration | None = None,
    warn_after: Duration | None = None,
) -> Client:
    """Creates a client. It connects and starts its threads on first use.

    Args:
        url: The store, such as `redis://host/` or `sqlite:locks.db`. A list of URLs forms a quorum.
            On SQLite, locks need a file of their own, without the application's tables.
        dialect: The format of Redis keys. `redis-py` shares locks with `redis.lock.Lock`.
        key_prefix: The prefix of Redis keys, if it is not the dialect's.
        password: The store's password, to keep it out of the URL, or a function that returns the
            current one, such as an IAM or Entra token. The user stays in the URL. On a quorum, it
            applies to each URL that has no password.
        label: A name for this process, which others see as the holder.
        request_timeout: The limit for each request. The default is one second, and recent slow
            replies raise it up to fivefold.
        connect_timeout: How long to retry a store that has never replied. The default is two
            seconds.
        max_ttl: The longest TTL on a quorum, as given to `fencelock init`. The default is a minute.
        warn_after: How long a call waits before a warning names the holder or the outage. The
            default is 30 seconds, and zero disables the warning.

    A password function is called without arguments, in the background, when each process first
    connects. Its result is reused for two minutes, or until the store rejects it, and open Redis
    connections then log in again. A call has 30 seconds, after which another may start. While the
    function is slow or raises, open connections keep working and new ones try the last password.
    A call that waits for a lock also waits for a slow first result, within its `wait`. Other calls,
    such as `try_acquire` and `adopt`, stop retrying after `connect_timeout`.
    If the function keeps failing before its first result, calls raise `Unavailable` with
    its exception's text, which therefore must not contain a secret. Give the function a timeout:
    if no thread can start, as while Python finalises, a waiting call runs it to its end.

    The password function must be synchronous. It runs even while the program is idle, so a fork can
    interrupt it. If it uses a lock or an SDK's client, replace that in the child with
    `os.register_at_fork(after_in_child=...)`. Otherwise the function can hang in the child, whose
    calls then raise `Unavailable`.

    Raises:
        TypeError, ValueError: An argument is invalid.
    """
    try:
        return _connect(
            Settings(
                _arguments.urls(url),
                _arguments.optional_text("dialect", dialect),
                _arguments.optional_text("key_prefix", key_prefix),
                _arguments.fixed_password(password),
                _arguments.optional_text("label", label),
                _arguments.optional_seconds("request_timeout", request_timeout),
                _arguments.optional_seconds("connect_timeout", connect_timeout),
                _arguments.optional_seconds("max_ttl", max_ttl),
                _arguments.optional_seconds("warn_after", warn_after),
                _arguments.password_source(password),
            )
        )
    except BaseException as error:
        # Error reporters print the local variables of every frame, so the inner ones go too.
        del url, password
        raise error.with_traceback(None)  # noqa: B904


def _connect(settings: Settings) -> Client:
    if settings.max_ttl is not None and len(settings.urls) == 1:
        raise ValueError("max_ttl applies only to a quorum; pass a list of several URLs")

    if not any(map(_native.looks_joined, settings.urls)):
        return _client(settings)

    # The store's parser would blame a part of the first URL, such as its password.
    with suppress(ValueError):
        client = _client(settings)
        # The text is also valid as one URL, such as a path that contains a space.
        logging.getLogger("fencelock").warning(_JOINED_URLS, stacklevel=3)
        return client
    raise ValueError(_JOINED_URLS)


def _client(settings: Settings) -> Client:
    # A child process must use the same file after a change of directory.
    anchored = tuple(map(_native.absolute_url, settings.urls))
    if anchored != settings.urls:
        _native.Client(settings)  # Reports mistakes in the paths as they were written.
    return Client(settings._replace(urls=anchored))


class Client(_native.Client):
    """A handle to a lock store. Create one with `connect`.

    - `Client.lock` and `Client.lock_all` return a mutex on one name, or on several at once.
    - `Client.rwlock` and `Client.semaphore` return locks that several holders can share.
    - `Client.locked` makes a function or coroutine run under a mutex.
    - `Client.candidate` runs work in one of several processes, and in another if that one fails.
    - `Client.inspect` and `Client.details` describe a lock's holders and waiters.

    Threads, event loops and child processes can share a client, and a copy is the same client.
    A forked child, or a process that unpickles it, opens connections of its own.
    A pickle includes the password or its function.
    Each unpickled client has its own connection, so passing one to every Dask task can fill a
    PostgreSQL server. Create the client in a module that the workers import instead.

    After a fork, an inherited guard stays the parent's: in the child, `Guard.check` raises `Lost`
    and a release does nothing. A `memory:` store is never shared. Python warns about threads if you
    fork after using a client. The package's own threads are safe, unless one is running your
    password function, as `connect` describes.

    Under gevent, other greenlets run during a wait, with or without monkey patching. eventlet is
    not supported, and only one interpreter of a process can import the package.

    Using the client in `with` or `async with` closes it at the end of the block.
    """

    def __new__(cls, settings: Settings | None = None, *_: object, **__: object) -> Self:
        if not isinstance(settings, Settings):
            # Error reporters read a frame's variables, and these may hold a URL with its password.
            del settings, _, __
            raise TypeError("create a client with `fencelock.connect(url)`")
        return super().__new__(cls, settings)

    def __init__(self, settings: Settings) -> None:
        self._settings = settings

    def lock(
        self,
        name: str | bytes,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        min_hold_on_error: bool = True,
        hold_after_cancel: Duration = 1,
        max_hold: Duration | None = None,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
        floor: int | None = None,
    ) -> Lock:
        """Returns a mutex, without acquiring it.

        Args:
            name: The lock's name. Text is encoded as UTF-8.
            ttl: How long the store keeps the lock without a renewal, from 10 ms to 24 h.
            wait: How long to wait before raising `Busy`. The default is no limit, and zero makes
                one attempt. Once the client has reached its store, a wait outlasts an outage.
                A wait shorter than about 100 ms can fail with `Unavailable` on a free lock, during
                a burst of calls or while the SQLite file is briefly busy. `wait=0` gets a whole
                request timeout instead. A wait of 100 ms or more must itself cover connecting.
            min_hold: Keeps the lock for this long after the grant, even if it is released sooner.
                The maximum is 24 h. A killed holder's lock still expires with its TTL. On a quorum,
                the time that is left at the release is limited to `max_ttl`, with a warning.
            min_hold_on_error: If `False`, a `with` block that raises an exception releases the
                lock despite `min_hold`, so that a retry can run. A `Lost` that is raised
                only on leaving the block does not count, because the work has finished.
            hold_after_cancel: Keeps the lock for this long after its work is interrupted, as `Lock`
                describes, but not beyond its lease or `max_hold`. Zero releases at once, which
                suits work that only reads or is fenced.
            max_hold: Ends the lock this long after the grant, even if the holder has hung. Under
                `Lock.run_in_thread`, this and `progress_within` count from the start of the work.
            progress_within: Renews the lock only while the holder calls `Guard.report_progress`
                at least this often. The grant counts as the first report. Renewal pauses when a
                report is overdue, and resumes if one arrives while there is still time for a
                renewal, so a report just before the lock expires is too late. Otherwise the lock
                is lost with the reason `no_progress`, at most this long plus the TTL after the
                last report. Choose a time that covers the work's slowest step. `min_hold` can still
                apply after that loss, and keep others out until it ends.
            metadata: Text that describes the holder, which `inspect` returns.
            metrics_class: The `class` label of this lock's metrics, which is otherwise `default`.
                Use a constant such as `"invoice"`, because each value creates series that last for
                the life of the process.
            in_transaction: Allows the lock inside one of Django's atomic blocks, where it otherwise
                raises `RuntimeError`. Set it only if the lock protects nothing in the database, or
                is held until after the commit.
            floor: The highest fencing token that the resource has seen. The grant's token is
                higher, even on a store that is new or has lost its data.

        Raises:
            TypeError, ValueError: An argument is invalid. Limits are checked by the acquire.
        """
        options = _arguments.options(
            ttl=ttl,
            wait=wait,
            min_hold=min_hold,
            min_hold_on_error=min_hold_on_error,
            hold_after_cancel=hold_after_cancel,
            max_hold=max_hold,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
            floor=floor,
        )
        return Lock(self, name, options)

    def lock_all(
        self,
        names: Iterable[str | bytes],
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        min_hold_on_error: bool = True,
        hold_after_cancel: Duration = 1,
        max_hold: Duration | None = None,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
        floor: int | None = None,
    ) -> Lock:
        """Returns a mutex that acquires up to 64 names, all or none, with one fencing token.

        The order of the names does not matter, so two callers cannot deadlock. On Redis Cluster,
        the names need a common hash tag. The other arguments are those of `lock`.
        """
        options = _arguments.options(
            ttl=ttl,
            wait=wait,
            min_hold=min_hold,
            min_hold_on_error=min_hold_on_error,
            hold_after_cancel=hold_after_cancel,
            max_hold=max_hold,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
            floor=floor,
        )
        listed = _arguments.names(names)
        return Lock(self, listed[0], options._replace(more_names=listed[1:]))

    def rwlock(
        self,
        name: str | bytes,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        min_hold_on_error: bool = True,
        hold_after_cancel: Duration = 1,
        max_hold: Duration | None = None,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
        floor: int | None = None,
    ) -> RwLock:
        """Returns a lock for many readers or one writer. The arguments are those of `lock`."""
        options = _arguments.options(
            ttl=ttl,
            wait=wait,
            min_hold=min_hold,
            min_hold_on_error=min_hold_on_error,
            hold_after_cancel=hold_after_cancel,
            max_hold=max_hold,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
            floor=floor,
        )
        return RwLock(self, name, options)

    def semaphore(
        self,
        name: str | bytes,
        limit: int,
        *,
        permits: int = 1,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        min_hold_on_error: bool = True,
        hold_after_cancel: Duration = 1,
        max_hold: Duration | None = None,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
    ) -> Lock:
        """Returns a lock on `permits` of a semaphore's `limit` permits, without acquiring it.

        The store keeps the first caller's limit, and grants a request while it fits both that limit
        and the caller's own. To lower the limit, deploy the new one. To raise it, also call
        `set_limit`. Until then, each process logs one warning, and a request for more permits than
        the stored limit raises `Misconfigured`. Except in Redisson's semaphores, waiters are
        served in order, so one with a low limit also delays those behind it.

        Permits have no fencing token. The other arguments are those of `lock`, but
        `hold_after_cancel` and `in_transaction` apply only to a holder of all the permits.
        """
        size = (_arguments.count("limit", limit), _arguments.count("permits", permits))
        options = _arguments.options(
            ttl=ttl,
            wait=wait,
            min_hold=min_hold,
            min_hold_on_error=min_hold_on_error,
            hold_after_cancel=hold_after_cancel,
            max_hold=max_hold,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
        )
        return Lock(self, name, options._replace(semaphore=size))

    def set_limit(self, name: str | bytes, limit: int) -> LimitChange:
        """Sets a semaphore's stored limit, like `fencelock resize`.

        ```python
        import fencelock

        locks = fencelock.connect("sqlite:locks.db")
        locks.set_limit("exports", 6)

        with locks.semaphore("exports", 6, permits=5):
            print("exporting")
        ```

        Every caller also applies the limit that it gave to `semaphore`. Permits that are held stay
        valid, and waiters keep their places, unless they ask for more permits than the new limit.
        The store keeps the limit for at least 30 days, unless the name is used for another kind of
        lock. To make the change permanent, also deploy it.

        Raises:
            Unavailable: The limit may or may not have changed. The call is safe to repeat.
            Unsupported: The store or dialect cannot change a limit.
        """
        change = self._start_set_limit(name, _arguments.count("limit", limit))
        return LimitChange(*change.run())

    async def set_limit_async(self, name: str | bytes, limit: int) -> LimitChange:
        """Works like `set_limit`."""
        change = self._start_set_limit(name, _arguments.count("limit", limit))
        return LimitChange(*await _loops.run(change))

    def candidate(
        self,
        name: str | bytes,
        work: Callable[[Guard], object],
        *,
        ttl: Duration = 30,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
    ) -> Candidate:
        """Returns a `Candidate`, which calls `work(held)` whenever this process leads.

        ```python
        import time

        import fencelock

        locks = fencelock.connect("sqlite:locks.db")


        def schedule(held: fencelock.Guard) -> None:
            while not held.wait_revoked(timeout=1):  # True after a loss, a revocation or a stop.
                print("scheduling in term", held.fencing_token)
                held.report_progress()


        with locks.candidate("scheduler", schedule, progress_within=60, metrics_class="scheduler"):
            time.sleep(2)  # A real program serves its requests here.
        ```

        It stands in the background once it is started. The work is a plain function or an
        `async def`. The other arguments, and the rules for the work, are those of `Client.leader`.
        """
        options = _arguments.leader_options(
            ttl=ttl, progress_within=progress_within, metadata=metadata, metrics_class=metrics_class
        )
        return Candidate(self, name, work, options)

    @overload
    def leader[T](
        self,
        name: str | bytes,
        work: Callable[[Guard], T],
        *,
        ttl: Duration = ...,
        progress_within: Duration | None = ...,
        metadata: Mapping[str, str] | None = ...,
        metrics_class: str | None = ...,
        in_transaction: bool = ...,
        stop: None = ...,
    ) -> T: ...
    @overload
    def leader[T](
        self,
        name: str | bytes,
        work: Callable[[Guard], T],
        *,
        ttl: Duration = ...,
        progress_within: Duration | None = ...,
        metadata: Mapping[str, str] | None = ...,
        metrics_class: str | None = ...,
        in_transaction: bool = ...,
        stop: threading.Event | None,
    ) -> T | None: ...
    def leader[T](
        self,
        name: str | bytes,
        work: Callable[[Guard], T],
        *,
        ttl: Duration = 30,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
        stop: threading.Event | None = None,
    ) -> T | None:
        """Stands for election, and calls `work(held)` on this thread whenever this process leads.

        ```python
        import threading

        import fencelock

        locks = fencelock.connect("sqlite:locks.db")
        stop = threading.Event()


        def schedule(held: fencelock.Guard) -> None:
            while not held.wait_revoked(timeout=1):  # True after a loss, a revocation or `stop`.
                print("scheduling in term", held.fencing_token)
                stop.set()  # A real program does this when it shuts down.


        locks.leader("scheduler", schedule, stop=stop)
        ```

        The leader holds the mutex `name`, so `fencelock elect` and Rust's `Election` can stand too.
        A paused leader can still overlap with its successor, so fence its writes.

        When the work ends, the process resigns. What follows depends on the term:

        - If the term was lost, or the work returned after a revocation, the process stands again,
          so `work` must be safe to repeat. An exception from a lost term is only logged.
        - Otherwise, the call returns the work's result or raises its exception.

        Until the store has served this client, its errors are raised. Afterwards they are logged
        and retried. Ctrl-C ends the call.

        **Nothing can interrupt a thread, so the work should wait on its guard**, with
        `wait_revoked`, `wait_lost` or their async forms, and then stop whatever it has started. Two
        rules apply to work that has not waited in this term:

        - If it returns `None` or an unfinished future before any stop, revocation or loss, it may
          have left something running. The call raises `Error`, and the process keeps the lock until
          it exits or closes the client. One-shot work must therefore return a value.
        - If the term is lost, and five seconds later the work is still running on a thread or has
          returned like that, the process logs a critical line and exits at once with code 79.
          Running work is exempt if its own thread has called `check` or `report_progress`, or read
          `is_valid` or `is_revoked`. The process never exits on a `TestStore`, in a forked child,
          or because the client was closed.

        Args:
            name: The election's name.
            work: A synchronous function that takes the guard.
            ttl: How long a dead leader delays its successor.
            progress_within: Replaces a leader that does not call `Guard.report_progress` this
                often, as `Client.lock` describes.
            metadata: Text that describes the leader, such as its address, which `inspect` returns.
            metrics_class: The `class` label of this election's lock metrics.
            in_transaction: Allows the call inside a Django transaction, as `Client.lock` describes.
            stop: Once this is set, a standby returns `None`. A leader sees a revocation, keeps its
                lock until the work ends, and does not stand again.

        Raises:
            Lost: The work returned, but only the release found that the term had been lost.
            Closed: The client was closed. `Lock` lists the other errors of an acquire.
        """
        _leader.check_work(work)
        options = _arguments.leader_options(
            ttl=ttl,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
        )
        return _leader.lead(_native.Candidate(self, name, options), work, stop)

    async def leader_async[T](
        self,
        name: str | bytes,
        work: Callable[[Guard], Awaitable[T]],
        *,
        ttl: Duration = 30,
        progress_within: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
        metrics_class: str | None = None,
        in_transaction: bool = False,
    ) -> T:
        """Works like `leader`, but awaits the work, and is stopped by cancellation.

        ```python
        import asyncio

        import fencelock

        locks = fencelock.connect("sqlite:locks.db")


        async def schedule(held: fencelock.Guard) -> None:
            while not await held.wait_revoked_async(timeout=1):
                print("scheduling in term", held.fencing_token)


        async def main() -> None:
            candidate = asyncio.create_task(locks.leader_async("scheduler", schedule))
            await asyncio.sleep(2)  # A real program serves its requests here.
            candidate.cancel()
            await asyncio.wait([candidate])


        asyncio.run(main())
        ```

        Each term runs in the caller's task, as if in `async with`, so a loss cancels the work.
        Cancelling the call cancels the work too, and the successor is elected a second later, as
        `Lock` describes for interrupted work. Keep a reference to the task, because Python can
        otherwise collect it, which releases the lock without stopping what the work has started.

        If the work has not ended ten seconds after a loss, the process exits as `Client.leader`
        describes, except that a poll on any thread exempts it. A blocked event loop,
        `run_in_threadpool` or the clean-up of a `TaskGroup` can delay it for that long.
        `asyncio.to_thread` instead leaves its thread running beside the next leader, unnoticed, so
        give that thread the guard to check.
        """
        _leader.check_work(work)
        options = _arguments.leader_options(
            ttl=ttl,
            progress_within=progress_within,
            metadata=metadata,
            metrics_class=metrics_class,
            in_transaction=in_transaction,
        )

        result = await _leader.lead_async(_native.Candidate(self, name, options), work)
        return cast(T, result)  # Nothing stops this candidate, so the result is the work's.

    @overload
    def locked(
        self,
        name: Name,
        *,
        if_busy: Literal["wait", "raise"] = ...,
        **options: Unpack[_LockOptions],
    ) -> Decorator: ...
    @overload
    def locked(
        self, name: Name, *, if_busy: Literal["skip"], **options: Unpack[_LockOptions]
    ) -> SkippingDecorator: ...
    def locked(self, name: Name, *, if_busy: str = "wait", **options: Unpack[_LockOptions]) -> Any:
        """Returns a decorator that runs each call of a function or coroutine under a mutex.

        To find out whether a lock is held, use `inspect`.

        The call behaves as if its body were in `with` or `async with`. Use those directly in a
        generator, or if the work needs its guard for the fencing token or to check for a loss.

        The lock is released when the call returns, so it does not cover a task or future that is
        still running. Wait for that work inside the function. If it returns an unfinished future of
        `asyncio` or `concurrent.futures`, the call raises `TypeError`.

        Use `with` for a database transaction too, as `Lock` describes. A loss cannot interrupt a
        synchronous function, so one that also has Django's `@transaction.atomic`, for example,
        would commit over the next holder's updates and only then raise `Lost`.

        The order of decorators matters:

        - Put `locked` below one that registers the function. Above a task of Airflow, Celery,
          Dramatiq or Huey, it raises `TypeError`. It cannot detect other frameworks: above a web
          route such as `@app.post`, the function is called without the lock.
        - Above one that supplies an argument, such as a session, pass the name's fields by keyword,
          or name the lock with a function. A positional argument is matched with the wrong
          parameter there, which can lock the wrong name without any error.

        With `from __future__ import annotations`, a decorated route needs FastAPI 0.123.5 or newer.
        Older versions treat a model or a `Request` as a query parameter, and answer with 422.

        A name with fields evaluates the function's annotations. They may name types that do not
        exist yet, but one that computes a value, such as an f-string, can then raise `TypeError`.
        Define what the annotations use first, or name the lock with a function.

        Args:
            name: A format string whose fields are parameters or keyword arguments, such as
                `"order:{order.id}"`, or a function that takes the call's arguments and returns the
                name. A call raises `TypeError` if a field can print differently for the same thing,
                as a set, a dict, a model or a mutable dataclass can.
            if_busy: `"wait"` waits, `"raise"` raises `Busy`, and `"skip"` returns `None`. The last
                two make one attempt unless `wait` is given. A skip logs the lock and its holder at
                `INFO`. An outage raises `Unavailable`, unless it begins in about the last 1.5 s of
                a wait for a busy lock.
            options: Those of `lock`, except `progress_within`, which needs the guard.
        """
        if not isinstance(name, (str, bytes)) and not callable(name):
            raise TypeError(f"name must be str, bytes or a function, not {type(name).__name__}")
        if if_busy not in ("wait", "raise", "skip"):
            raise ValueError(f"if_busy must be 'wait', 'raise' or 'skip', not {if_busy!r}")
        if "progress_within" in options:
            raise TypeError(
                "`locked` gives the function no guard to report progress with, so it does not take "
                "progress_within; use `with locks.lock(...) as held` inside the function instead"
            )
        if if_busy != "wait" and options.get("wait") is None:
            options["wait"] = 0
        self.lock("locked", **options)  # Reports a wrong option before the first call.
        return LockingDecorator(lambda name: self.lock(name, **options), name, if_busy == "skip")

    def adopt(self, ticket: str, *, in_transaction: bool = False) -> Guard:
        """Takes over the lock of a ticket from `Guard.detach`, here or in Rust, and renews it.

        The client needs the same store, dialect and key prefix as the ticket's. The guard has the
        ticket's TTL, and a higher fencing token if the store has them. It has no `max_hold`,
        `min_hold`, `progress_within` or metadata.

        A ticket works once, so a task that is retried or redelivered cannot adopt it again. Such a
        task should release the ticket's lock, ignoring `Lost`, and work under a lock of its own.

        Because its token is new, the adopter makes its own first operation on a fenced resource, as
        `Guard` describes. The resource refuses the sender from then on.

        If a Redis primary's only replica is silent, the call waits for up to the ticket's TTL.
        `in_transaction` is that of `Client.lock`.

        Raises:
            Lost: The lock has expired, or was released or already adopted.
            Unavailable: The store did not reply. If it had executed the request, the lock is
                released, as it is when the call is interrupted.
            ValueError: The text is not a ticket.
        """
        in_transaction = _arguments.flag("in_transaction", in_transaction)
        return self._start_adopt(_arguments.ticket(ticket), Guard, in_transaction).run()

    async def adopt_async(self, ticket: str, *, in_transaction: bool = False) -> Guard:
        """Works like `adopt`. Cancelling the task releases the lock if it was already adopted."""
        in_transaction = _arguments.flag("in_transaction", in_transaction)
        return await _loops.run(self._start_adopt(_arguments.ticket(ticket), Guard, in_transaction))

    def inspect(self, name: str | bytes) -> Holder | None:
        """Returns the holder of a lock or semaphore, or `None` if it is free."""
        fields = self._start_inspect(name).run()
        return None if fields is None else Holder(**fields)

    async def inspect_async(self, name: str | bytes) -> Holder | None:
        """Works like `inspect`."""
        fields = await _loops.run(self._start_inspect(name))
        return None if fields is None else Holder(**fields)

    def details(self, name: str | bytes) -> Details:
        """Returns every holder of a lock and its waiters, which costs more than `inspect`.

        A quorum and the dialects of other libraries list no waiters, and only the newest holders.
        """
        return _holder.details(self._start_details(name).run())

    async def details_async(self, name: str | bytes) -> Details:
        """Works like `details`."""
        return _holder.details(await _loops.run(self._start_details(name)))

    def close(self) -> None:
        """Ends the client's locks and closes its connections. A second call does nothing.

        Every guard becomes lost, and waits and later calls raise `Closed`. The lock of an open
        `with` block is released when the block ends, and other locks are released at once. The call
        waits up to two seconds for the releases, and logs each lock that may still be held.
        """
        if closing := self._start_close():
            closing.run()

    async def close_async(self) -> None:
        """Works like `close`."""
        if closing := self._start_close():
            await _loops.run(closing)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close_async()

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, _memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._settings,)
