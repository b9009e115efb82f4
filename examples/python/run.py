#!/usr/bin/env python3
"""A framework that runs one command as a task. It needs only Python's standard library.

Usage: run.py HOST:PORT COMMAND, for example: run.py 127.0.0.1:5050 'echo hello > greeting'

The master wants a credential: run.py NAME:TOKEN@HOST:PORT COMMAND, or a token in PROFFER_CREDENTIAL, which may be @ and its file.
For a master on another host, set PROFFER_CA_FILE to a file with the output of `proffer access ca`.
"""

import base64
import getpass
import http.client
import ipaddress
import json
import os
import ssl
import sys

PATH = "/api/v1/scheduler"
NEEDS = {"cpus": 0.1, "mem": 32}
TERMINAL = {"TASK_FINISHED", "TASK_FAILED", "TASK_KILLED", "TASK_ERROR", "TASK_LOST"}


class Scheduler:
    """One subscription at the leading master."""

    def __init__(self, master, framework):
        call = {"type": "SUBSCRIBE", "subscribe": {"framework_info": framework}}
        shown, _, self.master = master.rpartition("@")
        self.headers, self.id = {"Content-Type": "application/json"}, None
        if shown:
            self.headers["Authorization"] = "Basic " + base64.b64encode(shown.encode()).decode()
        elif token := credential():
            self.headers["Authorization"] = "Bearer " + token
        self.stream = self.post(call)
        if self.stream.status == 307:  # Another master leads: //host:port/path
            self.master = self.stream.getheader("Location").split("/")[2]
            self.stream = self.post(call)
        if self.stream.status != 200:
            sys.exit(f"{self.stream.status}: {self.stream.read().decode()}")
        self.headers["Mesos-Stream-Id"] = self.stream.getheader("Mesos-Stream-Id")

    def post(self, call):
        # The connection of the subscription is busy with events, so each call has its own.
        connection = connect(self.master, "Authorization" in self.headers)
        connection.request("POST", PATH, json.dumps(call), self.headers)
        return connection.getresponse()

    def call(self, kind, **payload):
        answer = self.post({"type": kind, "framework_id": self.id, kind.lower(): payload})
        if answer.status != 202:
            sys.exit(f"{kind}: {answer.status} {answer.read().decode()}")

    def events(self):
        """Reads RecordIO: each event is a line with its length, followed by that many bytes of JSON."""
        while length := self.stream.readline():
            event = json.loads(self.stream.read(int(length)))
            yield event["type"], event.get(event["type"].lower())


def connect(master, has_token):
    if ca_file := os.environ.get("PROFFER_CA_FILE"):
        return http.client.HTTPSConnection(master, context=ssl.create_default_context(cafile=ca_file))
    connection = http.client.HTTPConnection(master)
    connection.connect()
    own, peer = connection.sock.getsockname()[0], connection.sock.getpeername()[0]
    if has_token and own != peer and not ipaddress.ip_address(peer).is_loopback:
        sys.exit(f"a token for {master} needs TLS: set PROFFER_CA_FILE")
    return connection


def credential():
    value = os.environ.get("PROFFER_CREDENTIAL", "").strip()
    if not value.startswith("@"):
        return value
    with open(value[1:]) as file:
        return file.read().strip()


def task(offer, command):
    resources = [{"name": name, "type": "SCALAR", "scalar": {"value": value}} for name, value in NEEDS.items()]
    return {
        "name": "command",
        "task_id": {"value": "command"},
        "agent_id": offer["agent_id"],
        "command": {"value": command},
        "resources": resources,
    }


def fits(offer):
    free = {resource["name"]: resource["scalar"]["value"] for resource in offer["resources"] if "scalar" in resource}
    return all(free.get(name, 0) >= value for name, value in NEEDS.items())


def main(master, command):
    # With a credential the master fills in the user that is granted.
    is_known = "@" in master or "PROFFER_CREDENTIAL" in os.environ
    scheduler = Scheduler(master, {"user": "" if is_known else getpass.getuser(), "name": "python"})
    launched = False
    for kind, event in scheduler.events():
        if kind == "SUBSCRIBED":
            scheduler.id = event["framework_id"]
        elif kind == "OFFERS":
            for offer in event["offers"]:
                if launched or not fits(offer):
                    scheduler.call("DECLINE", offer_ids=[offer["id"]])
                    continue
                launch = {"type": "LAUNCH", "launch": {"task_infos": [task(offer, command)]}}
                scheduler.call("ACCEPT", offer_ids=[offer["id"]], operations=[launch])
                launched = True
        elif kind == "UPDATE":
            status = event["status"]
            print(status["state"], status.get("message", ""), flush=True)
            if "uuid" in status:
                scheduler.call(
                    "ACKNOWLEDGE", agent_id=status["agent_id"], task_id=status["task_id"], uuid=status["uuid"]
                )
            if status["state"] in TERMINAL:
                scheduler.call("TEARDOWN")
                return status["state"] != "TASK_FINISHED"
        elif kind == "ERROR":
            sys.exit(event["message"])
    sys.exit("the master ended the subscription")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
