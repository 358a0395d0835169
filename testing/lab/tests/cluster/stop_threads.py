"""Stops the named threads of a process, until the process exits. Signals would stop all of its threads."""

import ctypes
import os
import pathlib
import sys

PTRACE_SEIZE, PTRACE_INTERRUPT, WALL = 0x4206, 0x4207, 0x40000000

pid, *names = sys.argv[1:]
tasks = pathlib.Path(f"/proc/{pid}/task").iterdir()
name_of = {int(task.name): (task / "comm").read_text().strip() for task in tasks}
assert set(names) <= set(name_of.values())
threads = [thread for thread, name in name_of.items() if name in names]
for thread in threads:
    for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
        assert ctypes.CDLL(None).ptrace(request, thread, None, None) == 0
while threads:
    thread, status = os.waitpid(-1, WALL)
    if not os.WIFSTOPPED(status):
        threads.remove(thread)
