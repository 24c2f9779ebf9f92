#!/usr/bin/env python3
"""Writes LICENSE-THIRD-PARTY: the licences of the code that is compiled into the program.

Usage: scripts/licences.py [--check]

With --check, it fails if the file is out of date. The dashboard's script has its own notices.
"""

import argparse
import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
OUTPUT = ROOT / "LICENSE-THIRD-PARTY"
TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
LICENCE_FILE = re.compile(r"(LICEN[CS]E|COPYING|COPYRIGHT|NOTICE)", re.IGNORECASE)
# Build dependencies whose code ends up in the program.
C_SOURCES = ["lua-src"]
HEAD = """\
The program quorate contains the following libraries. Each text follows the names of the libraries
that it belongs to. Where a library offers Apache 2.0 as a choice, that text is in LICENSE-APACHE.
"""

Package = dict[str, Any]


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, encoding="utf-8")


def linked_packages() -> list[Package]:
    """The crates of other projects in the program."""
    targets = [f"--target={target}" for target in TARGETS]
    tree = cargo("tree", "--package=quorate", "--edges=normal,no-proc-macro", "--prefix=none", *targets)
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    platforms = [f"--filter-platform={target}" for target in TARGETS]
    packages: list[Package] = json.loads(cargo("metadata", "--format-version=1", *platforms))["packages"]
    linked = [it for it in packages if (it["name"], f"v{it['version']}") in used or it["name"] in C_SOURCES]
    return [it for it in linked if it["source"]]


def licence_texts(package: Package) -> list[str]:
    """The crate's own texts, and those of the code that it includes. A crate without any only names its licence."""
    directory = Path(package["manifest_path"]).parent
    files = sorted(file for file in directory.rglob("*") if LICENCE_FILE.match(file.name) and file.is_file())
    has_choice = " AND " not in package["license"] and package["license"] != "Apache-2.0"
    texts = [
        file.read_text(encoding="utf-8", errors="replace").strip()
        for file in files
        if file.suffix not in (".rs", ".py", ".sh") and not (has_choice and "APACHE" in file.name.upper())
    ]
    # zstd offers the GPL as a choice. deny.toml refuses a library that has no other.
    texts = [text for text in texts if not text.startswith("GNU GENERAL PUBLIC LICENSE")]
    authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
    return texts or [f"By {authors}. Licensed under {package['license']}."]


def notices() -> str:
    names: defaultdict[str, set[str]] = defaultdict(set)
    layouts: dict[str, str] = {}
    for package in sorted(linked_packages(), key=lambda it: (it["name"], it["version"])):
        for text in licence_texts(package):
            words = " ".join(text.split())
            names[words].add(package["name"])
            layouts.setdefault(words, "\n".join(line.rstrip() for line in text.splitlines()))
    sections = (f"\n{'=' * 80}\n{', '.join(sorted(names[words]))}\n\n{text}\n" for words, text in layouts.items())
    return HEAD + "".join(sections)


def main() -> None:
    parser = argparse.ArgumentParser(description="Writes LICENSE-THIRD-PARTY.")
    parser.add_argument("--check", action="store_true", help="fail if the file is out of date")
    if not parser.parse_args().check:
        OUTPUT.write_text(notices(), encoding="utf-8")
    elif OUTPUT.read_text(encoding="utf-8") != notices():
        sys.exit(f"{OUTPUT.name} is out of date: run scripts/licences.py")


if __name__ == "__main__":
    main()
