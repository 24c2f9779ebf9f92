"""Checks that a build has the flags, configuration keys, routes and metrics of the last release.

Usage: names.py check|record TREE PROGRAM

Each line of names.tsv has a scope, such as a command, and then its names. scripts/promises.sh runs this.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

REFERENCE = "docs/book/src/reference"
ROUTERS = {
    "the GFD": "agent/**/gfd/*.rs",
    "an LFD": "agent/**/lfd/*.rs",
    "the manager": "agent/**/manager/*.rs",
    "detectors and the manager": "agent/**/web.rs",
    "the front end": "src/program/cli/services/exchange/*.rs",
}
Names = Iterator[tuple[str, str]]


def read(tree: Path, *globs: str) -> str:
    return "\n".join(path.read_text(encoding="utf-8") for glob in globs for path in sorted(tree.glob(glob)))


def found(scope: str, pattern: str, text: str) -> Names:
    """Yields the words of every match."""
    return (
        (scope, word) for match in re.findall(pattern, text, re.MULTILINE) for word in re.findall(r'[^\s,"]+', match)
    )


def flags(program: Path, *command: str) -> Names:
    text = subprocess.check_output([program, *command, "--help"], encoding="utf-8")
    scope = " ".join(["quorate", *command])
    yield from found(scope, r"^  ((?:-\w,|   ) --[\w-]+|-\w\b)", text)
    commands = re.split(r"\n(?:Arguments|Options):\n", text.partition("\nUsage: ")[2])[0]
    for _, name in found(scope, r"^  ([\w-]+)", commands):
        if name != "help":
            yield from flags(program, *command, name)


def routes(tree: Path) -> Names:
    """Only servers have an OpenAPI description, which a test keeps current. The other roles' routers are read."""
    for path, item in json.loads(read(tree, f"{REFERENCE}/openapi.json"))["paths"].items():
        yield from (("routes of a server", f"{method}:{path}") for method in item if method != "parameters")
    constants = read(tree, "api/src/paths.rs")
    for role, source in ROUTERS.items():
        text = read(tree, source)
        for path, module, name, handlers in re.findall(r'\.route\((?:"(.+?)"|paths::(?:(\w+)::)?(\w+)),(.*)', text):
            path = path or re.findall(rf'(?s){module and "mod " + module}.*? {name}: &str = "(.+?)"', constants)[0]
            for method in re.findall(r"\b(get|post|delete)\(", handlers):
                yield f"routes of {role}", f"{method}:{path}"


def names(tree: Path, program: Path) -> Names:
    yield from flags(program)
    yield from found("configuration keys", r'&\[(\s*"[^]]*)', read(tree, "src/program/config/keys.rs"))
    yield from routes(tree)
    # A test keeps this page equal to what the processes return.
    yield from found("metrics", r"^\| `(\w+)` \|", read(tree, f"{REFERENCE}/metrics.md"))


def as_lines(pairs: set[tuple[str, str]]) -> str:
    scopes = groupby(sorted(pairs), key=lambda pair: pair[0])
    return "".join("\t".join([scope, *(name for _, name in group)]) + "\n" for scope, group in scopes)


def main(action: str, tree: str, program: str) -> None:
    file = Path(__file__).with_suffix(".tsv")
    current = set(names(Path(tree), Path(program).resolve()))
    if action == "record":
        file.write_text(as_lines(current), encoding="utf-8")
        return
    lines = (line.split("\t") for line in file.read_text(encoding="utf-8").splitlines())
    released = {(scope, name) for scope, *names in lines for name in names}
    print(f"{len(released & current)} of {len(released)} released names exist")
    missing = [f"{scope}: `{name}` is released" for scope, name in sorted(released - current)]
    if missing:
        sys.exit("\n".join([*missing, "Put it back, or list the break in CHANGELOG.md and remove it from names.tsv."]))


if __name__ == "__main__":
    main(*sys.argv[1:])
