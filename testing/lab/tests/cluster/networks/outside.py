"""The outside, on the lab's client: a name server that knows one address, and a server that tells a client its address."""

import socket
import threading


def names():
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("10.0.0.100", 53))
    while True:
        query, client = server.recvfrom(512)
        header = query[:2] + bytes.fromhex("8180 0001 0001 0000 0000")
        server.sendto(header + query[12:] + bytes.fromhex("c00c 0001 0001 0000003c 0004 0a000064"), client)


threading.Thread(target=names, daemon=True).start()
listener = socket.create_server(("10.0.0.100", 8000))
while True:
    connection, (address, _) = listener.accept()
    connection.sendall(f"you are {address}\n".encode())
    connection.close()
