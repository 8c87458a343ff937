"""Programs that lose nothing, although a key changes after it was read. Few of them may be refused."""

import asyncio
import itertools
import multiprocessing
from contextlib import contextmanager, nullcontext, suppress
from functools import partial

import pytest
from notes import Notes, in_helper, in_process, run
from support import eventually

import redfence
from redfence._leases import enclosing

ACCEPTED = []
# Each of these sends the same calls as a program of test_stale_writes.py.
REFUSED = []


def accepted(program):
    ACCEPTED.append(program)
    return program


def refused(program):
    REFUSED.append(program)
    return program


# Servers, which show a setting in one request and set it in another


def two_requests(notes, handle):
    handle(notes.read)
    notes.rival()
    handle(notes.write)


@accepted
def requests_without_a_lease(notes):
    two_requests(notes, lambda handler: handler())


@accepted
def requests_in_a_pool_beside_a_lock(notes):
    with notes.unrelated_lock():
        two_requests(notes, notes.thread())


@refused
def requests_that_one_function_calls_beside_a_lock(notes):
    with notes.unrelated_lock():
        two_requests(notes, lambda handler: handler())


@accepted
def requests_after_a_cooldown(notes):
    lease = notes.rf.acquire(f"{notes.key}/cooldown", ttl=0.5, renew=False)
    eventually(lambda: not lease.held)
    two_requests(notes, lambda handler: handler())


@accepted
def a_cache_fill_without_a_lease(notes):
    if not notes.read():
        notes.rival()
        notes.write()


@refused
def a_cache_fill_beside_a_lock(notes):
    with notes.unrelated_lock():
        a_cache_fill_without_a_lease(notes)


def a_threaded_server(notes, beside=None):
    threads = [notes.thread() for _ in range(3)]
    with beside or nullcontext():
        for number in range(6):
            threads[number % 3](notes.read)
            notes.rival()
            threads[number % 2](notes.write)
            threads[number % 3](notes.write)


@contextmanager
def having_read(notes, block):
    with block:
        notes.read()
        yield


@accepted
def a_server_beside_a_lock_that_has_read(notes):
    a_threaded_server(notes, having_read(notes, notes.lock()))


@accepted
def a_server_of_a_leader(notes):
    a_threaded_server(notes, having_read(notes, notes.rf.election(notes.key).campaign()))


@accepted
def a_server_beside_a_claim(notes):
    a_threaded_server(notes, having_read(notes, notes.tasks().claim("worker")))


@accepted
def a_server_after_a_lost_lock(notes):
    with suppress(redfence.LeaseLost), notes.lock() as lease:
        notes.pause(lease)
    a_threaded_server(notes, notes.lock())


@accepted
def a_server_beside_a_lost_lease_that_is_never_released(notes):
    lease = notes.thread()(notes.lock().acquire)
    notes.pause(lease)
    assert not lease.held
    a_threaded_server(notes)


@accepted
def a_status_beside_a_lost_block(notes):
    in_thread = notes.thread()
    with suppress(redfence.LeaseLost), notes.lock() as lease:
        notes.pause(lease)
        in_thread(notes.write)


async def async_requests(notes):
    await asyncio.create_task(notes.aread())
    notes.rival()
    await asyncio.create_task(notes.awrite())


@accepted
def an_async_server_beside_a_lock(notes):
    with notes.unrelated_lock():
        asyncio.run(async_requests(notes))


@refused
def an_async_server_inside_an_open_block(notes):
    with notes.rf.election(notes.key).campaign():
        asyncio.run(async_requests(notes))


@accepted
async def an_async_server_that_a_block_has_started(notes):
    async def serve():
        await has_started.wait()
        await async_requests(notes)

    has_started = asyncio.Event()
    async with notes.alock():
        server = asyncio.create_task(serve())
    has_started.set()
    await server


@accepted
def a_forking_server_beside_and_in_a_block(notes):
    def count():
        with notes.lock("count"):
            notes.write(notes.read())

    def serve():
        for handler in [notes.read, notes.rival, notes.write, count] * 3:
            handler()

    def fork():
        child = multiprocessing.get_context("fork").Process(target=serve)
        child.start()
        child.join()
        assert child.exitcode == 0

    with notes.unrelated_lock():
        fork()
    with notes.lock():
        notes.rf.memory.get(f"{notes.key}/settings")
        fork()
        notes.write()


def a_server_of_greenlets(notes):
    import gevent

    with notes.lock():
        two_requests(notes, lambda handler: gevent.spawn(handler).get())


# Blocks whose helpers work one after another


@accepted
def a_job_between_two_changes_of_the_block(notes):
    with notes.lock():
        notes.write(notes.read())
        notes.thread()(lambda: notes.write(notes.read()))
        notes.write(notes.read())


@refused
def a_block_that_has_read_sets_the_key_after_its_helper(notes):
    with notes.lock():
        notes.read()
        in_helper(lambda: notes.write(notes.read()))
        notes.write()


@accepted
def parallel_status_writes_after_a_read(notes):
    pool = notes.pool(8)
    with notes.lock():
        notes.read()
        list(pool.map(lambda _: notes.write(), range(40)))


@accepted
def a_block_reads_and_its_helpers_write(notes):
    with notes.lock():
        old = notes.read()
        for _ in range(3):
            in_helper(notes.write, old)


