"""Accept every request, and append it to /srv/requests."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with Path("/srv/requests").open("ab") as file:
            file.write(b"%b %b\n" % (self.path.encode(), body))
        self.send_response(200)
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        pass


HTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
