"""The client's job API: submitting jobs, waiting for them, reading results, and managing schedules.

`Job` and `JobArray` are the handles that an application gets, and `AsyncJob` and `AsyncJobArray` are their asyncio
versions.
"""
