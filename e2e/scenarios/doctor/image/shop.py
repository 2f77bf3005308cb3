"""A shop for gunicorn. Only its cart needs the store, which is PostgreSQL if PGHOST is set, and otherwise Redis."""

import json
import os
from contextlib import closing
from pathlib import Path

import flask  # type: ignore[import-not-found]
import psycopg2  # type: ignore[import-untyped]
import redis  # type: ignore[import-not-found]

REPORT_BYTES = 120 << 20
SETTINGS = json.loads(Path(os.environ.get("SETTINGS_FILE", "/etc/shop/shop.json")).read_text())
TIMEOUT_SECONDS = int(os.environ.get("STORE_TIMEOUT", "2"))


def add_item() -> int:
    if "PGHOST" in os.environ:
        with closing(psycopg2.connect(connect_timeout=TIMEOUT_SECONDS)) as connection, connection:
            cursor = connection.cursor()
            cursor.execute("insert into cart default values returning id")
            return int(cursor.fetchone()[0])
    with redis.Redis(
        host=os.environ.get("REDIS_HOST", "localhost"),
        port=int(os.environ.get("REDIS_PORT", "6379")),
        password=os.environ.get("REDIS_PASSWORD"),
        socket_connect_timeout=TIMEOUT_SECONDS,
    ) as client:
        return int(client.incr("items"))


def front_page() -> str:
    return os.environ.get("GREETING", "welcome")


def products() -> str:
    return "\n".join(f"product {number}: 1 {SETTINGS['currency']}" for number in range(SETTINGS["page_size"]))


def cart() -> str:
    if os.environ.get("NEW_CART") == "true":
        return str(SETTINGS["cart_layout"])
    return str(add_item())


def report() -> str:
    return str(len(b"x" * REPORT_BYTES))


app = flask.Flask(__name__)
app.add_url_rule("/", view_func=front_page)
app.add_url_rule("/healthz", view_func=front_page)
app.add_url_rule("/products", view_func=products)
app.add_url_rule("/cart", view_func=cart)
app.add_url_rule("/report", view_func=report)
