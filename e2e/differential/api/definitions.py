#!/usr/bin/env python3
"""Real projects' definitions: installs them, and asks what their schemas allow and what they refuse.

Starts from the objects of customs.yaml. In each, every field that its schema has is in turn given a right value and
wrong ones, by dry runs. A line for each says what the server answered; one that begins with "!" is not as the schema
says. Rules in CEL say more than a schema does, so where one of them refuses a right value, the line begins with "?".
Two clusters' lines can be compared by diff.

usage: KUBECONFIG=... definitions.py DIRECTORY of definitions [KIND]...
"""

import http.client
import json
import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent
# Below this the same types come again and again: containers, affinities, the ways to speak TLS.
DEEPEST = 6
TEXTS = ["a", "A", "a/b", "/a", "1h", "1", "10.0.0.1", "a.example.com", "https://a.example/", "a.io/b", "1Gi", "GET",
         "None", "a: b", "YQ==", "", "2024-01-01T00:00:00Z", "#a", "a=b", "monday:friday", "january", "1:3", "00:00",
         "a@b.io", "$a", "100MB", "https", "ab" * 8]
OTHER = {"string": 7, "integer": "a", "number": "a", "boolean": "a", "array": "a", "object": "a"}


def kubectl(*args, **more):
    done = subprocess.run(["kubectl", *args], capture_output=True, text=True, **more)
    if done.returncode:
        sys.exit(f"kubectl {' '.join(args)}: {done.stdout}{done.stderr}")
    return done.stdout


def listed(said):
    """One object after the other, as kubectl prints them."""
    decoder, objects = json.JSONDecoder(), []
    while said := said.lstrip():
        value, end = decoder.raw_decode(said)
        objects.append(value)
        said = said[end:]
    return objects


def matches(schema, text):
    """Patterns are Go's, which may say anywhere that case does not count."""
    pattern = schema.get("pattern", "")
    return bool(re.search(pattern.replace("(?i)", ""), text, re.I if "(?i)" in pattern else 0))


def fits(schema, text):
    size = len(text.encode()) if schema.get("format") == "byte" else len(text)
    if not schema.get("minLength", 0) <= size <= schema.get("maxLength", 1 << 30):
        return False
    wanted = {"date-time": "2024-.*", "byte": "YQ==", "duration": "1h"}.get(schema.get("format"), ".*")
    return bool(re.fullmatch(wanted, text)) and matches(schema, text)


def right(schema):
    """The least value that a schema allows, or None where none comes to mind."""
    if "enum" in schema:
        return schema["enum"][0]
    if schema.get("x-kubernetes-int-or-string"):
        return 1
    kind = schema.get("type")
    if kind == "string":
        return next((text for text in TEXTS if fits(schema, text)), None)
    if kind in ("integer", "number"):
        return max(1, schema.get("minimum", 1)) if schema.get("maximum", 1) >= 1 else schema["maximum"]
    if kind == "boolean":
        return True
    if kind == "array":
        items = [right(schema["items"]) for _ in range(schema.get("minItems", 0))]
        return None if None in items or len(items) > 1 else items
    fields = {name: right(schema.get("properties", {}).get(name, {})) for name in schema.get("required", [])}
    return None if None in fields.values() else fields


def wrong(schema, is_required):
    """What a schema refuses, each with its name and where the mistake is, below the field."""
    kind = schema.get("type")
    if kind in OTHER and not schema.get("x-kubernetes-int-or-string"):
        yield "type", OTHER[kind], ""
    if "enum" in schema and kind == "string":
        yield "enum", "none of these", ""
    elif kind == "string":
        if "maxLength" in schema:
            yield "long", "a" * (schema["maxLength"] + 1), ""
        if schema.get("minLength"):
            yield "short", "", ""
        if not matches(schema, "\u00e9 !"):
            yield "pattern", "\u00e9 !", ""
    for bound, step in (("minimum", -1), ("maximum", 1)):
        if bound in schema:
            yield bound, schema[bound] + step, ""
    if "maxItems" in schema and (item := right(schema["items"])) is not None:
        yield "many", [item] * (schema["maxItems"] + 1), ""
    if schema.get("minItems"):
        yield "few", [], ""
    if kind == "object" and (whole := right(schema)) is not None:
        for name in schema.get("required", []):
            if "default" not in schema["properties"][name]:
                yield f"without {name}", {key: value for key, value in whole.items() if key != name}, f".{name}"
    if is_required:
        yield "absent", None, ""


