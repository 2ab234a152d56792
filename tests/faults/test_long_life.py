"""A short run of `make drill-long-life`."""

import pytest

from . import long_life

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_survivors_stay_intact_and_take_little_space_while_queues_and_options_change():
    assert "402 batches" in long_life.run(seed=1, storage_mib=48, times=2)
