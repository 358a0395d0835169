"""Part of mutants.sh: tests many mutants with one build, because a build takes far longer than the tests.

Each function gets a copy of its body for each mutant, and an environment variable chooses the copy. Caught and unviable
mutants are recorded for 'cargo mutants --iterate', which then builds only the survivors and the mutants of constants.

usage: mutants-at-once.py MUTANTS.json OUTPUT_DIRECTORY TIMEOUT_S CARGO_TEST_ARGUMENT...
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

# An entry of 'cargo mutants --list --json'.
Mutant = dict[str, Any]

listing, output, timeout, *arguments = sys.argv[1:]
mutants = dict(enumerate(mutant for mutant in json.loads(Path(listing).read_text()) if mutant["function"]))
sources = {mutant["file"]: Path(mutant["file"]).read_text().splitlines(True) for mutant in mutants.values()}


def mutated_body(mutant: Mutant) -> tuple[int, str]:
    """Returns the index of the body's first line, and the mutated body. Relies on rustfmt's layout."""
    lines, function = sources[mutant["file"]], mutant["function"]["span"]
    start, end = mutant["span"]["start"], mutant["span"]["end"]
    first = next(index for index in range(function["start"]["line"], start["line"]) if lines[index - 1].endswith("{\n"))
    before = "".join(lines[first : start["line"] - 1]) + lines[start["line"] - 1][: start["column"] - 1]
    after = "".join(lines[end["line"] - 1 : function["end"]["line"] - 1])[end["column"] - 1 :]
    return first, f"{before}{mutant['replacement']} {after}"


def write_sources() -> None:
    """Inserts the mutants, each between two marks."""
    files = {file: list(lines) for file, lines in sources.items()}
    for number, mutant in mutants.items():
        first, body = mutated_body(mutant)
        copy = f'if std::env::var("CARDUME_MUTANT").as_deref() == Ok("{number}") {{ return {{\n{body}}}; }}\n'
        files[mutant["file"]][first - 1] += f"// mutant {number}\n{copy}// mutant end\n"
    for file, lines in files.items():
        Path(file).write_text("".join(lines))


def record(outcome: str, mutant: Mutant, why: str) -> None:
    print(f"{outcome:8} {mutant['name']} ({why})", flush=True)
    with open(f"{output}/{outcome}.txt", "a") as file:
        print(mutant["name"], file=file)


def build() -> None:
    """Builds the tests, without the mutants that the compiler refuses."""
    while True:
        write_sources()
        command = ["cargo", "test", "--no-run", "--message-format=short", *arguments]
        result = subprocess.run(command, capture_output=True, text=True)
        if result.returncode == 0:
            return
        refused = {}
        for file, line, error in re.findall(r"^(\S+):(\d+):\d+: (error.{,60})", result.stderr, re.M):
            marks = re.findall(r"// mutant (\w+)", "\n".join(Path(file).read_text().splitlines()[: int(line)]))
            if marks and marks[-1] != "end":
                refused[int(marks[-1])] = error
        if not refused:
            sys.exit(result.stderr)
        for number, error in refused.items():
            record("unviable", mutants.pop(number), error)


def test(number: int | None) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "CARDUME_MUTANT": str(number)}
    command = ["timeout", timeout, "cargo", "test", *arguments]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


try:
    build()
    if (baseline := test(None)).returncode != 0:
        sys.exit(f"{baseline.stderr}{baseline.stdout}the tests fail or time out without a mutant")
    for number, mutant in mutants.items():
        result = test(number)
        if failed := re.search(r"^test (\S+) \.\.\. FAILED", result.stdout, re.M):
            record("caught", mutant, failed[1])
        elif result.returncode == 124:
            record("caught", mutant, "timeout")
finally:
    mutants.clear()
    write_sources()