def places(schema, value, path=()):
    """Every field below a value, with its schema and whether it must be there."""
    if len(path) > DEEPEST:
        return
    if isinstance(value, list):
        if value and "items" in schema:
            yield from places(schema["items"], value[0], (*path, 0))
        return
    for name, field in schema.get("properties", {}).items():
        if path or name not in ("apiVersion", "kind", "metadata", "status"):
            below = value.get(name) if isinstance(value, dict) else None
            yield (*path, name), field, name in schema.get("required", []) and "default" not in field
            yield from places(field, below, (*path, name)) if below is not None else ()


def changed(whole, path, value):
    whole = json.loads(json.dumps(whole))
    at = whole
    for key in path[:-1]:
        at = at[key]
    if value is None:
        at.pop(path[-1], None)
    else:
        at[path[-1]] = value
    return whole


def text(path):
    return re.sub(r"\.(\d+)", r"[\1]", ".".join(map(str, path)))


class Cluster:
    def __init__(self):
        self.proxy = subprocess.Popen(["kubectl", "proxy", "--port=0"], stdout=subprocess.PIPE, text=True)
        self.port = int(self.proxy.stdout.readline().rsplit(":", 1)[1])
        self.connection = http.client.HTTPConnection("127.0.0.1", self.port)

    def create(self, url, body):
        self.connection.request("POST", url, json.dumps(body), {"Content-Type": "application/json"})
        answer = self.connection.getresponse()
        body = json.loads(answer.read())
        causes = body.get("details", {}).get("causes", []) if answer.status >= 300 else []
        causes = sorted({(cause.get("reason", ""), cause.get("field", "")) for cause in causes})
        return answer.status, causes, body.get("message", "")


def main(directory, kinds):
    # Policies about definitions come along with some.
    files = [path for path in Path(directory).rglob("*.yaml") if "kind: CustomResourceDefinition" in path.read_text()]
    kubectl("apply", "--server-side", "--force-conflicts", *(f"--filename={path}" for path in files))
    kubectl("wait", "--for=condition=Established", "crd", "--all", "--timeout=60s")
    installed = json.loads(kubectl("get", "crd", "-o", "json"))["items"]
    definitions = {crd["spec"]["names"]["kind"]: crd["spec"] for crd in installed}
    objects = listed(kubectl("create", "--dry-run=client", "-o", "json", "-f", str(HERE / "customs.yaml")))
    asked = odd = 0
    cluster = Cluster()
    try:
        for whole in objects:
            kind, version = whole["kind"], whole["apiVersion"].split("/")[1]
            if kinds and kind not in kinds or kind not in definitions:
                continue
            spec = definitions[kind]
            schema = next(v for v in spec["versions"] if v["name"] == version)["schema"]["openAPIV3Schema"]
            space = "namespaces/default/" if spec["scope"] == "Namespaced" else ""
            url = f"/apis/{whole['apiVersion']}/{space}{spec['names']['plural']}?dryRun=All&fieldValidation=Strict"

            def ask(what, path, body, place):
                """`place` is where a mistake has to be found, or None if there is none."""
                nonlocal asked, odd
                code, causes, message = cluster.create(url, body)
                told = [field for _, field in causes] or [message.split('"')[-2] if code == 400 else ""]
                found = code == 201 if place is None else code >= 400 and any(field.startswith(place) for field in told)
                rules = ("FieldValueInvalid", "FieldValueForbidden")
                by_rule = place is None and code == 422 and all(reason in rules for reason, _ in causes)
                mark = " " if found else "?" if by_rule else "!"
                asked, odd = asked + 1, odd + (mark == "!")
                said = " ".join(f"{reason}:{field}" for reason, field in causes) or message[:200]
                print(f"{mark} {kind} {text(path)} {what}: {code} {said if code >= 300 else ''}".rstrip())

            ask("as it is", (), whole, None)
            ask("unknown", ("spec", "noSuchField"), changed(whole, ("spec", "noSuchField"), 1), "spec.noSuchField")
            for path, field, is_required in places(schema, whole):
                value = right(field)
                if value is not None and path != ("spec",):
                    ask("right", path, changed(whole, path, value), None)
                for what, value, below in wrong(field, is_required):
                    ask(what, path, changed(whole, path, value), text(path) + below)
    finally:
        cluster.proxy.terminate()
    print(f"{asked} objects, {odd} answers are not as the schemas say")


if len(sys.argv) < 2:
    sys.exit(__doc__)
main(sys.argv[1], sys.argv[2:])
