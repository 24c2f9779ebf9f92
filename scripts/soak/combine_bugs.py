"""Sows many bugs into the tree in the current directory, so that one build has them all.

Usage: combine_bugs.py PATCH...

Each function that a patch changes gets the patched body as a branch, which runs only if SOWN_BUG is the
patch's name. Prints the names that it has sown. It skips a patch that changes more than function bodies.
"""

import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

# This relies on rustfmt: the closing brace has the indentation of the signature.
FUNCTION = re.compile(
    r"^( *)(?:pub\S* )?(?:async )?fn (?:[^{\n]*[^;{\n]\n)*[^{\n]*\{\n(?P<body>(?s:.*?))^\1\}$", re.MULTILINE
)
BRANCH = """{{
    static IS_SOWN: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    if *IS_SOWN.get_or_init(|| std::env::var("SOWN_BUG").is_ok_and(|name| name == "{name}")) {{
        return {{
{body}        }};
    }}
}}
"""


def patched_files(patch: Path) -> dict[Path, str]:
    """Returns the new text of each file that the patch changes."""
    paths = [Path(path) for path in re.findall(r"^\+\+\+ b/(\S+)", patch.read_text(), re.MULTILINE)]
    with TemporaryDirectory() as copy:
        subprocess.run(["cp", "--parents", *paths, copy], check=True)
        subprocess.run(["patch", "--strip=1", "--silent", f"--input={patch.resolve()}"], cwd=copy, check=True)
        return {path: (copy / path).read_text() for path in paths}


def without_bodies(source: str) -> str:
    return FUNCTION.sub(lambda function: source[function.start() : function.start("body")], source)


def main() -> None:
    branches: dict[Path, list[tuple[int, str]]] = defaultdict(list)
    for patch in map(Path, sys.argv[1:]):
        files = patched_files(patch)
        if any(without_bodies(path.read_text()) != without_bodies(text) for path, text in files.items()):
            continue
        for path, text in files.items():
            for old, new in zip(FUNCTION.finditer(path.read_text()), FUNCTION.finditer(text)):
                if old["body"] != new["body"]:
                    branches[path].append((old.start("body"), BRANCH.format(name=patch.stem, body=new["body"])))
        print(patch.stem)
    for path, insertions in branches.items():
        source = path.read_text()
        for offset, branch in sorted(insertions, reverse=True):
            source = source[:offset] + branch + source[offset:]
        path.write_text(source)


if __name__ == "__main__":
    main()
