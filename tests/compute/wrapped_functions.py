"""Wrappers of many kinds, each with a call. This module needs only the standard library."""

import asyncio
import contextlib
import functools
import inspect
import logging
from decimal import Decimal
from unittest import mock


def report(customer: int, month: int = 1, year: int = 2000):
    return [customer, month, year]


def bill(session, customer: int, month: int = 1):
    return [str(session), customer, month]


def bill_last(customer: int, session):
    return [customer, bool(session)]


async def fetch(customer: int):
    await asyncio.sleep(0)
    return customer


def total(first: int, /, *prices: Decimal, scale: int = 1):
    return repr((first, prices, scale))


def wrap(make, function=report):
    return functools.wraps(function)(make(function))


def cache_by_args(f):
    cache = {}

    def wrapper(*args, **kwargs):
        logging.getLogger(__name__).debug("called with %s %s", args, kwargs)
        if args not in cache:
            cache[args] = f(*args, **kwargs)
        return cache[args]

    return wrapper


def cache_by_kwargs(f):
    cache = {}

    def wrapper(*args, **kwargs):
        logging.getLogger(__name__).debug("called with %s %s", args, kwargs)
        key = str(kwargs)
        return cache.setdefault(key, f(*args, **kwargs))

    return wrapper


def cache_by(key):
    cache = {}
    return lambda f: lambda *args, **kwargs: cache.setdefault(key(*args, **kwargs), f(*args, **kwargs))


class Keys:
    def __init__(self, args=(), kwargs=None):
        self.args, self.kwargs = args, kwargs

    def first(self, values, names):
        return values

    def named(self, *values, **names):
        return self.customer(names, values)

    @staticmethod
    def customer(names, values):
        return names.get("customer")


KEYS = Keys()


def traces(f):
    def wrapper(*args, **kwargs):
        values = [repr(each) for each in args]
        names = [f"{name}={value!r}" for name, value in kwargs.items()]
        logging.getLogger(__name__).debug(", ".join(values + names))
        return f(*args, **kwargs)

    return wrapper


def unclear():
    """Return wrappers whose arguments go where the analysis cannot follow."""
    return {
        "object": lambda f: lambda *a, **k: [Keys(a, k).args, f(*a, **k)],
        "format": lambda f: lambda *a, **k: ["{customer}".format(*a, **k), f(*a, **k)],
        "unknown method": lambda f: lambda *a, **k: [Keys().first(a, k), f(*a, **k)],
        "pair": lambda f: lambda *a, **k: [Keys((a, k)), f(*a, **k)],
        "half of a pair": lambda f: lambda *a, **k: [(a, k)[0], f(*a, **k)],
        "gets the function": lambda f: lambda *a, **k: Keys().named(f, *a, **k),
        "partial": cache_by(functools.partial(KEYS.named)),
    }


def rebinds(f):
    def wrapper(*args, **kwargs):
        args = ("db", *args)
        return f(*args, **kwargs)

    return wrapper


def sets(f, name="session"):
    def wrapper(*args, **kwargs):
        kwargs[name] = "db"
        return f(*args, **kwargs)

    return wrapper


def pops(f):
    def wrapper(*args, **kwargs):
        loud = kwargs.pop("loud", False)
        return [loud, f(*args, **kwargs)]

    return wrapper


def refuses_positions(f):
    def wrapper(*args, **kwargs):
        if args:
            raise TypeError("use names")
        return f(*args, **kwargs)

    return wrapper


def in_thread(f):
    async def wrapper(*args, **kwargs):
        return await asyncio.to_thread(f, "db", *args, **kwargs)

    return wrapper


def binds(f):
    def wrapper(*args, **kwargs):
        bound = inspect.signature(f).bind_partial(*args, **kwargs)
        bound.arguments["session"] = "db"
        return f(*bound.args, **bound.kwargs)

    return wrapper


def supplies(f):
    return lambda *args, **kwargs: f("DB".lower(), *args, **kwargs)


def shows(f):
    return lambda *args, **kwargs: repr((args, kwargs))


class Session:
    def __init__(self, function):
        functools.update_wrapper(self, function)
        self.function, self.cache = function, {}

    def __call__(self, *args, **kwargs):
        return self.cache.setdefault(args, self.function("db", *args, **kwargs))