@accepted
async def tools_in_sequence_and_then_a_reset(notes):
    async def tool():
        await notes.awrite(await notes.aread())

    async with notes.alock():
        for _ in range(3):
            await asyncio.create_task(tool())
        await notes.awrite()


@accepted
async def tools_that_look_and_then_two_writes(notes):
    async with notes.alock():
        await asyncio.gather(notes.aread(), notes.aread(), notes.aread())
        await notes.awrite()
        await notes.awrite()


@accepted
def a_status_that_another_thread_polls(notes):
    in_thread = notes.thread()
    for _ in range(2):
        with notes.lock():
            for _ in range(2):
                in_thread(notes.read)
                notes.rival()
                notes.write()


@refused
def a_reset_under_a_daemons_lock(notes):
    with notes.lock("daemon"):
        with notes.lock():
            notes.write(notes.read())
        notes.rival()
        with notes.lock():
            notes.write()


@accepted
def a_plain_read_after_an_inner_block_that_named_its_lease(notes):
    with notes.lock("daemon"):
        with notes.lock() as lease:
            notes.read(lease=lease)
        notes.rival()
        notes.write(notes.read())


@accepted
def a_job_that_names_the_lease_after_the_blocks_read(notes):
    with notes.lock() as lease:
        notes.read()
        notes.rival()
        notes.thread()(lambda: notes.write(notes.read(lease=lease), lease=lease))


@accepted
def a_read_that_names_a_lock_after_one_that_names_a_claim(notes):
    claim = notes.tasks().claim("worker")
    notes.read(lease=claim)
    notes.rival()
    with notes.lock() as lease, notes.adding(notes.read(lease=lease)) as new:
        claim.complete({notes.key: new}, lease=lease)


# Loops


def loop_of_helpers(notes, outer, inner):
    with outer():
        notes.write(notes.read())
        for number in range(6):
            with inner():
                old = in_helper(notes.read)
                in_helper(notes.write, old)
                if number % 2:
                    in_helper(notes.write, old)
                else:
                    notes.write(old)
            if number % 3 == 0:
                notes.rival()


@accepted
def helpers_in_one_block(notes):
    loop_of_helpers(notes, notes.lock, nullcontext)


@accepted
def helpers_in_many_blocks(notes):
    loop_of_helpers(notes, nullcontext, notes.lock)


def loop_of_jobs(notes, outer, inner):
    """The read and the write meet every pair of threads."""
    threads = [notes.thread() for _ in range(3)]
    with outer():
        for number, (reader, writer) in enumerate(itertools.product(threads, repeat=2)):
            with inner():
                writer(notes.write, reader(notes.read))
            if number % 2:
                notes.rival()


@accepted
def jobs_in_one_block(notes):
    loop_of_jobs(notes, notes.lock, nullcontext)


@accepted
def jobs_in_many_blocks(notes):
    loop_of_jobs(notes, nullcontext, notes.lock)


def poll(notes, call, writes):
    with notes.lock():
        for number in range(6):
            if number == 3:
                notes.rival()
            call(notes.read)
        for _ in range(writes):
            call(notes.write)


@accepted
def polling(notes):
    poll(notes, lambda step: step(), writes=2)


@accepted
def polling_in_helpers(notes):
    poll(notes, in_helper, writes=1)


@refused
def polling_in_helpers_and_two_writes(notes):
    poll(notes, in_helper, writes=2)


@accepted
async def a_task_that_starts_its_successor(notes):
    async def step(left):
        async with notes.alock():
            await notes.awrite(await notes.aread())
            if left:
                steps.append(asyncio.create_task(step(left - 1)))
        assert len(enclosing.own_scopes()) <= enclosing.MAX_CLOSED_SCOPES + 3

    steps = [asyncio.create_task(step(12))]
    for each in steps:
        await each


@pytest.fixture
def notes(rf, key, stack):
    return Notes(rf, key, stack)


def check_accepted(notes):
    assert notes.refusals == 0
    assert notes.read(lease=())[-1] in notes.acknowledged


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("program", ACCEPTED)
def test_no_write_is_refused(notes, program):
    run(program, notes)
    check_accepted(notes)


@pytest.mark.parametrize("program", REFUSED)
def test_the_manual_lists_this_refusal(notes, program):
    with pytest.raises(redfence.Fenced, match="has changed"):
        run(program, notes)


def test_a_server_under_run_is_not_refused(notes, nodes):
    in_process(notes, a_threaded_server, wrapper=[redfence.server.binary(), "run", "--nodes", nodes, notes.key, "--"])
    check_accepted(notes)


def test_a_server_of_greenlets_is_not_refused(notes):
    in_process(notes, a_server_of_greenlets, preamble="from gevent import monkey; monkey.patch_all()")
    check_accepted(notes)


@pytest.mark.parametrize(
    ("reader", "writer"), [("block", "block"), ("helper", "block"), ("helper", "helper"), ("thread", "block")]
)
def test_a_retry_is_accepted_wherever_it_reads(notes, reader, writer):
    places = {"block": lambda step: step(), "helper": in_helper, "thread": notes.thread()}
    with notes.lock():
        old = notes.read()
        notes.rival()
        with pytest.raises(redfence.Fenced):
            places[writer](partial(notes.write, old))
        places[writer](partial(notes.write, places[reader](notes.read)))
    assert notes.missing() == []
