"""The tasks of the pool in the pictures."""

import time

import penstock

TILES = 6


@penstock.task(queue="render", name="render_frame", max_failures=2, retry_delay="1h")
def render_frame(frame: int, scene: str) -> int:
    """Waits in the place of a renderer, and some frames fail."""
    job = penstock.current_job()
    for tile in range(TILES):
        job.progress(tile / TILES, f"{scene}, tile {tile + 1} of {TILES}")
        end_s = time.monotonic() + 0.4 + frame % 5 / 10
        while time.monotonic() < end_s:
            sum(range(50_000))
            time.sleep(0.004)
    if frame % 7 == 3:
        raise ValueError(f"texture of {scene} is missing")
    return frame
