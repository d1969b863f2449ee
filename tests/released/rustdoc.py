"""Reads the JSON output of rustdoc."""

import json
from collections.abc import Iterator
from pathlib import Path

Item = dict


def kind(item: Item) -> tuple[str, dict]:
    """Returns the kind of an item and its details."""
    return next(iter(item["inner"].items()))


class Crate:
    """The index of one JSON file."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text(encoding="utf-8"))
        self.file = file
        self.index: dict[str, Item] = document["index"]
        self.root: Item = self.index[str(document["root"])]

    def items(self, ids: list[int | None]) -> list[Item]:
        """Returns the items with these IDs, without private ones."""
        return [self.index[str(one)] for one in ids if str(one) in self.index]

    def exports(self, module: Item) -> dict[str, list[Item]]:
        """Returns the names that a module exports. An item of another crate has an empty list."""
        named: dict[str, list[Item]] = {}
        by_glob: dict[str, list[Item]] = {}
        for item in self.items(kind(module)[1]["items"]):
            what, details = kind(item)
            if what != "use":
                named.setdefault(item["name"], []).append(item)
            elif not details["is_glob"]:
                named.setdefault(details["name"], []).extend(self.items([details["id"]]))
            else:
                for source in self.items([details["id"]]):
                    by_glob |= self.exports(source)
        return by_glob | named

    def walk(self, path: str = "holdfast", module: Item | None = None) -> Iterator[tuple[str, Item]]:
        """Yields a module and everything public below it, once for each path."""
        module = module or self.root
        yield path, module
        for name, items in sorted(self.exports(module).items()):
            for item in items:
                if kind(item)[0] == "module":
                    yield from self.walk(f"{path}::{name}", item)
                else:
                    yield f"{path}::{name}", item

    def fields(self, item: Item) -> tuple[list[Item], bool]:
        """Returns the public fields of a struct or variant, and whether it has private ones too."""
        shape = kind(item)[1]["kind"]
        if isinstance(shape, str):
            return [], False
        if "tuple" in shape:
            return self.items(shape["tuple"]), None in shape["tuple"]
        named = shape.get("plain") or shape["struct"]
        return self.items(named["fields"]), named["has_stripped_fields"]
