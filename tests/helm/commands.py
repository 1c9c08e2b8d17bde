"""Runs commands, and waits for conditions."""

import subprocess
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
# Longer than Helm's own time limit.
COMMAND_SECONDS = 330


def run(*command: object, stdin: str = "") -> str:
    """Returns the standard output of a command, which must succeed."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    assert done.returncode == 0, f"{' '.join(words)} has failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def refused(why: str, action: Callable[[], object]) -> None:
    """Checks that an action fails, with this text in its error."""
    try:
        action()
    except AssertionError as error:
        assert why in str(error), f"{why!r} is not in: {error}"
    else:
        raise AssertionError(f"no refusal with {why!r}")


def eventually(check: Callable[[], T], seconds: float = 60) -> T:
    """Repeats a check until its assertions hold."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(1)
