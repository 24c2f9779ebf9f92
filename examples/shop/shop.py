"""A ticket shop whose checkout is safe to repeat, with a worker and a daily report. README.md says how to run it."""

import logging
import re
import signal

import quorate
from flask import Flask, Response, abort, jsonify, request

SEATS = 100
ORDER_ID = re.compile(r"[\w-]{1,64}", re.ASCII)
# The HTTP status and the message for each refusal that a customer can cause.
REFUSALS = {
    "out_of_bounds": (409, "too few seats are left"),
    "compare_failed": (409, "this order exists"),
    "idempotency_key_reused": (422, "this order exists, with other contents"),
}

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 4096
client = quorate.Client()


@app.put("/orders/<order_id>")
def checkout(order_id: str) -> dict[str, int]:
    """The customer chooses the id, and repeats the request until it has an answer."""
    order = request.get_json()
    seats = order.get("seats") if isinstance(order, dict) else None
    if not ORDER_ID.fullmatch(order_id) or type(seats) is not int or not 1 <= seats <= SEATS:
        abort(400, f"an order needs an id of letters and digits, and 1 to {SEATS} seats")

    with client.pipeline(idempotency_key=order_id) as writes:
        # The idempotency key lasts a day. After that, this refuses a repeat.
        writes.register(f"shop/orders/{order_id}").compare_and_set(None, "accepted")
        sold = writes.counter("shop/sold").add(seats, max=SEATS)
        writes.queue("shop.tickets").submit({"order": order_id, "seats": seats}, attempts=20, max_backoff=3600)
    return {"first_seat": sold.value - seats + 1, "last_seat": sold.value}


@app.get("/orders/<order_id>")
def show(order_id: str) -> dict[str, str]:
    state = client.register(f"shop/orders/{order_id}").get() if ORDER_ID.fullmatch(order_id) else None
    if state is None:
        abort(404)
    return {"state": state}


@app.errorhandler(quorate.Error)
def explain(error: quorate.Error) -> tuple[Response, int]:
    # Even if the outcome is unknown, a repeat does no harm.
    status, message = REFUSALS.get(error.refusal or "", (503, "please try again"))
    if status == 503:
        app.logger.warning("request failed: %s", error)
    return jsonify(error=message), status


def send_tickets(job: quorate.Job) -> None:
    order = job.json()
    # This stands for a mail. It can happen twice, so give the mail service the order's id as its idempotency key.
    app.logger.info("sending %d tickets for the order %s", order["seats"], order["order"])
    # These happen exactly once.
    job.completion.register(f"shop/orders/{order['order']}").set("shipped")
    job.completion.counter("shop/shipped").add(order["seats"])


def handle(job: quorate.Job) -> None:
    if job.payload == "report":
        app.logger.info("%d of %d seats are sold", client.counter("shop/sold").get(), SEATS)
    else:
        send_tickets(job)


def work() -> None:
    logging.basicConfig(level=logging.INFO)
    queue = client.queue("shop.tickets")
    queue.schedule("shop.report", "report", cron="0 3 * * *", tz="Europe/Berlin")
    worker = queue.worker(handle, concurrency=16, job_timeout=60)
    worker.stop_on(signal.SIGTERM)
    worker.run()


if __name__ == "__main__":
    work()
