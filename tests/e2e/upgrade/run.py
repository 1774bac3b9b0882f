"""Chooses the scenario of tests/e2e/upgrade/run.sh. Its argument is the aspen-node of the earlier release."""

import subprocess
import sys

import outage
import rolling

from scenario import run

if __name__ == "__main__":
    old_program = sys.argv[1]
    version = subprocess.run([old_program, "--version"], capture_output=True, text=True, check=True).stdout
    play = outage.play if "0.1.9" in version.split() else rolling.play
    run(lambda: play(old_program))
