"""Workers of every release must derive the same names from a resource, or their locks miss each other."""

import pytest

from rescind._core.protocol import _locks as locks
from rescind._core.protocol._locks import (
    list_directory_levels,
    list_segments,
    list_value_spellings,
    normalize_resource_names,
    render_resources,
)
from tests.rescind.protocol.released import check_activity
from tests.rescind.worker.isolation.club import TOOLS

NAMES = {
    "a path": ("crm/o-17", "crm/o-17"),
    "one segment": ("crm", "crm"),
    "segments of any type": (("crm", 17), "crm/17"),
    "shared by all namespaces": ("/crm/o-17", "/crm/o-17"),
    "a directory": ("files/app//", "files/app"),
    "an empty part of an S3 key": ("s3/bucket//a", 's3/bucket/""/a'),
    "reserved characters in a value": (("crm", "a/b%\0\x1f\x7f é"), "crm/a%2Fb%25%00%1F%7F é"),
    "already escaped": ("crm/%2F%25%0A%1F%7F", "crm/%2F%25%0A%1F%7F"),
    "an escape that is not ours": ("crm/a%20b%2f", "crm/a%2520b%252f"),
    "a lone surrogate": (("crm", "\ud800"), "crm/\\ud800"),
    "the longest segment": ("x" * 200, "x" * 200),
    "a longer segment": ("x" * 256, "x" * 167 + "~85e62acd750c4eb56b7b6a1d66dca5bf"),
    "the deepest path": ("a/" * 31 + "b", "a/" * 31 + "b"),
    "a deeper path": ("a/" * 31 + "b/c", "a/" * 31 + "b%2Fc"),
}


@pytest.mark.parametrize(("name", "normalized"), NAMES.values(), ids=NAMES)
def test_name_is_normalized(name, normalized: str) -> None:
    assert normalize_resource_names([name]) == (normalized,)


def test_locks_are_sorted_and_only_distinct_ones_count_towards_the_limit() -> None:
    names = [f"crm/{number:02}" for number in range(100)]
    assert normalize_resource_names([*reversed(names), ("crm", "00")]) == tuple(names)


def test_single_string_is_not_taken_for_a_list_of_letters() -> None:
    with pytest.raises(TypeError):
        normalize_resource_names("crm")


def test_tuple_may_lack_no_value_at_any_depth() -> None:
    with pytest.raises(ValueError, match="files"):
        normalize_resource_names([("files", "app", "")])


@pytest.mark.parametrize("name", ["a/" * 16 + "a", "files/app/", "files/app//a"])
def test_replay_of_0_3_0_still_rejects_an_irregular_name(name: str) -> None:
    with pytest.raises(ValueError, match=name):
        normalize_resource_names([name], lambda: False)


def test_regular_name_does_not_ask_for_the_patch() -> None:
    assert normalize_resource_names(["/a" * 16], pytest.fail) == ("/a" * 16,)


@pytest.mark.parametrize(
    ("value", "is_whole"),
    [
        pytest.param("a/" + "é" * 511, True, id="the longest S3 key"),
        pytest.param("a/b" + "é" * 511, False, id="a longer path"),
        pytest.param("x" * 201, False, id="a long value that is no path"),
    ],
)
def test_long_value_keeps_its_directories_and_matches_its_declared_lock(
    value: str, *, is_whole: bool
) -> None:
    [used] = render_resources(TOOLS["set"], {"member": value})
    [declared] = normalize_resource_names([("club", value)])
    assert used == ("club/" + value.replace("/", "%2F") if is_whole else declared)
    assert list_segments(used) == declared.split("/")


def test_each_template_keeps_its_scope() -> None:
    tool = TOOLS["set"].model_copy(update={"acts_on": ("/people/{member}", "club/{member}")})
    assert render_resources(tool, {"member": "a/\ud800"}) == ("/people/a%2F\\ud800", "club/a%2F\\ud800")
    assert list_segments("/people/a%2Fb") == ["people", "a%2Fb"]


LEVELS = {
    "slashes in a value": ("/files/a%2Fb", "files a b"),
    "escaped twice": ("files/a%252Fb", "files a b"),
    "other reserved characters": ("files/50%25", "files 50%25"),
    "levels that lead nowhere": ('files/./""/a%2F%2Fb', "files a b"),
    "the contents of a directory": ("files/a/b/*", "files a b"),
    "the contents at any depth": ("files/a/b/**", "files a b"),
    "a star in the middle": ("files/*/b", "files * b"),
    "too deep": ("a%2F" * 40, "a " * 32),
}


@pytest.mark.parametrize(("name", "levels"), LEVELS.values(), ids=LEVELS)
def test_directory_levels(name: str, levels: str) -> None:
    assert list_directory_levels(name) == levels.split()


SPELLINGS = {
    "one segment": ("crm", []),
    "a plain ID": ("crm/o-17", []),
    "any end can be one value": ("/s3/b/c/d", ["s3 b%2Fc%2Fd", "s3 b c%2Fd"]),
    "an escape can be literal": ("s3/a%2Fb", ["s3 a%252Fb"]),
    "a path can be simpler": ('s3/b/""/c', ["s3 b%2F%2Fc", "s3 b %2Fc", "s3 b%2Fc", "s3 b c"]),
}


@pytest.mark.parametrize(("name", "others"), SPELLINGS.values(), ids=SPELLINGS)
def test_other_spellings_of_a_lock(name: str, others: list[str]) -> None:
    assert sorted(list_value_spellings(name)) == sorted(other.split() for other in others)


def test_spellings_are_no_deeper_than_a_template() -> None:
    assert sorted(map(len, list_value_spellings("/a" * 30))) == list(range(2, 17))


def test_payloads_are_as_released() -> None:
    check_activity(locks.WAIT_FOR_LOCKS_ACTIVITY, locks.LockRequest, is_abandoned=True)
    check_activity(locks.CHECK_ONCE_ACTIVITY, locks.OnceInput)
    assert locks.BLOCKED_FAILURE_TYPE == "RescindBlocked"


def test_wait_for_a_lock_has_longer_attempts_and_shorter_pauses_than_other_activities() -> None:
    wait, usual = locks.WAIT_FOR_LOCKS_ACTIVITY, locks.CHECK_ONCE_ACTIVITY
    assert wait.start_to_close > usual.start_to_close
    assert wait.retry_policy.initial_interval <= usual.retry_policy.initial_interval
    assert wait.retry_policy.maximum_interval < usual.retry_policy.maximum_interval
    assert locks.DEFAULT_LOCK_TIMEOUT.total_seconds() == 300


def test_last_segment_of_the_deepest_path_is_shortened_like_any_other() -> None:
    value = "b/" + "x" * 256
    [alone] = normalize_resource_names([(value,)])
    assert normalize_resource_names([(*"a" * 31, value)]) == ("a/" * 31 + alone,)
