"""One process of the soak: `python -m soak.client NAME URL PLAN`, in the folder of its deployment."""

import asyncio
import json
import logging
import os
import re
import signal
import ssl
import sys
import threading
import traceback
from pathlib import Path
from types import SimpleNamespace

import redfence
from soak.history import Recorder


def load_programs(is_async):
    path = Path(__file__).with_name("programs.py")
    source = path.read_text()
    if not is_async:
        source = re.sub(r"\b(async|await) |(?<=@)async", "", source)
    names = {}
    exec(compile(source, path, "exec"), names)
    return SimpleNamespace(**names)


def note_warning(record):
    if "goes on without the locks" in record.getMessage():
        programs.current_update.get()(missed_locks=True)
    return not record.exc_info


def crash(error):
    with recorder.call("crash", "".join(traceback.format_exception(error)[-3:])):
        traceback.print_exception(error)
    os._exit(1)


async def run_tasks():
    await asyncio.gather(*(program.run(orders, stop) for program, orders in runs))


def run_threads():
    """The first program has the main thread, where a worker sees signals."""
    threads = [threading.Thread(target=program.run, args=(orders, stop), daemon=True) for program, orders in runs[1:]]
    for thread in threads:
        thread.start()
    program, orders = runs[0]
    program.run(orders, stop)
    for thread in threads:
        thread.join()


name, url, text = sys.argv[1:]
plan = json.loads(text)
programs = load_programs(plan["is_async"])
recorder = Recorder("history", name)
stop = SimpleNamespace(is_set=Path("stop").exists)
connect = redfence.AsyncClient if plan["is_async"] else redfence.Client
shared = (connect(url, name=name, verify=ssl.create_default_context(cafile="server.pem")), recorder, plan["is_async"])
if "options" in plan:
    runs = [(programs.Worker(*shared), plan["options"])]
else:
    runs = [(programs.Agent(*shared), loop) for loop in plan["loops"]]

logging.getLogger("redfence").addFilter(note_warning)
threading.excepthook = lambda failure: crash(failure.exc_value)
# A test that runs in the background inherits an ignored Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)
Path(f"{name}.ready").write_text(redfence.__file__)
try:
    if plan["is_async"]:
        asyncio.run(run_tasks())
    else:
        run_threads()
except KeyboardInterrupt:
    sys.exit(130)
except Exception as error:
    crash(error)
