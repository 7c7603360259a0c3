# SPDX-License-Identifier: Apache-2.0
"""The web server of the billing service. It accepts a charge at once, and reports what has become of it.

pip install fastapi uvicorn
uvicorn --app-dir examples/billing web:app
curl -X PUT '127.0.0.1:8000/charges/1?account=ann&amount=30&card=flaky'
curl 127.0.0.1:8000/charges/1
"""

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from worker import jobs

import dthreading

DEADLINE_S = 2
"""During an outage of the group, a request gets a 503 after this time. Its id makes it safe to send again."""

app = FastAPI()


@app.exception_handler(dthreading.DThreadingError)
def unavailable(_request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__, "detail": str(error)}, 503)


@app.put("/charges/{id}", status_code=202)
def submit(id: str, account: str, amount: int, card: str = "valid") -> dict[str, object]:
    with dthreading.deadline(DEADLINE_S):  # the lane keeps an account's charges in order
        return {"new": jobs.put((account, amount, card), id=id, lane=account)}


@app.get("/charges/{id}")
def poll(id: str) -> dict[str, object]:
    with dthreading.deadline(DEADLINE_S):
        status = jobs.status(id)
    if status is None:
        raise HTTPException(404)
    return {"state": status.state, "result": status.result, "error": status.error}
