"""The other end of the network scenario's connections.

serve                   an HTTP server at port 8000 that tells each client its address; /large is a megabyte
                        It tells UDP clients their address and its own name, from the variable NAME
udp HOST PORT           sends a datagram, always from the same port, and prints the reply
hold HOST PORT COUNT    opens so many connections at once, with a request on each
"""
import http.client
import http.server
import os
import socket
import socketserver
import sys
import threading


class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        client = self.client_address[0].removeprefix("::ffff:")
        text = f"client {client} for {self.headers['X-Forwarded-For']}\n"
        self.wfile.write(bytes(1_000_000) if self.path == "/large" else text.encode())


def reply_to_datagrams():
    server = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    server.bind(("::", 8000))
    while True:
        _, client = server.recvfrom(100)
        server.sendto(f"client {client[0].removeprefix('::ffff:')} of {os.environ['NAME']}".encode(), client)


match sys.argv[1:]:
    case ["serve"]:
        threading.Thread(target=reply_to_datagrams).start()
        Server(("::", 8000), Handler).serve_forever()
    case ["udp", host, port]:
        client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        client.settimeout(2)
        client.bind(("", 9000))
        client.connect((host, int(port)))
        client.send(b"?")
        print(client.recv(100).decode())
    case ["hold", host, port, count]:
        held = [http.client.HTTPConnection(host, int(port), timeout=30) for _ in range(int(count))]
        for connection in held:
            connection.request("GET", "/healthz")
            assert connection.getresponse().read() == b"ok\n"
        print(len(held), "connections")
    case _:
        sys.exit(__doc__)
