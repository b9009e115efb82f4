"""Runs one task with the requests that mesos-compose makes, and prints each event on a line.

usage: framework.py MASTER PRINCIPAL TOKEN ROLE USER
"""

import base64
import http.client
import json
import sys

master, principal, token, role, user = sys.argv[1:]
login = base64.b64encode(f"{principal}:{token}".encode()).decode()
headers = {"Content-Type": "application/json", "Authorization": f"Basic {login}"}


def post(path, body=None):
    connection = http.client.HTTPConnection(master)
    connection.request("POST", path, body and json.dumps(body), headers)
    response = connection.getresponse()
    assert response.status in (200, 202), (path, response.status, response.read())
    return response


def call(kind, fields):
    return post("/api/v1/scheduler", {"type": kind.upper(), kind: fields, **identity})


def check_that_nothing_overtakes(result):
    """Until a terminal update is acknowledged, RECONCILE and KILL are answered with that update."""
    task = {name: result[name] for name in ("agent_id", "task_id")}
    for kind, fields in [("reconcile", {"tasks": [task]}), ("kill", task)]:
        call(kind, fields)
        while (event := next_event())["type"] != "UPDATE":
            pass
        assert event["update"]["status"] == result, (event, result)


def next_event():
    return json.loads(events.read(int(events.readline())))


identity = {}
info = {"name": "compose", "user": user, "role": role, "principal": principal, "checkpoint": True}
events = call("subscribe", {"framework_info": info})
headers["Mesos-Stream-Id"] = events.getheader("Mesos-Stream-Id")
states = []
while "TASK_FINISHED" not in states:
    event = next_event()
    print(json.dumps(event))
    if event["type"] == "SUBSCRIBED":
        identity["framework_id"] = event["subscribed"]["framework_id"]
    elif event["type"] == "OFFERS" and not states:
        offer = event["offers"]["offers"][0]
        amounts = {"cpus": 0.1, "mem": 50, "disk": 16, "gpus": 0}
        task = {
            "name": "demo:app",
            "task_id": {"value": "demo_app.1"},
            "agent_id": offer["agent_id"],
            "resources": [{"name": name, "type": "SCALAR", "scalar": {"value": n}} for name, n in amounts.items()],
            "command": {"shell": True, "value": "true"},
        }
        launch = {"type": "LAUNCH", "launch": {"task_infos": [task]}}
        call("accept", {"offer_ids": [offer["id"]], "operations": [launch]})
        states.append("TASK_STAGING")
    elif event["type"] == "UPDATE":
        status = event["update"]["status"]
        states.append(status["state"])
        assert status["state"] in ("TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"), status
        if status["state"] == "TASK_RUNNING":
            agent, framework = status["agent_id"]["value"], identity["framework_id"]["value"]
            assert [each["id"] for each in json.load(post(f"/slaves/{agent}"))["slaves"]] == [agent]
            tasks = json.load(post(f"/tasks/?task_id=demo_app.1&framework_id={framework}"))["tasks"]
            assert [each["id"] for each in tasks] == ["demo_app.1"]
        if status["state"] == "TASK_FINISHED":
            check_that_nothing_overtakes(status)
        call("acknowledge", {name: status[name] for name in ("agent_id", "task_id", "uuid")})
