"""The console action that stops a bulk operation, such as retrying all dead jobs, that runs in the background."""

from starlette.datastructures import FormData

from ..page import Done, action
from ..view import View


@action("/works/{number:int}/stop")
async def stop(view: View, form: FormData, number: int) -> Done:
    for work in view.sampler.works:
        if work.id == number:
            work.stop()
            return Done(f"{work.title}: it stops after the current batch.")
    return Done("This action has already finished.")
