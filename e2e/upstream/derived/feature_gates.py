"""Derives the default of each feature gate."""

from .source import Source

FEATURE_LIST = "test/compatibility_lifecycle/reference/versioned_feature_list.yaml"


def defaults(source: Source) -> dict[str, bool]:
    gates = {}
    for gate in source.read_yaml(FEATURE_LIST):
        # The last entry that applies wins. `--min-compatibility-version` defaults to the previous minor release.
        for spec in gate["versionedSpecs"]:
            is_compatible = minor(spec.get("minCompatibilityVersion", "1.0")) < source.minor
            if is_compatible and minor(spec["version"]) <= source.minor:
                gates[gate["name"]] = spec["default"]
    return gates


def render(gates: dict[str, bool]) -> str:
    header = f"# The default of each feature gate, from {FEATURE_LIST}.\n"
    return header + "".join(f"{name}={str(default).lower()}\n" for name, default in gates.items())


def minor(version: str) -> int:
    return int(version.split(".")[1])
