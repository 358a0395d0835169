"""Reads every GET route of the remote API, and checks each reply against the OpenAPI document.

The check is stricter than the document: an object may have no key that its schema does not name.
"""

import base64
import json
import os
import ssl
import sys
import urllib.error
import urllib.request

import jsonschema

TLS = ssl.create_default_context(cadata=os.environ["CA"])
LOGIN = "Basic " + base64.b64encode(b"tester:correct horse").decode()


def get(path: str) -> object:
    request = urllib.request.Request("https://10.0.0.5:5080" + path, headers={"Authorization": LOGIN})
    with urllib.request.urlopen(request, context=TLS) as reply:
        return json.load(reply)


def strict(schema: object, is_part: bool = False) -> object:
    """Converts OpenAPI's dialect to JSON Schema, and closes the objects that are described in one place."""
    if isinstance(schema, list):
        return [strict(item, is_part) for item in schema]
    if not isinstance(schema, dict):
        return schema
    is_joined = "properties" in schema and any(key in schema for key in ("allOf", "anyOf", "oneOf"))
    result = {key: strict(value, is_joined and key.endswith("Of")) for key, value in schema.items()}
    if result.get("type") == "object" and "properties" in result and not is_joined and not is_part:
        result.setdefault("additionalProperties", False)
    return {"anyOf": [{"type": "null"}, result]} if result.get("nullable") is True else result


def is_flattened(name: str) -> bool:
    """Returns whether a component is a variant whose object may have further keys."""
    whole, _, variant = name.rpartition(".")
    return variant.isdigit() or "properties" in schemas.get(whole, {})


document = get("/2/openapi.json")
schemas = document["components"]["schemas"]
components = {"schemas": {name: strict(schema, is_flattened(name)) for name, schema in schemas.items()}}
names = {
    "instance": "vm1", "node": "node01", "group": "default", "network": "lan", "service": "web", "set": "open",
    "image": "disk", "target": "local", "job": "2", "uuid": get("/2/filters")[0]["uuid"], "resource": "instance",
    "pool": "default", "snapshot": "monday",
}
arguments = {"/2/query/{resource}": "?fields=name,beparams", "/2/nodes/{node}/storage": "?output_fields=name"}
# These need libguestfs, and a guest that has booted.
untried = {"/2/backups/targets/{target}/files", "/2/instances/{instance}/boot-test-picture"}

faults, checked = [], 0
for path, methods in document["paths"].items():
    route = methods.get("get")
    content = route and route["responses"].get("200", {}).get("content", {}).get("application/json")
    if not content or path in untried or route["x-role"] == "owner":
        continue
    validator = jsonschema.Draft4Validator({"allOf": [strict(content["schema"])], "components": components})
    has_bulk = any(parameter["name"] == "bulk" for parameter in route["parameters"])
    for query in ["", "?bulk=1"] if has_bulk else [arguments.get(path, "")]:
        try:
            errors = list(validator.iter_errors(get(path.format(**names) + query)))
        except (KeyError, urllib.error.HTTPError) as error:
            faults.append(f"{path}: {error!r}")
            continue
        errors = [jsonschema.exceptions.best_match([error]) for error in errors]
        faults += [f"{path}{query}: {list(error.absolute_path)}: {error.message:.300}" for error in errors]
        checked += 1

if faults or checked < 50:
    sys.exit("\n".join([f"{checked} replies were checked", *faults]))
