"""Programs that write from an outdated read. The client must refuse them, except those that the manual lists."""

import asyncio
import gc
import multiprocessing
import threading
from contextlib import suppress
from functools import partial

import pytest
from notes import Notes, in_helper, in_process, run
from support import LIMIT

import redfence

PROTECTED = []
# Most of these send the same calls as a program of test_harmless_writes.py.
UNPROTECTED = []


def protected(program):
    PROTECTED.append(program)
    return program


def unprotected(program):
    UNPROTECTED.append(program)
    return program


# One block


@protected
def the_readmes_program(notes):
    with notes.lock() as lease:
        notes.add_beside_rival(lease)


@protected
def steps_that_one_loop_calls(notes):
    old = []
    with notes.lock():
        for step in (lambda: old.extend(notes.read()), notes.rival, lambda: notes.write(old)):
            step()


@unprotected
def no_lease_at_all(notes):
    notes.add_beside_rival()


@unprotected
def a_second_read_hides_the_first(notes):
    with notes.lock():
        old = notes.read()
        notes.rival()
        notes.read()
        notes.write(old)


# Nested blocks


@protected
def a_value_leaves_an_inner_block(notes):
    with notes.lock():
        with notes.lock("inner"):
            old = notes.read()
        notes.rival()
        notes.write(old)


@protected
def a_second_write_after_an_inner_block(notes):
    with notes.lock():
        with notes.lock("inner"):
            notes.write(notes.read())
        notes.rival()
        notes.write(notes.acknowledged[:1])


@protected
def a_value_outlasts_an_inner_lease_and_a_claim(notes):
    with notes.lock():
        with notes.tasks().claim("worker"):
            lease = notes.lock("inner").acquire()
            old = notes.read()
            lease.release()
        notes.rival()
        notes.write(old)


@protected
def a_value_outlasts_a_lease_that_a_helper_releases(notes):
    with notes.lock():
        lease = notes.lock("inner").acquire()
        old = notes.read()
        in_helper(lease.release)
        notes.rival()
        notes.write(old)


# Tasks and asyncio.to_thread


async def three_tools(notes, read, write, retries=False):
    """All read, and then write in turn. One that is refused reads again before the next one writes."""

    async def tool():
        old = await read()
        have_read.append(old)
        if len(have_read) == 3:
            all_have_read.set()
        await all_have_read.wait()
        while True:
            async with in_turn:
                with suppress(redfence.Fenced):
                    return await write(old)
                if not retries:
                    return None
                old = await read()

    have_read = []
    all_have_read = asyncio.Event()
    in_turn = asyncio.Lock()
    async with notes.alock():
        await notes.awrite(await notes.aread())
        await asyncio.wait_for(asyncio.gather(tool(), tool(), tool()), LIMIT)
    assert len(notes.acknowledged) == (4 if retries else 2)


@protected
async def parallel_tools(notes):
    await three_tools(notes, notes.aread, notes.awrite)


@protected
async def parallel_tools_that_retry(notes):
    await three_tools(notes, notes.aread, notes.awrite, retries=True)


@protected
async def parallel_tools_that_write_in_a_task(notes):
    await three_tools(notes, notes.aread, lambda old: asyncio.create_task(notes.awrite(old)), retries=True)


@protected
async def parallel_tools_that_gather_their_reads(notes):
    async def read():
        old, _ = await asyncio.gather(notes.aread(), notes.arf.memory.get("other"))
        return old

    await three_tools(notes, read, notes.awrite, retries=True)


@protected
async def parallel_tools_with_a_job_for_each_call(notes):
    await three_tools(notes, partial(asyncio.to_thread, notes.read), partial(asyncio.to_thread, notes.write))


@unprotected
async def parallel_tools_with_a_job_for_each_call_that_retry(notes):
    read = partial(asyncio.to_thread, notes.read)
    await three_tools(notes, read, partial(asyncio.to_thread, notes.write), retries=True)


