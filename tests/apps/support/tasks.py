"""The jobs of rq-jobs.py and large/: workers of RQ call functions of modules that they can import."""

import base64
import os

from app import RELEASED, equal, work


def send(number, held=False):
    work(number, held)
    return number * number


def fail():
    raise ValueError("no such address")


def letter():
    return base64.b64encode(os.urandom(750)).decode()


def send_letter(number, text):
    if number % 10 == 0 and not os.path.exists(RELEASED):
        raise TimeoutError("try again")
    equal(len(text), 1000)
    work(number)
