"""The versions of a file that many calls edit keep their order, although the file system's clock is coarse."""

from kit.waiting import wait_until

from penstock.capture.inputs import record
from penstock.capture.inputs.updated_file import UpdatedFile, Version


def test_an_update_just_before_the_last_one_is_not_lost(tmp_path):
    path = tmp_path / "rows"
    path.write_text("first\nsecond\n")
    wait_until(lambda: not record.time_to_settle_s(path.stat()), "the file to settle")
    last = Version(record.EDITED, record.state_of_output(record.EDITED, str(path)))

    # The first call was recorded within the tick in which the second has written.
    recorded_ns = path.stat().st_mtime_ns + 1_000_000
    first = Version(record.EDITED, ((6, recorded_ns, 0, 0), record.digest_of_text("first\n")))

    file = UpdatedFile({0: first, 1: last})
    file.compare(str(path), has_unknown_writer=False, may_doubt=False)
    assert file.lost == set()