@protected
def a_helper_reads_after_its_own_update(notes):
    def update_and_read():
        with notes.adding([]) as new:
            notes.rf.memory.update(notes.key, lambda _: new)
        notes.read()

    with notes.lock():
        old = notes.read()
        in_helper(update_and_read)
        in_helper(notes.write, old)


@protected
def a_helper_sets_what_the_block_has_read(notes):
    with notes.lock():
        old = notes.read()
        in_helper(lambda: [notes.write(), notes.read()])
        notes.write(old)


@protected
def a_result_after_a_helpers_read(notes):
    def function(claim):
        old = notes.read()
        notes.rival()
        in_helper(notes.read)
        with notes.adding(old) as new:
            claim.complete({notes.key: new})

    notes.tasks().work(function, concurrency=2)


# Leases without a block


@protected
async def gathered_reads_after_acquire(notes):
    lease = await notes.alock().acquire()
    old, _ = await asyncio.gather(notes.aread(), notes.arf.memory.get("other"))
    notes.rival(lease)
    await notes.awrite(old)


@protected
async def acquire_in_another_task(notes):
    [lease] = await asyncio.gather(notes.alock().acquire())
    old = await notes.aread()
    notes.rival(lease)
    await notes.awrite(old)


@protected
async def acquire_and_read_in_two_other_tasks(notes):
    [lease] = await asyncio.gather(notes.alock().acquire())
    [old] = await asyncio.gather(notes.aread())
    notes.rival(lease)
    await notes.awrite(old)


@protected
def a_read_after_the_loss_of_a_dropped_lease(notes):
    lease = notes.lock().acquire()
    notes.pause(lease)
    assert not lease.held
    lease._heartbeats.tenures.discard(lease._tenure)
    del lease
    gc.collect()
    notes.add_beside_rival()


@protected
def two_claims_in_one_thread(notes):
    tasks = notes.tasks(2)
    claims = [tasks.claim("worker"), tasks.claim("worker")]
    lists = [notes.read(lease=claim) for claim in claims]
    for claim, old in zip(claims, lists, strict=True):
        with notes.adding(old) as new:
            claim.complete({notes.key: new})


@protected
def a_lease_whose_work_is_in_another_thread(notes):
    in_thread = notes.thread()
    in_thread(notes.add_beside_rival, notes.lock().acquire())


@protected
def a_claim_whose_work_is_in_another_thread(notes):
    def work():
        old = notes.read()
        notes.rival()
        with notes.adding(old) as new:
            claim.complete({notes.key: new})

    in_thread = notes.thread()
    claim = notes.tasks().claim("worker")
    in_thread(work)


# Threads that inherit nothing


@protected
def a_job_of_a_running_thread(notes):
    in_thread = notes.thread()
    with notes.lock() as lease:
        in_thread(notes.add_beside_rival, lease)


@protected
def a_job_of_a_new_thread(notes):
    with notes.lock() as lease:
        notes.thread()(notes.add_beside_rival, lease)


@protected
def a_job_of_a_workers_function(notes):
    notes.tasks().work(lambda claim: notes.thread()(notes.add_beside_rival))


@protected
def a_job_that_reads_and_writes_in_one_expression(notes):
    with notes.lock():
        notes.thread()(lambda: notes.write([notes.read(), notes.rival()][0]))


@protected
async def a_job_outlasts_its_block(notes):
    def job():
        old = notes.read()
        has_read.set()
        assert has_ended.wait(LIMIT)
        notes.write(old)

    has_read = threading.Event()
    has_ended = threading.Event()
    async with notes.alock():
        running = asyncio.get_running_loop().run_in_executor(None, job)
        assert has_read.wait(LIMIT)
    notes.rival()
    has_ended.set()
    await running


def three_jobs(notes, run_all, **options):
    def tool(_):
        old = notes.read(**options)
        all_have_read.wait(LIMIT)
        with in_turn, suppress(redfence.Fenced):
            notes.write(old, **options)

    all_have_read = threading.Barrier(3)
    in_turn = threading.Lock()
    before = len(notes.acknowledged)
    list(run_all(tool, range(3)))
    assert len(notes.acknowledged) > before


