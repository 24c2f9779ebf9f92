"""Checks that a build has everything in a list of released/, or adds what it has. scripts/promises.sh runs this.

Usage: released.py check|record names TREE PROGRAM
       released.py check|record api JSON_DIRECTORY

Each line of a list has a scope, such as a command or a type, and then its entries.
"""

import sys
from itertools import groupby
from pathlib import Path

from names import names
from rust_api import Api


def as_lines(pairs: set[tuple[str, str]]) -> str:
    scopes = groupby(sorted(pairs), key=lambda pair: pair[0])
    return "".join("\t".join([scope, *(entry for _, entry in group)]) + "\n" for scope, group in scopes)


def main(action: str, kind: str, source: str, program: str = "") -> None:
    file = Path(__file__).with_name("released") / f"{kind}.tsv"
    lines = (line.split("\t") for line in file.read_text(encoding="utf-8").splitlines())
    released = {(scope, entry) for scope, *entries in lines for entry in entries}
    problems = []
    if kind == "names":
        current = set(names(Path(source), Path(program).resolve(), released))
    else:
        api = Api(Path(source), compact=action == "record")
        current, problems = api.entries, api.missing_exports()
    if action == "record":
        file.write_text(as_lines(released | current), encoding="utf-8")
        return
    problems += [f"{scope}: `{entry}` is released; put it back" for scope, entry in sorted(released - current)]
    print(f"{len(released & current)} of {len(released)} entries of {file.name} exist")
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main(*sys.argv[1:])
