"""The other end of the network scenario's connections.

serve                   an HTTP server at port 8000 that tells each client its address; /large is a megabyte
hold HOST PORT COUNT    opens so many connections at once, with a request on each
"""
import http.client
import http.server
import socket
import socketserver
import sys


class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        client = self.client_address[0].removeprefix("::ffff:")
        text = f"client {client} for {self.headers['X-Forwarded-For']}\n"
        self.wfile.write(bytes(1_000_000) if self.path == "/large" else text.encode())


match sys.argv[1:]:
    case ["serve"]:
        Server(("::", 8000), Handler).serve_forever()
    case ["hold", host, port, count]:
        held = [http.client.HTTPConnection(host, int(port), timeout=30) for _ in range(int(count))]
        for connection in held:
            connection.request("GET", "/healthz")
            assert connection.getresponse().read() == b"ok\n"
        print(len(held), "connections")
    case _:
        sys.exit(__doc__)
