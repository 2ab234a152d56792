"""The options of queues, topics and messages are the same in their tables and for type checkers."""

import typing

from penstock.client.jobs.schedules import ScheduleOptions
from penstock.client.types import message_options, queues
from penstock.compute.tasks.task import Policy
from penstock.protocol.message_options import PROPERTIES
from penstock.protocol.queue_options import OPTIONS, QUEUE, TABLE, TOPIC, Options


def names(of: tuple[str, ...], fixed: bool) -> set[str]:
    return {option.user_name for option in OPTIONS.values() if {*of} & {*option.of} and (fixed or not option.fixed)}


def test_the_typed_arguments_are_the_options_of_the_table() -> None:
    assert {*queues.QueueOptions.__annotations__} == names((QUEUE,), fixed=True)
    assert {*queues.TopicOptions.__annotations__} == names((TOPIC,), fixed=True)
    assert {*queues.TableOptions.__annotations__} == names((TABLE,), fixed=True)
    assert {*queues.AnyOptions.__annotations__} == names((QUEUE, TOPIC, TABLE), fixed=False)


def test_infos_have_the_options_as_attributes_of_the_same_types() -> None:
    types = typing.get_type_hints(Options)
    for of, info in ((QUEUE, queues.QueueInfo), (TOPIC, queues.TopicInfo), (TABLE, queues.TableInfo)):
        for name, option in OPTIONS.items():
            attribute = next((vars(base)[name] for base in info.__mro__ if name in vars(base)), None)
            assert (attribute is not None) == (of in option.of), (info, name)
            assert attribute is None or typing.get_args(attribute.__orig_class__) == (types[name],), name


def test_the_typed_options_of_messages_are_the_properties_of_the_table() -> None:
    assert {*message_options.SendOptions.__annotations__} == {*PROPERTIES}
    assert {*message_options.BatchOptions.__annotations__} == {*PROPERTIES} - {"id"} | {
        *message_options.SINGULAR_OPTIONS
    }
    repeatable = {name for name, option in PROPERTIES.items() if option.repeats}
    assert {*message_options.RepeatableOptions.__annotations__} == repeatable
    assert {*ScheduleOptions.__annotations__} == repeatable | {
        "key",
        "headers",
        *message_options.PoolOptions.__annotations__,
    }
    assert {*Policy.__annotations__} == repeatable - {"ttl", "tenant"} | {"cores", "gpus", "memory"}