class Shop:
    bill = wrap(cache_by_args, bill)

    def __str__(self):
        return "shop"


class Later:
    def __init__(self, customer):
        self.customer = customer

    def __await__(self):
        return fetch(self.customer).__await__()


@contextlib.contextmanager
def managed():
    yield


def called_by_position():
    """Return new functions for which `function(customer)` is right."""
    return {
        "cache by args": wrap(cache_by_args),
        "key function": wrap(cache_by(lambda *args, **kwargs: args[0])),
        "key method": wrap(cache_by(lambda *a, **k: KEYS.first(a, k))),
        "key of both": wrap(cache_by(lambda *a, **k: (a, tuple(sorted(k.items()))))),
        "traces": wrap(traces),
        "only args": wrap(lambda f: lambda *args: f(*args)),
        "first": wrap(supplies, bill),
        "first of two": wrap(lambda f: lambda *a, **k: f("db" if f else "", *a, **k), bill),
        "first or": wrap(lambda f: lambda *a, **k: f(f.__doc__ or "db", *a, **k), bill),
        "first added": wrap(lambda f: lambda *a, **k: f(*("db",) + a, **k), bill),  # noqa: RUF005
        "first nested": wrap(lambda f: lambda *a, **k: (lambda: f("db", *a, **k))(), bill),
        "rebinds": wrap(rebinds, bill),
        "last": wrap(lambda f: lambda *a, **k: f(*a, "db", **k), bill_last),
        "keyword": wrap(lambda f: lambda *a, **k: f(*a, session="db", **k), bill_last),
        "sets": wrap(sets, bill_last),
        "binds": wrap(binds, bill_last),
        "explicit": wrap(lambda f: lambda customer: f("db", customer), bill),
        "half explicit": wrap(lambda f: lambda customer, *a, **k: f("db", customer, *a, **k), bill),
        "stack": wrap(pops, wrap(cache_by_args, wrap(supplies, bill))),
        "object": Session(bill),
        "method": Shop().bill,
        "partial": functools.partial(wrap(cache_by_args, bill), "db", month=3),
        "lru_cache": functools.lru_cache(report),
        "singledispatch": functools.singledispatch(report),
        "contextmanager": managed()(report),
        "patch": mock.patch("os.ctermid", create=True)(bill_last),
        "async wrapper": wrap(in_thread, bill),
        "runs a loop": wrap(lambda f: lambda *a, **k: asyncio.run(f(*a, **k)), fetch),
        "passes a coroutine": wrap(lambda f: lambda *a, **k: f(*a, **k), fetch),
        "awaitable": lambda customer: Later(customer),
        "positional only": lambda customer, /: customer,
    }


def called_by_name():
    """Return new functions for which only `function(customer=customer)` is right."""
    return {
        "cache by kwargs": wrap(cache_by_kwargs),
        "key function of names": wrap(cache_by(lambda *args, **kwargs: kwargs["customer"])),
        "key method of names": wrap(cache_by(KEYS.named)),
        "only kwargs": wrap(lambda f: lambda **k: f(**k)),
        "only kwargs and first": wrap(lambda f: lambda **k: f("db", **k), bill),
        "drops args": wrap(lambda f: lambda *a, **k: f(**k)),
        "gets": wrap(lambda f: lambda *a, **k: [k.get("customer"), f(*a, **k)]),
        "indexes": wrap(lambda f: lambda *a, **k: [k["customer"], f(*a, **k)]),
        "formats": wrap(lambda f: lambda *a, **k: ["lock:{customer}".format(**k), f(*a, **k)]),
        "keyword only": wrap(lambda f: lambda *a, customer, **k: f(*a, customer=customer, **k)),
        "own option": wrap(lambda f: lambda loud=False, **k: f(**k)),
        "refuses positions": wrap(refuses_positions),
        "below another": managed()(wrap(cache_by_kwargs)),
    }


def direct(function, *args, **kwargs):
    async def awaited():
        return await result

    result = function(*args, **kwargs)
    return asyncio.run(awaited()) if inspect.isawaitable(result) else result
