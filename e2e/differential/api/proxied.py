"""A cluster behind `kubectl proxy --unix-socket`."""

import http.client
import json
import socket
import sys


class Proxy(http.client.HTTPConnection):
    def __init__(self, path):
        super().__init__("localhost")
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(self.path)


class Cluster:
    def __init__(self, path):
        self.proxy = Proxy(path)

    def ask(self, method, url, body=None):
        try:
            return self.ask_once(method, url, body)
        except (http.client.HTTPException, OSError):
            # The proxy closes a connection now and then.
            self.proxy.close()
            if method == "POST":
                raise
            return self.ask_once(method, url, body)

    def ask_once(self, method, url, body):
        self.proxy.request(method, url, json.dumps(body), {"Content-Type": "application/json"})
        answer = self.proxy.getresponse()
        return answer.status, json.loads(answer.read())

    def get(self, url):
        return self.ask("GET", url)[1]

    def create(self, url, body):
        code, said = self.ask("POST", url, body)
        if code != 201:
            sys.exit(f"{url}: {json.dumps(body)}: {said['message']}")

    def delete(self, url):
        self.ask("DELETE", url, {"gracePeriodSeconds": 0})
