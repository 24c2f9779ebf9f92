"""Lists the API of the stable crates from rustdoc's JSON, so that a breaking change removes an entry.

An addition can break programs too. So an exhaustive type has one entry with all its fields or
variants, and a trait has one with all its required items. Types appear without their modules.
"""

import json
from pathlib import Path
from typing import Any

STABLE = ["quorate", *(f"quorate_{name}" for name in ["api", "client", "server", "service", "services", "testing"])]
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


class Api:
    def __init__(self, directory: Path, compact: bool) -> None:
        """With `compact`, an item that one stable crate re-exports from another has only its name there."""
        self.compact = compact
        self.crates = {file.stem: json.loads(file.read_bytes()) for file in directory.glob("*.json")}
        self.definitions = {
            self.origin(name, key): (name, item)
            for name, crate in self.crates.items()
            for key, item in crate["index"].items()
            if item["crate_id"] == 0 and key in crate["paths"]
        }
        self.entries: set[tuple[str, str]] = set()
        self.needed: set[tuple[str, str]] = set()
        self.exported: set[tuple[str, str]] = set()
        for name in STABLE:
            self.visit(name, self.items(name, [self.crates[name]["root"]])[0], "", name)

    def missing_exports(self) -> list[str]:
        """A type must be exported by the crate whose API has it, or by a stable crate below that one."""
        missing = []
        for name, origin in sorted(self.needed):
            providers = [name, *(used["name"] for used in self.crates[name]["external_crates"].values())]
            if name in STABLE and " quorate" in origin and not self.exported & {(one, origin) for one in providers}:
                missing.append(f"{name}: its API needs the {origin}; re-export it")
        return missing

    def origin(self, crate: str, key: object) -> str:
        target = self.crates[crate]["paths"].get(str(key))
        return f"{target['kind']} {'::'.join(target['path'])}" if target else ""

    def items(self, crate: str, keys: list[object]) -> list[Any]:
        index = self.crates[crate]["index"]
        return [index[str(key)] for key in keys if str(key) in index]

    def show(self, crate: str, node: Any) -> str:
        """Spells a type or a bound, and notes the types in it as needed."""
        if isinstance(node, list):
            return ", ".join(self.show(crate, child) for child in node)
        if not isinstance(node, dict):
            return str(node or "")
        if "path" in node:
            origin, arguments = self.origin(crate, node["id"]), self.show(crate, node["args"])
            self.needed.add(("quorate" if crate == "quorate_program" else crate, origin))
            return str(origin or node["path"]).split("::")[-1] + (arguments and f"<{arguments}>")
        forms = {
            "borrowed_ref": "&{}",
            "tuple": "({})",
            "slice": "[{}]",
            "dyn_trait": "dyn {}",
            "impl_trait": "impl {}",
        }
        forms |= {"is_mutable": "mut", "is_async": "async", "is_unsafe": "unsafe", "output": "-> {}"}
        shown = [(key, value) for key, value in node.items() if key == "tuple" or (value and value != "none")]
        return " ".join(forms.get(key, "{}").format(self.show(crate, value)) for key, value in shown).strip()

    def generics(self, crate: str, inner: Any) -> str:
        generics = inner.get("generics", {"params": [], "where_predicates": []})
        named = [param for param in generics["params"] if not param["name"].startswith("impl ")]
        text = self.show(crate, named + generics["where_predicates"])
        return text and f"<{text}>"

    def visit(self, crate: str, item: Any, scope: str, name: str) -> None:
        ((kind, inner),) = item["inner"].items()
        root = scope.partition("::")[0]
        if "doc(hidden)" in str(item["attrs"]) or inner.get("is_stripped"):
            return
        self.exported.add((root, self.origin(crate, item["id"])))
        is_repeated = crate in STABLE and root not in ("", crate)
        if name and (is_repeated or not self.compact):
            self.entries.add((scope, name))
        if is_repeated and self.compact:
            return
        if kind == "use" and inner["is_glob"]:
            # A private module has no path.
            origin = self.origin(crate, inner["id"])
            home, module = self.definitions[origin] if origin else (crate, self.items(crate, [inner["id"]])[0])
            for member in self.items(home, module["inner"]["module"]["items"]):
                self.visit(home, member, scope, member["name"])
        elif kind == "use":
            origin = self.origin(crate, inner["id"])
            self.entries.add((scope, inner["name"]))
            self.exported.add((root, origin))
            home, target = self.definitions.get(origin, (crate, None))
            if target:
                self.visit(home, target, scope, inner["name"])
        elif kind == "impl":
            self.visit_impl(crate, inner, scope)
        elif kind == "function":
            qualifiers = self.show(crate, {key: inner["header"][key] for key in ["is_async", "is_unsafe"]})
            signature = {"tuple": [value for _, value in inner["sig"]["inputs"]], "output": inner["sig"]["output"]}
            entry = f"{qualifiers} fn {name}{self.generics(crate, inner)}{self.show(crate, signature)}"
            self.entries.add((scope, entry.strip()))
            if inner["header"]["is_const"]:
                self.entries.add((scope, f"const fn {name}"))
        elif kind in ("module", "struct", "enum", "variant", "trait"):
            self.visit_members(crate, item, f"{scope}::{name}" if scope else name)
        else:
            types = inner if kind == "struct_field" else {key: inner.get(key) for key in ["type", "bounds"]}
            self.entries.add((scope, f"{name}{self.generics(crate, inner)}: {self.show(crate, types)}"))

    def visit_impl(self, crate: str, inner: Any, scope: str) -> None:
        if not inner["trait"]:
            for member in self.items(crate, inner["items"]):
                self.visit(crate, member, scope, member["name"])
        elif not (inner["blanket_impl"] or inner["is_negative"] or inner["trait"]["path"] in UNSTABLE_TRAITS):
            # A program needs no name for a trait that a type merely implements.
            needed, self.needed = self.needed, set()
            bounds = "" if inner["is_synthetic"] else self.generics(crate, inner)
            self.entries.add((scope, f"impl{bounds} {self.show(crate, inner['trait'])}"))
            self.needed = needed

    def visit_members(self, crate: str, item: Any, path: str) -> None:
        ((kind, inner),) = item["inner"].items()
        shape = inner["kind"] if isinstance(inner.get("kind"), dict) else inner
        body = shape.get("plain") or shape.get("struct") or shape
        keys = [key for group in ["items", "variants", "fields", "tuple"] for key in body.get(group, [])]
        members = self.items(crate, keys)
        # The entries of a variant stand on the line of its enum.
        scope, _, label = path.rpartition("::") if kind == "variant" else (path, "", kind)
        self.entries.add((scope, label + self.generics(crate, inner)))
        is_open = None in keys or body.get("has_stripped_fields") or "non_exhaustive" in item["attrs"]
        if kind == "trait":
            required = sorted(member["name"] for member in members if not has_default(member["inner"]))
            self.entries.add((scope, f"requires {self.show(crate, inner['bounds'] + required)}"))
            if inner["is_dyn_compatible"]:
                self.entries.add((scope, "dyn compatible"))
        elif kind != "module" and not is_open:
            self.entries.add((scope, f"{label} has only {{{', '.join(sorted(one['name'] for one in members))}}}"))
        for member in members + self.items(crate, inner.get("impls", [])):
            self.visit(crate, member, scope, f"{label}.{member['name']}" if kind == "variant" else member["name"])


def has_default(member: Any) -> bool:
    return bool(member.get("function", {}).get("has_body") or member.get("assoc_const", {}).get("value"))
