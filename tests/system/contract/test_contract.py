"""Runs contract.toml. The cells of a case run concurrently, and share its faults."""

import asyncio
import re

import pytest
from deployment import LIMIT, deploy
from steps import Steps
from table import TABLE, cells


@pytest.mark.parametrize("case", TABLE["cases"])
def test_case(backend, case, pytestconfig):
    chosen = [cell for cell in cells(case, backend) if cell.steps and re.search(pytestconfig.option.cells, str(cell))]
    if not chosen:
        pytest.skip("--cells selects no cell of this case")
    if failures := asyncio.run(run_case(backend, TABLE["cases"][case], chosen)):
        pytest.fail("\n".join([f"{len(failures)} of {len(chosen)} cells failed", *failures]), pytrace=False)


async def run_case(backend, case, chosen):
    async with deploy(backend, case.get("route")) as deployment:
        names = {step for cell in chosen for step in cell.steps if step.isupper()}
        faults = {name: Fault(deployment, name, chosen) for name in names}
        return list(filter(None, await asyncio.gather(*(run_cell(deployment, cell, faults) for cell in chosen))))


async def run_cell(deployment, cell, faults):
    """Returns the description of a failure, or `None`."""
    steps = Steps(deployment, cell)
    try:
        for number, step in enumerate(["prepare", *cell.steps]):
            try:
                if step in faults:
                    await faults[step].reach(cell)
                else:
                    # Not cancelled at the limit, because a holder would report that as its outcome.
                    running = asyncio.create_task(getattr(steps, step)())
                    await asyncio.wait_for(asyncio.shield(running), LIMIT)
            except Exception as error:
                detail = str(error).partition("\n")[0]
                return f"{cell}: step {number}, {step}: {type(error).__name__}: {detail}"
    finally:
        for fault in faults.values():
            fault.stop_waiting_for(cell)
        for holder in steps.holders:
            holder.outcome.cancel()
        await asyncio.gather(*(holder.outcome for holder in steps.holders), return_exceptions=True)


class Fault:
    """Happens once, when each cell that names it has reached it or has failed."""

    def __init__(self, deployment, name, chosen):
        self.inject = getattr(deployment, name.lower())
        self.awaited = {str(cell) for cell in chosen if name in cell.steps}
        self.due, self.injection = asyncio.Event(), None

    def stop_waiting_for(self, cell):
        self.awaited.discard(str(cell))
        if not self.awaited:
            self.due.set()

    async def reach(self, cell):
        self.stop_waiting_for(cell)
        await self.due.wait()
        self.injection = self.injection or asyncio.create_task(asyncio.wait_for(self.inject(), LIMIT))
        await self.injection
