#!/bin/bash
# QEMU as on an older server: asked what it offers, it denies AES and the machine types after 7.1. Guests run in the real one.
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
