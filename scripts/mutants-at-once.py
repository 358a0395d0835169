"""Part of mutants.sh: tests many mutants with one build, because a build takes far longer than the tests.

Each function gets a copy of its body for each mutant, and an environment variable chooses the copy. Caught and unviable
mutants are recorded for 'cargo mutants --iterate', which then builds the rest, such as the mutants of constants.
A survivor fails this script.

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
listed: list[Mutant] = json.loads(Path(listing).read_text() or "[]")
if not listed:
    sys.exit("no mutant matches")
sources = {mutant["file"]: Path(mutant["file"]).read_text().splitlines(True) for mutant in listed}


def can_be_inserted(mutant: Mutant) -> bool:
    """A constant function can't read the environment, and two bodies would differ in an opaque return type."""
    if not (function := mutant["function"]):
        return False
    beginning = sources[mutant["file"]][function["span"]["start"]["line"] - 1 : mutant["span"]["start"]["line"]]
    return "impl" not in function["return_type"] and "const fn " not in "".join(beginning)


mutants = dict(enumerate(filter(can_be_inserted, listed)))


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


def test(number: int | None, timeout_s: float) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "CARDUME_MUTANT": str(number)}
    command = ["timeout", str(timeout_s), "cargo", "test", *arguments]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def check_baseline() -> None:
    """Exits if the machine, and not a mutant, may be why tests fail or time out."""
    if (result := test(None, int(timeout) / 2)).returncode != 0:
        sys.exit(f"{result.stderr}{result.stdout}without a mutant, the tests fail or need over half of the timeout")


survivors = 0
try:
    build()
    check_baseline()
    for number, mutant in mutants.items():
        result = test(number, int(timeout))
        if failed := re.search(r"^test (\S+) \.\.\. FAILED", result.stdout, re.M):
            record("caught", mutant, failed[1])
        elif result.returncode == 124:
            check_baseline()
            record("caught", mutant, "timeout")
        elif result.returncode == 0:
            record("missed", mutant, "all tests pass")
            survivors += 1
    check_baseline()
finally:
    mutants.clear()
    write_sources()
if survivors:
    sys.exit(f"{survivors} mutant(s) survived; give each a test, or a reason in .cargo/mutants.toml")
