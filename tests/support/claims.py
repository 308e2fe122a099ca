"""For tests whose figures are worth reading when they pass, too (`pytest -rP`)."""


def claim(holds, text, details=""):
    """Prints `text`, or fails with it and with `details`, which may be a list of lines."""
    __tracebackhide__ = True
    assert holds, "\n".join([text, *map(str, details if isinstance(details, list) else [details])])
    print(text, flush=True)