@protected
def parallel_tools_in_an_old_pool(notes):
    pool = notes.pool(3)
    all_have_started = threading.Barrier(3)
    list(pool.map(lambda _: [notes.read(), all_have_started.wait(LIMIT)], range(3)))
    with notes.lock():
        three_jobs(notes, pool.map)
        three_jobs(notes, pool.map)


@protected
def parallel_tools_of_a_leader(notes):
    with notes.rf.election(notes.key).campaign():
        three_jobs(notes, notes.pool(3).map)


@protected
def parallel_tools_that_name_the_lease(notes):
    with notes.rf.lock(notes.key) as lease:
        three_jobs(notes, notes.pool(3).map, lease=lease)


@protected
def a_job_sets_what_a_block_has_read(notes):
    in_thread = notes.thread()
    with notes.lock():
        old = notes.read()
        in_thread(notes.write)
        in_thread(notes.read)
        notes.write(old)


@protected
def a_job_writes_what_the_block_has_read(notes):
    with notes.lock() as lease:
        old = notes.read()
        notes.rival(lease)
        notes.thread()(notes.write, old)


@unprotected
def a_job_writes_what_the_block_has_read_and_the_rival_takes_no_lock(notes):
    with notes.lock():
        old = notes.read()
        notes.rival()
        notes.thread()(notes.write, old)


@protected
def the_block_writes_what_a_job_has_read(notes):
    with notes.lock() as lease:
        old = notes.thread()(notes.read)
        notes.rival(lease)
        notes.write(old)


def two_jobs(notes, disturb):
    with notes.lock() as lease:
        old = notes.thread()(notes.read)
        disturb(lease)
        notes.thread()(notes.write, old)


@protected
def two_jobs_and_a_pause(notes):
    two_jobs(notes, notes.pause)


@unprotected
def two_jobs_and_a_break_that_is_not_yet_noticed(notes):
    two_jobs(notes, notes.rival)


@unprotected
def two_jobs_and_a_rival_that_takes_no_lock(notes):
    two_jobs(notes, lambda _: notes.rival())


@protected
def a_forked_child_of_a_block(notes):
    def child():
        with suppress(redfence.Fenced):
            notes.add_beside_rival()
        results.put((notes.acknowledged, notes.refusals))

    forking = multiprocessing.get_context("fork")
    results = forking.Queue()
    with notes.lock():
        process = forking.Process(target=child)
        process.start()
        notes.acknowledged, notes.refusals = results.get(timeout=LIMIT)
        process.join()


def greenlets_of_a_block(notes):
    import gevent.pool

    with notes.lock():
        three_jobs(notes, gevent.pool.Pool(3).map)


def a_script(notes):
    notes.add_beside_rival()


@pytest.fixture
def notes(rf, key, stack):
    return Notes(rf, key, stack)


def check_refused(notes):
    assert notes.missing() == []
    assert notes.refusals > 0


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("program", PROTECTED)
def test_no_acknowledged_note_is_lost(notes, program):
    with suppress(redfence.LeaseLost):
        run(program, notes)
    check_refused(notes)


@pytest.mark.parametrize("program", UNPROTECTED)
def test_the_manual_lists_this_loss(notes, program):
    # The end of a block can report its loss.
    with suppress(redfence.LeaseLost):
        run(program, notes)
    assert notes.missing() != []


def test_a_script_under_run_loses_no_note(notes, nodes):
    in_process(notes, a_script, wrapper=[redfence.server.binary(), "run", "--nodes", nodes, notes.key, "--"])
    check_refused(notes)


def test_greenlets_lose_no_note(notes):
    in_process(notes, greenlets_of_a_block, preamble="from gevent import monkey; monkey.patch_all()")
    check_refused(notes)
