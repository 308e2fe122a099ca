"""The C++ tests of unit/, sim/ and cluster/. Each name stands for one program; the Makefile says what is in it."""

import catch2

BATCH_SIZES = {"core": 30, "unit": 30, "portable": 30, "sim": 1, "crash": 1, "cluster": 1}


def pytest_generate_tests(metafunc):
    name = metafunc.definition.name.removeprefix("test_")
    catch2.parametrize(metafunc, f"{name}_tests", BATCH_SIZES[name])


def run_case(case, request):
    batch, name = case
    batch.check(name, request.session)


test_core = test_unit = test_portable = test_sim = test_crash = test_cluster = run_case
