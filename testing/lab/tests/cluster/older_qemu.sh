#!/bin/bash
# Imitates QEMU on an older server: capability probes report no AES and no machine types after 7.1. Guests run unchanged.
real=/usr/bin/qemu-system-x86_64
[[ " $* " == *" -machine none "* ]] || exec "$real" "$@"
exec "$real" "$@" > >(/usr/bin/python3 -uc '
import json, re, sys
for line in sys.stdin:
    message = json.loads(line)
    answer = message.get("return")
    if isinstance(answer, dict) and "model" in answer:
        answer["model"]["props"]["aes"] = False
    elif isinstance(answer, list) and "unavailable-features" in answer[0]:
        for model in answer:
            if not model["name"].startswith(("Nehalem", "Conroe", "qemu64")):
                model["unavailable-features"].append("aes")
    elif isinstance(answer, list):
        message["return"] = [it for it in answer if re.fullmatch(r"pc-i440fx-(6\.\d|7\.[01])", it["name"])]
    print(json.dumps(message))
')
