#!/usr/bin/env python3
"""Tellers book deposits, and an auditor follows them with a watch. Each deposit must count once, and be seen.

`--bug repeat` books a deposit again if its answer is lost. `--bug watch` goes on watching after a compaction, without
listing the keys again. See docs/test-your-application.md.
"""

import argparse
import base64
import contextlib
import http.client
import itertools
import json
import os
import sys
import threading
import time
import urllib.request
from typing import Any

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--bug", choices=["repeat", "watch"])
BUG = parser.parse_args().bug
ENDPOINTS = os.environ["ETCDCTL_ENDPOINTS"].split(",")
END = time.monotonic() + int(os.environ["LOCKSTEP_SECONDS"])
ERRORS = (OSError, http.client.HTTPException, ValueError)
booked: set[str] = set()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


BALANCE = encode("balance")
RECEIPTS = {"key": encode("receipts/"), "range_end": encode("receipts0")}


def post(endpoint: str, path: str, timeout: float, **request: object) -> Any:
    return urllib.request.urlopen(f"{endpoint}/v3/{path}", json.dumps(request).encode(), timeout=timeout)


def read_balance(endpoint: str) -> tuple[int, str]:
    """The balance, and the revision of its last change."""
    found = json.load(post(endpoint, "kv/range", 1, key=BALANCE)).get("kvs")
    return (int(base64.b64decode(found[0]["value"])), found[0]["mod_revision"]) if found else (0, "0")


def deposit(endpoint: str, receipt: str) -> bool:
    balance, revision = read_balance(endpoint)
    # A write without an answer may have happened. Its receipt tells, and the txn fails if it happens even later.
    if BUG != "repeat" and json.load(post(endpoint, "kv/range", 1, key=receipt)).get("kvs"):
        return True
    unchanged = {"key": BALANCE, "target": "MOD", "mod_revision": revision}
    puts = [{"request_put": {"key": BALANCE, "value": encode(str(balance + 1))}}, {"request_put": {"key": receipt}}]
    return "succeeded" in json.load(post(endpoint, "kv/txn", 1, compare=[unchanged], success=puts))


def tell(teller: int) -> None:
    for number in itertools.takewhile(lambda _: time.monotonic() < END, itertools.count()):
        receipt = encode(f"receipts/{teller}-{number}")
        for endpoint in itertools.cycle(ENDPOINTS[teller:] + ENDPOINTS[:teller]):
            with contextlib.suppress(*ERRORS):
                if deposit(endpoint, receipt):
                    break
            time.sleep(0.02)
        booked.add(receipt)
        time.sleep(0.02)


def audit(seen: set[str]) -> None:
    start, must_list = 0, True
    for endpoint in itertools.cycle(ENDPOINTS):
        with contextlib.suppress(*ERRORS):
            if must_list:
                answer = json.load(post(endpoint, "kv/range", 1, **RECEIPTS))
                seen.update(kv["key"] for kv in answer.get("kvs", []))
                start, must_list = int(answer["header"]["revision"]) + 1, False
            for line in post(endpoint, "watch", 15, create_request={**RECEIPTS, "start_revision": start}):
                result = json.loads(line).get("result", {})
                for event in result.get("events", []):
                    seen.add(event["kv"]["key"])
                    start = int(event["kv"]["mod_revision"]) + 1
                if "compact_revision" in result:
                    print(f"the events from {start} to {result['compact_revision']} are compacted")
                    start, must_list = int(result["compact_revision"]), BUG != "watch"
                    break
        time.sleep(0.1)


def find_fault(seen: set[str]) -> str | None:
    try:
        balance, _ = read_balance(ENDPOINTS[0])
    except ERRORS as error:
        return f"the balance cannot be read: {error}"
    if balance != len(booked):
        return f"{len(booked)} deposits have made a balance of {balance}"
    return f"the auditor has missed {len(booked - seen)} deposits" if booked - seen else None


if "ETCDCTL_CACERT" in os.environ or "ETCDCTL_USER" in os.environ:
    sys.exit("this example supports neither --tls nor --users")
audited: set[str] = set()
threading.Thread(target=audit, args=[audited], daemon=True).start()
tellers = [threading.Thread(target=tell, args=[teller]) for teller in range(len(ENDPOINTS))]
for thread in tellers:
    thread.start()
for thread in tellers:
    thread.join()
patience = time.monotonic() + 10
while (fault := find_fault(audited)) and time.monotonic() < patience:
    time.sleep(0.2)
print(fault or f"{len(booked)} deposits")
sys.exit(1 if fault else 0)
