"""Runs the examples of a guide against a new cluster, with the `quorate` that this Python imports.

Usage: python guide.py docs/book/src/guides/python.md
"""

import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from quorate.testing import DevCluster


def run(example, environment):
    """Runs one example. It must print what the comments after its `print` calls say."""
    is_test = "\ndef test_" in example
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "example.py").write_text(example, encoding="utf-8")
        command = [sys.executable, *(["-m", "pytest", "-q"] if is_test else []), "example.py"]
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120, check=False
        )
    expected = re.findall(r"print\(.*\)  # (.*)", example)
    is_right = done.returncode == 0 and (is_test or done.stdout.splitlines() == expected)
    assert is_right, f"this example has failed:\n{example}\n{done.stdout}{done.stderr}"


def run_all(guide, environment):
    examples = re.findall(r"^```python\n(.*?)^```", guide.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    assert examples, f"{guide} has no examples"
    with ThreadPoolExecutor(2) as pool:
        # The last one takes longest.
        list(pool.map(lambda example: run(example, {**os.environ, **environment}), reversed(examples)))
    return len(examples)


if __name__ == "__main__":
    with DevCluster() as cluster:
        print(f"{run_all(Path(sys.argv[1]), cluster.environment)} examples passed")
