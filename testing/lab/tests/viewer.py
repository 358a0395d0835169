"""usage: viewer.py PORT PASSWORD [certified]. Logs in to a VNC console on node01 with VeNCrypt (RFC 6143 in TLS); prints its name."""

import socket
import ssl
import subprocess
import sys

port, password, *certified = sys.argv[1:]
VENCRYPT, X509_WITH_PASSWORD = b"\x13", (261).to_bytes(4, "big")
server = socket.create_connection(("node01", int(port)), timeout=60)


def read(count):
    return b"".join(server.recv(1) for _ in range(count))


# The server must offer exactly one security type, with no weaker alternative.
for offer, answer in [
    (b"RFB 003.008\n", b"RFB 003.008\n"),
    (b"\1" + VENCRYPT, VENCRYPT),
    (b"\0\2", b"\0\2"),
    (b"\0\1" + X509_WITH_PASSWORD, X509_WITH_PASSWORD),
    (b"\1", b""),
]:
    assert read(len(offer)) == offer, offer
    server.sendall(answer)
tls = ssl.create_default_context(cafile="/run/vnc/ca-cert.pem")
if certified:
    tls.load_cert_chain("/run/vnc/server-cert.pem", "/run/vnc/server-key.pem")
server = tls.wrap_socket(server, server_hostname="node01")

# DES with the bits of each key byte reversed; 3DES with three equal keys is single DES.
key = bytes(int(f"{byte:08b}"[::-1], 2) for byte in password.encode().ljust(8, b"\0"))
server.sendall(subprocess.check_output(["openssl", "enc", "-des-ede3", "-nopad", "-K", key.hex() * 3], input=read(16)))
if read(4) == bytes(4):
    server.sendall(b"\1")
    print(read(int.from_bytes(read(24)[20:], "big")).decode())
else:
    print("refused")
